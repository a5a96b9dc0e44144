"""A replica of Celery beat, which reports each message that it has published to a broker in its memory."""

import threading
import time
from datetime import datetime

from celery import Celery, signals


def published(headers: dict[str, str], **_: object) -> None:
    print("run", datetime.fromisoformat(headers["scheduled"]).timestamp())
    input()


# Under libfaketime 0.9.10, `time.sleep` fails with EINVAL.
time.sleep = threading.Event().wait
signals.after_task_publish.connect(published)
signals.beat_init.connect(lambda **_: print("ready", time.time()), weak=False)
app = Celery("celery", broker="memory://")
app.conf.update(beat_schedule={"report": {"task": "report", "schedule": 10}}, worker_redirect_stdouts=False)
app.start(["--quiet", "beat", "--scheduler", "d_engine.celery:OnceScheduler"])
