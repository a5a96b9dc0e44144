"""Executors for APScheduler 3 that run each scheduled time of a job on only one replica.

Every replica keeps its own job store, and adds the job with the same `id` and trigger. An interval job runs once in
each interval since 1970, whenever the replicas started. Runs overlap only if `max_instances` is greater than 1.

A job does not run, and causes `EVENT_JOB_ERROR`, if the cluster is unavailable or if replicas could not agree on it: it
has no `id`, has jitter, or has a trigger other than cron, interval, date and combinations of cron and date.
"""

# APScheduler has no type annotations.
# pyright: basic

import asyncio
import logging
import re
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import UTC, datetime
from functools import partial
from typing import Any

from apscheduler.events import EVENT_JOB_ADDED, EVENT_JOB_ERROR, EVENT_JOB_MISSED, JobEvent, JobExecutionEvent
from apscheduler.executors.asyncio import AsyncIOExecutor
from apscheduler.executors.base import BaseExecutor, run_coroutine_job, run_job
from apscheduler.executors.pool import ThreadPoolExecutor
from apscheduler.job import Job
from apscheduler.triggers.combining import BaseCombiningTrigger
from apscheduler.triggers.cron import CronTrigger
from apscheduler.triggers.date import DateTrigger
from apscheduler.triggers.interval import IntervalTrigger
from apscheduler.util import iscoroutinefunction_partial

from d_engine import Client, Duration, Error, JobRun, aio

__all__ = ["AsyncOnceExecutor", "OnceExecutor", "current_run"]

current_run: ContextVar[JobRun | aio.JobRun] = ContextVar("current_run")
"""Inside a job, `current_run.get()` is its run, with the fencing token and the scheduled time."""

_logger = logging.getLogger(__name__)


class _Executor(BaseExecutor):
    def start(self, scheduler: Any, alias: str) -> None:
        # The scheduler logs a listener's error, which would otherwise show only when the job is first due.
        def check(event: JobEvent) -> None:
            if (job := scheduler.get_job(event.job_id, event.jobstore)) and job.executor == alias:
                _check(job)

        super().start(scheduler, alias)
        scheduler.add_listener(check, EVENT_JOB_ADDED)

    def _report(self, job: Job, done: Future[list[JobEvent]] | asyncio.Future[list[JobEvent]]) -> None:
        try:
            events = done.result()
        except BaseException as error:
            self._run_job_error(job.id, error, error.__traceback__)
        else:
            self._run_job_success(job.id, events)


class OnceExecutor(_Executor, ThreadPoolExecutor):
    """Runs jobs in a thread pool. If a replica dies during a run, later runs are skipped for `ttl` (default: 10 s)."""

    def __init__(self, client: Client, max_workers: int = 10, *, ttl: Duration | None = None) -> None:
        super().__init__(max_workers)
        self._once = partial(client.once, ttl=ttl)

    def _do_submit_job(self, job: Job, run_times: list[datetime]) -> None:
        self._pool.submit(self._run, job, run_times).add_done_callback(partial(self._report, job))

    def _run(self, job: Job, run_times: list[datetime]) -> list[JobEvent]:
        events: list[Any] = []
        for time in _not_missed(job, run_times, events):
            with _reporting_errors(job, time, events):
                if iscoroutinefunction_partial(job.func):
                    raise ValueError(f"the job {job.name!r} is a coroutine function: use AsyncOnceExecutor")
                if run := self._once(job.id, _shared_time(job, time), overlap=job.max_instances > 1):
                    with run:
                        current_run.set(run)
                        events += run_job(_WonJob(job), job._jobstore_alias, [time], self._logger.name)
                        if error := events[-1].exception:
                            run.finish(error)
        return events


class AsyncOnceExecutor(_Executor, AsyncIOExecutor):
    """Like `OnceExecutor`, for `AsyncIOScheduler`. Coroutines run in the event loop, and other jobs in threads."""

    def __init__(self, client: aio.Client, *, ttl: Duration | None = None) -> None:
        super().__init__()
        self._once = partial(client.once, ttl=ttl)

    def _do_submit_job(self, job: Job, run_times: list[datetime]) -> None:
        task = self._eventloop.create_task(self._run(job, run_times))
        self._pending_futures.add(task)
        task.add_done_callback(self._pending_futures.discard)
        task.add_done_callback(partial(self._report, job))

    async def _run(self, job: Job, run_times: list[datetime]) -> list[JobEvent]:
        events: list[Any] = []
        in_thread: Any = partial(asyncio.to_thread, run_job)
        execute = run_coroutine_job if iscoroutinefunction_partial(job.func) else in_thread
        for time in _not_missed(job, run_times, events):
            with _reporting_errors(job, time, events):
                if run := await self._once(job.id, _shared_time(job, time), overlap=job.max_instances > 1):
                    async with run:
                        current_run.set(run)
                        events += await execute(_WonJob(job), job._jobstore_alias, [time], self._logger.name)
                        if error := events[-1].exception:
                            await run.finish(error)
        return events


class _WonJob:
    """A job that cannot misfire. No other replica will run the time, however long it took to win it."""

    misfire_grace_time: None = None

    def __init__(self, job: Job) -> None:
        self._job = job

    def __getattr__(self, name: str) -> Any:
        return getattr(self._job, name)

    def __str__(self) -> str:
        return str(self._job)


def _not_missed(job: Job, run_times: list[datetime], events: list[JobEvent]) -> Iterator[datetime]:
    for time in run_times:
        if job.misfire_grace_time is None or (datetime.now(UTC) - time).total_seconds() <= job.misfire_grace_time:
            yield time
        else:
            _logger.warning("this replica missed the run of the job %r at %s", job.id, time)
            events.append(JobExecutionEvent(EVENT_JOB_MISSED, job.id, job._jobstore_alias, time))


@contextmanager
def _reporting_errors(job: Job, time: datetime, events: list[JobEvent]) -> Iterator[None]:
    try:
        yield
    except (Error, ValueError) as error:
        _logger.error("cannot coordinate the run of the job %r at %s: %s", job.id, time, error)
        events.append(JobExecutionEvent(EVENT_JOB_ERROR, job.id, job._jobstore_alias, time, exception=error))


def _shared_time(job: Job, time: datetime) -> datetime:
    """The time by which all replicas know this run."""
    _check(job)
    time = time.astimezone(UTC)
    if isinstance(job.trigger, IntervalTrigger):
        time -= (time - datetime.fromtimestamp(0, UTC)) % job.trigger.interval
    return time


def _check(job: Job) -> None:
    # The default ID is a random UUID.
    if re.fullmatch("[0-9a-f]{12}4[0-9a-f]{3}[89ab][0-9a-f]{15}", job.id):
        raise ValueError(f"the job {job.name!r} has a random ID: pass the same id= on every replica")
    if not _has_fixed_times(job.trigger, IntervalTrigger):
        raise ValueError(f"replicas may disagree on the times of the job {job.id!r}: use a cron trigger without jitter")


def _has_fixed_times(trigger: Any, *also: type) -> bool:
    if getattr(trigger, "jitter", None):
        return False
    if isinstance(trigger, BaseCombiningTrigger):
        return all(map(_has_fixed_times, trigger.triggers))
    return isinstance(trigger, (CronTrigger, DateTrigger, *also))
