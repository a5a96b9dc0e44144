"""A replica of APScheduler: with threads and a cron trigger, or with asyncio and an interval."""

import asyncio
import sys
import time

from apscheduler.schedulers.asyncio import AsyncIOScheduler
from apscheduler.schedulers.blocking import BlockingScheduler

import d_engine
from d_engine import aio
from d_engine.apscheduler import AsyncOnceExecutor, OnceExecutor, current_run


def job() -> None:
    print("run", current_run.get().record.scheduled.timestamp())
    input()


async def with_asyncio() -> None:
    scheduler = AsyncIOScheduler(executors={"default": AsyncOnceExecutor(aio.Client(call_timeout=60), ttl=4)})
    scheduler.add_job(asyncio.to_thread, "interval", [job], seconds=10, id="asyncio", misfire_grace_time=None)
    scheduler.start()
    await asyncio.Event().wait()


print("ready", time.time())
if sys.argv[1] == "asyncio":
    asyncio.run(with_asyncio())
else:
    scheduler = BlockingScheduler(executors={"default": OnceExecutor(d_engine.Client(call_timeout=60), ttl=4)})
    scheduler.add_job(job, "cron", second="*/10", id="threads", misfire_grace_time=None)
    scheduler.start()
