"""A replica of APScheduler: with threads and a cron trigger, or with asyncio and an interval."""

import asyncio
import sys
import time

from apscheduler.schedulers.asyncio import AsyncIOScheduler
from apscheduler.schedulers.background import BackgroundScheduler
from work import IS_STOCK, JOBS, PERIOD, say, work

import d_engine
from d_engine.apscheduler import AsyncOnceExecutor, OnceExecutor


async def main(kind: str) -> None:
    if kind == "asyncio":
        scheduler, trigger = AsyncIOScheduler(), {"trigger": "interval", "seconds": PERIOD}
        executor = AsyncOnceExecutor(d_engine.aio.Client(), ttl=PERIOD / 3)
    else:
        scheduler, trigger = BackgroundScheduler(), {"trigger": "cron", "second": f"*/{PERIOD}"}
        executor = OnceExecutor(d_engine.Client(), max_workers=2, ttl=PERIOD / 3)
    if not IS_STOCK:
        scheduler.add_executor(executor)
    for job in JOBS:
        scheduler.add_job(work, args=[job], id=f"{kind}/{job}", misfire_grace_time=3600, **trigger)
    scheduler.start()
    say(f"ready {time.time()}")
    await asyncio.Event().wait()


say("loaded")
input()
asyncio.run(main(sys.argv[1]))
