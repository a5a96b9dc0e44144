"""A replica of Celery beat, which reports each message that it has published to a broker in its memory."""

import threading
import time

from celery import Celery, signals
from work import IS_STOCK, JOBS, PERIOD, say, work

# Under libfaketime 0.9.10, `time.sleep` fails with EINVAL.
time.sleep = threading.Event().wait
signals.after_task_publish.connect(lambda sender, **_: work(int(sender)), weak=False)
signals.beat_init.connect(lambda **_: say(f"ready {time.time()}"), weak=False)
app = Celery("celery", broker="memory://")
entries = {str(job): {"task": str(job), "schedule": PERIOD} for job in JOBS}
app.conf.update(beat_schedule=entries, worker_redirect_stdouts=False)
beat = app.Beat(scheduler="celery.beat:Scheduler" if IS_STOCK else "d_engine.celery:OnceScheduler", quiet=True)
say("loaded")
input()
beat.run()
