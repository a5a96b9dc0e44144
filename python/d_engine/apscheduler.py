"""Executors for APScheduler 3 that run each scheduled time of a job on only one replica.

Every replica keeps its own job store, and adds the job with the same `id` and trigger. An interval job runs once in
each interval since 1970, whenever the replicas started. Runs overlap only if `max_instances` is greater than 1.

In an outage, a claim is retried until the job's `misfire_grace_time` ends or its next time is due. The job then causes
`EVENT_JOB_ERROR`. So does a job on which replicas could not agree: it has no `id`, has jitter, or has a trigger other
than cron, interval, date and combinations of cron and date.
"""

# APScheduler has no type annotations.
# pyright: basic

import asyncio
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from contextvars import ContextVar, copy_context
from datetime import UTC, datetime
from functools import partial
from time import monotonic
from typing import Any

from apscheduler.events import EVENT_JOB_ERROR, EVENT_JOB_MISSED, JobEvent, JobExecutionEvent
from apscheduler.executors.asyncio import AsyncIOExecutor
from apscheduler.executors.base import BaseExecutor, run_coroutine_job, run_job
from apscheduler.executors.pool import ThreadPoolExecutor
from apscheduler.job import Job
from apscheduler.util import iscoroutinefunction_partial

from d_engine import Client, Duration, Error, JobRun, Skipped, aio
from d_engine._codes import OUTAGE
from d_engine._outages import DELAYED, FAILOVER_SECONDS, claim_timeout, if_delayed
from d_engine._timetable import Due, Timetable, check, logger
from d_engine.aio._calls import threaded_runs

__all__ = ["AsyncOnceExecutor", "OnceExecutor", "current_run"]

current_run: ContextVar[JobRun | aio.JobRun] = ContextVar("current_run")
"""Inside a job, `current_run.get()` is its run, with the fencing token and the scheduled time."""

_CLAIM_SECONDS_MAX = 15
"""How long a thread claims before it checks for a shutdown."""

_EXCUSED_SECONDS_MAX = 60
"""How far the claims of other jobs may delay a job beyond its `misfire_grace_time`."""


class _Executor(BaseExecutor):
    def start(self, scheduler: Any, alias: str) -> None:
        super().start(scheduler, alias)
        self._timetable = Timetable(scheduler, alias)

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
        self._client, self._ttl = client, ttl
        # The seconds that all threads have waited for the cluster. Without them, a queued job would have been on time.
        self._waited = 0.0
        self._is_outage = False

    def _do_submit_job(self, job: Job, run_times: list[datetime]) -> None:
        dues = [self._timetable.due(job, time) for time in run_times]
        self._pool.submit(self._run, job, dues, self._waited).add_done_callback(partial(self._report, job))

    def _run(self, job: Job, dues: list[Due], waited: float) -> list[JobEvent]:
        events: list[Any] = []
        for due in dues:
            excused = min(self._waited - waited, _EXCUSED_SECONDS_MAX)
            # In an outage, a queue of expired claims would keep their jobs from firing again.
            if _is_late(job, due, excused) or (excused and self._is_outage and due.seconds_left() <= 0):
                events.append(_missed(job, due))
                continue
            with _reporting_errors(job, due, events):
                check(job)
                if iscoroutinefunction_partial(job.func):
                    raise ValueError(f"the job {job.name!r} is a coroutine function: use AsyncOnceExecutor")
                with self._waiting(), if_delayed(partial(_warn_of_delay, job, due)):
                    run = self._claim(due)
                if run:
                    with run:
                        current_run.set(run)
                        events += run_job(_WonJob(job), job._jobstore_alias, [due.time], self._logger.name)
                        with self._waiting():
                            run.finish(events[-1].exception)
        return events

    def _claim(self, due: Due) -> JobRun | Skipped:
        timeout = claim_timeout(min(due.seconds_left(), _CLAIM_SECONDS_MAX))
        while True:
            try:
                run = self._client.once(**due.claim, ttl=self._ttl, timeout=timeout)
            except OUTAGE:
                # A manual run also times out while it waits for its turn.
                self._is_outage |= "manual" not in due.claim
                timeout = min(due.seconds_left(), _CLAIM_SECONDS_MAX)
                if timeout <= 0 or self._is_shut_down():
                    raise
            else:
                self._is_outage = False
                return run

    def _is_shut_down(self) -> bool:
        # The pool rejects work after its shutdown, and once the interpreter waits for its threads to exit.
        with suppress(RuntimeError):
            self._pool.submit(int)
            return False
        return True

    @contextmanager
    def _waiting(self) -> Iterator[None]:
        begun = monotonic()
        try:
            yield
        finally:
            lock: Any = self._lock
            with lock:
                self._waited += monotonic() - begun


class AsyncOnceExecutor(_Executor, AsyncIOExecutor):
    """Like `OnceExecutor`, for `AsyncIOScheduler`. Coroutines run in the event loop, and other jobs in threads."""

    def __init__(self, client: aio.Client, *, ttl: Duration | None = None) -> None:
        super().__init__()
        self._client, self._ttl = client, ttl

    def _do_submit_job(self, job: Job, run_times: list[datetime]) -> None:
        task = self._eventloop.create_task(self._run(job, [self._timetable.due(job, time) for time in run_times]))
        self._pending_futures.add(task)
        task.add_done_callback(self._pending_futures.discard)
        task.add_done_callback(partial(self._report, job))

    async def _run(self, job: Job, dues: list[Due]) -> list[JobEvent]:
        events: list[Any] = []
        execute = run_coroutine_job if iscoroutinefunction_partial(job.func) else _run_in_thread
        for due in dues:
            if _is_late(job, due, 0):
                events.append(_missed(job, due))
                continue
            with _reporting_errors(job, due, events):
                check(job)
                run = await self._claim(job, due)
                if run:
                    async with run:
                        current_run.set(run)
                        events += await execute(_WonJob(job), job._jobstore_alias, [due.time], self._logger.name)
                        # A thread sees no cancellation. A coroutine may have returned because of one.
                        if events[-1].exception or execute is _run_in_thread:
                            await run.finish(events[-1].exception)
            if (task := asyncio.current_task()) and task.cancelling():
                break
        return events

    async def _claim(self, job: Job, due: Due) -> aio.JobRun | Skipped:
        timer = asyncio.get_running_loop().call_later(FAILOVER_SECONDS, _warn_of_delay, job, due)
        try:
            return await self._client.once(**due.claim, ttl=self._ttl, timeout=claim_timeout(due.seconds_left()))
        finally:
            timer.cancel()


async def _run_in_thread(*arguments: Any) -> Any:
    """Ignores the cancellation by a shutdown: the thread cannot be stopped, so its run must stay held."""
    done = asyncio.get_running_loop().run_in_executor(None, copy_context().run, partial(run_job, *arguments))
    handle = current_run.get()._opened.handle
    threaded_runs[handle] = done
    done.add_done_callback(lambda _: threaded_runs.pop(handle))
    while not done.done():
        with suppress(asyncio.CancelledError):
            await asyncio.shield(done)
    return done.result()


class _WonJob:
    """A job that cannot misfire. No other replica will run the time, however long it took to win it."""

    misfire_grace_time: None = None

    def __init__(self, job: Job) -> None:
        self._job = job

    def __getattr__(self, name: str) -> Any:
        return getattr(self._job, name)

    def __str__(self) -> str:
        return str(self._job)


def _is_late(job: Job, due: Due, excused: float) -> bool:
    grace = None if "manual" in due.claim else job.misfire_grace_time
    return grace is not None and (datetime.now(UTC) - due.time).total_seconds() > grace + excused


def _missed(job: Job, due: Due) -> JobEvent:
    logger.warning("this replica missed the run of the job %r at %s", job.id, due.time)
    return JobExecutionEvent(EVENT_JOB_MISSED, job.id, job._jobstore_alias, due.time)


def _warn_of_delay(job: Job, due: Due) -> None:
    warning = f"{DELAYED} or for another run" if "manual" in due.claim else DELAYED
    logger.warning("the job %r at %s: %s", job.id, due.time, warning)


@contextmanager
def _reporting_errors(job: Job, due: Due, events: list[JobEvent]) -> Iterator[None]:
    try:
        yield
    except (Error, ValueError) as error:
        logger.error("cannot coordinate the run of the job %r at %s: %s", job.id, due.time, error)
        events.append(JobExecutionEvent(EVENT_JOB_ERROR, job.id, job._jobstore_alias, due.time, exception=error))
