"""The adapters for APScheduler and Celery beat. tests/external/adapters has them in several processes, with faults."""

import asyncio
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from queue import SimpleQueue
from typing import Any
from unittest import mock

import pytest
from apscheduler.events import EVENT_JOB_ERROR, EVENT_JOB_EXECUTED, EVENT_JOB_MISSED
from apscheduler.schedulers.asyncio import AsyncIOScheduler
from apscheduler.schedulers.background import BackgroundScheduler
from apscheduler.triggers.combining import OrTrigger
from apscheduler.triggers.cron import CronTrigger
from apscheduler.triggers.interval import IntervalTrigger
from celery import Celery
from celery.exceptions import ImproperlyConfigured
from celery.schedules import crontab, schedule
from patience import PATIENCE, wait_until

import d_engine
from d_engine.apscheduler import AsyncOnceExecutor, OnceExecutor, current_run
from d_engine.celery import OnceScheduler

NOON = datetime(2020, 1, 1, 12, tzinfo=UTC)


def fire(client: d_engine.Client, time: datetime, function: Callable[[], object] = lambda: 0, **job: Any) -> list[Any]:
    """Lets a new replica of APScheduler execute a job for a time, and returns the events."""
    events: list[Any] = []
    executor = OnceExecutor(client, ttl=3600)
    scheduler = BackgroundScheduler(executors={"default": executor}, timezone=UTC)
    scheduler.add_listener(events.append, EVENT_JOB_ERROR | EVENT_JOB_EXECUTED | EVENT_JOB_MISSED)
    scheduler.start(paused=True)
    job = {"id": "job", "trigger": "cron", "misfire_grace_time": None} | job
    executor.submit_job(scheduler.add_job(function, **job), [time])
    scheduler.shutdown()
    return events


def test_interval_job_runs_once_in_each_interval(client: d_engine.Client) -> None:
    times = [NOON + timedelta(minutes=minutes) for minutes in (5, 50, 65)]
    assert [len(fire(client, time, trigger="interval", hours=1, start_date=time)) for time in times] == [1, 0, 1]


@pytest.fixture
def scheduler(client: d_engine.Client) -> Iterator[Any]:
    scheduler = BackgroundScheduler(executors={"default": OnceExecutor(client, 1, ttl=3600)}, timezone=UTC)
    yield scheduler
    scheduler.shutdown()


def test_interval_counts_from_1970_unless_its_start_was_chosen(scheduler: Any) -> None:
    before = scheduler.add_job(int, "interval", days=1000, id="before")
    scheduler.start()
    after = scheduler.add_job(int, "interval", days=1000, id="after")
    resumed = scheduler.add_job(int, "interval", days=1000, id="resumed").pause().resume()
    assert {job.next_run_time.timestamp() % (1000 * 86400) for job in (before, after, resumed)} == {0}
    assert scheduler.add_job(int, "interval", days=1, start_date=NOON, id="chosen").next_run_time.hour == 12


@pytest.mark.parametrize("trigger", [IntervalTrigger(days=1000), OrTrigger([CronTrigger(month=2, day=29)])])
def test_manual_run_is_not_dropped_and_keeps_the_schedule(
    scheduler: Any, client: d_engine.Client, trigger: Any
) -> None:
    ran = threading.Event()
    scheduler.start()
    job = scheduler.add_job(ran.set, trigger, id="job")
    planned, elsewhere = job.next_run_time, client.once("job", datetime.now(UTC) + timedelta(seconds=30), ttl=3600)
    assert elsewhere
    with elsewhere:
        job.modify(next_run_time=datetime.now(UTC).replace(microsecond=1))
        wait_until(lambda: job.next_run_time == planned)
        assert not ran.is_set()
    assert ran.wait(PATIENCE)


def test_slow_claim_makes_no_job_misfire(scheduler: Any, client: d_engine.Client) -> None:
    events: SimpleQueue[Any] = SimpleQueue()
    now, once, submitted = [NOON], client.once, threading.Event()

    def slow_once(**claim: Any) -> object:
        submitted.wait(PATIENCE)
        now[0] += timedelta(seconds=3)
        return once(**claim)

    scheduler.add_listener(events.put, EVENT_JOB_ERROR | EVENT_JOB_EXECUTED | EVENT_JOB_MISSED)
    scheduler.start(paused=True)
    clocks: Any = {"datetime": mock.Mock(now=lambda _: now[0]), "monotonic": lambda: now[0].timestamp()}
    with mock.patch.multiple("d_engine.apscheduler", **clocks), mock.patch.object(client, "once", slow_once):
        for name in "ab":
            scheduler._lookup_executor("default").submit_job(scheduler.add_job(int, "cron", id=name), [NOON])
        submitted.set()
        assert [events.get(timeout=PATIENCE).code for _ in "ab"] == [EVENT_JOB_EXECUTED] * 2


def test_key_of_a_one_off_job_expires(client: d_engine.Client) -> None:
    fire(client, datetime.now(UTC), trigger="date", misfire_grace_time=3600)
    assert [kv.lease is not None for kv in client.range(prefix="once/")] == [True]


def test_thread_keeps_its_run_after_an_async_shutdown(prefix: str) -> None:
    started, done = threading.Event(), threading.Event()

    async def main() -> None:
        own = d_engine.aio.Client(call_timeout=PATIENCE).namespace(prefix)
        scheduler = AsyncIOScheduler(executors={"default": AsyncOnceExecutor(own, ttl=3600)})
        options: Any = {"run_date": NOON, "id": "job", "misfire_grace_time": None}
        scheduler.add_job(lambda: (started.set(), done.wait(PATIENCE)), "date", **options)
        scheduler.start()
        assert await asyncio.to_thread(started.wait, PATIENCE)
        scheduler.shutdown()
        await own.put("shut", "down")
        done.set()
        assert (await own.once("job", NOON, takeover=True)).record.status == "succeeded"

    asyncio.run(main())


def test_coroutine_that_returns_because_of_a_close_is_abandoned(client: d_engine.Client, prefix: str) -> None:
    started = asyncio.Event()

    async def job() -> None:
        started.set()
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()

    async def main() -> None:
        async with d_engine.aio.Client(call_timeout=PATIENCE) as own:
            scheduler = AsyncIOScheduler(executors={"default": AsyncOnceExecutor(own.namespace(prefix), ttl=3600)})
            scheduler.add_job(job, "date", run_date=NOON, id="job", misfire_grace_time=None)
            scheduler.start()
            await asyncio.wait_for(started.wait(), PATIENCE)
        scheduler.shutdown()

    asyncio.run(main())
    assert client.once("job", NOON).record.status == "abandoned"


def test_closing_waits_for_a_job_in_a_thread(client: d_engine.Client, prefix: str) -> None:
    started, closed = threading.Event(), threading.Event()

    def job() -> None:
        started.set()
        wait_until(lambda: not current_run.get().is_held)
        # Longer than the default timeout of `close`.
        assert not closed.wait(6)

    async def main() -> None:
        async with d_engine.aio.Client(call_timeout=PATIENCE) as own:
            scheduler = AsyncIOScheduler(executors={"default": AsyncOnceExecutor(own.namespace(prefix), ttl=3600)})
            scheduler.add_listener(errors.append, EVENT_JOB_ERROR)
            scheduler.add_job(job, "date", run_date=NOON, id="job", misfire_grace_time=None)
            scheduler.start()
            assert await asyncio.to_thread(started.wait, PATIENCE)
            scheduler.shutdown()
        closed.set()

    errors: list[Any] = []
    asyncio.run(main())
    assert (client.once("job", NOON).record.status, errors) == ("succeeded", [])


def test_scheduler_works_after_a_fork(client: d_engine.Client, prefix: str) -> None:
    program = f"""
import os, d_engine, d_engine.apscheduler
from apscheduler.schedulers.blocking import BlockingScheduler
client = d_engine.Client(call_timeout={PATIENCE}).namespace({prefix!r})
scheduler = BlockingScheduler(executors=dict(default=d_engine.apscheduler.OnceExecutor(client)))
scheduler.add_job(int, id="job", misfire_grace_time=None)
scheduler.add_listener(lambda _: os._exit(0), {EVENT_JOB_ERROR | EVENT_JOB_EXECUTED})
os.wait() if os.fork() else scheduler.start()
"""
    subprocess.run([sys.executable, "-c", program], timeout=PATIENCE, check=True)
    assert client.get("once/job@last")


def test_failure_of_a_job_is_recorded(client: d_engine.Client) -> None:
    [event] = fire(client, NOON, lambda: 1 / 0)
    assert isinstance(event.exception, ZeroDivisionError)
    assert client.once("job", NOON).record.status == "failed"


def test_misfire_leaves_the_time_to_other_replicas(client: d_engine.Client) -> None:
    assert [event.code for event in fire(client, NOON, misfire_grace_time=1)] == [EVENT_JOB_MISSED]
    assert [event.code for event in fire(client, NOON)] == [EVENT_JOB_EXECUTED]


@pytest.mark.parametrize("job", [{"id": None}, {"jitter": 5}, {"trigger": OrTrigger([IntervalTrigger(hours=1)])}])
def test_job_that_differs_between_replicas_is_rejected(client: d_engine.Client, job: dict[str, Any]) -> None:
    [event] = fire(client, NOON, **job)
    assert isinstance(event.exception, ValueError)


def beat(client: d_engine.Client, entry: dict[str, Any], now: datetime) -> list[str]:
    """Lets a new replica of Celery beat tick, and returns the scheduled times that it has sent."""
    app = Celery("app", broker="memory://", set_as_current=False)
    app.conf.update(beat_schedule={"job": {"task": "task"} | entry}, timezone="Asia/Kolkata", result_expires=None)
    app.now, app.send_task = lambda: now.astimezone(app.timezone), mock.Mock()
    scheduler = OnceScheduler(app)
    scheduler.client = client
    scheduler.tick()
    return [call.kwargs["headers"]["scheduled"] for call in app.send_task.call_args_list]


@pytest.mark.parametrize("hourly", [lambda: crontab(minute=30), lambda: 3600], ids=["crontab", "interval"])
def test_beats_with_different_histories_agree(client: d_engine.Client, hourly: Callable[[], object]) -> None:
    def sent(last_run: int, now: int) -> list[str]:
        entry = {"schedule": hourly(), "last_run_at": NOON + timedelta(minutes=last_run)}
        return beat(client, entry, NOON + timedelta(minutes=now))

    assert sent(-30, -1) == []
    assert sent(-3000, 2) == ["2020-01-01T12:00:00+00:00"]
    assert sent(-1, 7) == []
    assert sent(7, 60) == ["2020-01-01T13:00:00+00:00"]


def test_beat_rejects_a_relative_interval(client: d_engine.Client) -> None:
    with pytest.raises(ImproperlyConfigured, match="'job'"):
        beat(client, {"schedule": schedule(60, relative=True)}, NOON)
