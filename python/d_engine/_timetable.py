"""Maps the times at which APScheduler fires a job in this process to the times that all replicas share.

An interval trigger counts from its creation, so a new replica would not fire for a whole interval, although the replica
that it replaces has stopped. Such a job is moved to the multiples of its interval since 1970. A time with a fraction of
a second is taken to come from this replica's clock. A time without one was chosen by the user, and is kept.
"""

# APScheduler has no type annotations.
# pyright: basic

import re
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any

from apscheduler import events
from apscheduler.job import Job
from apscheduler.triggers.combining import BaseCombiningTrigger
from apscheduler.triggers.cron import CronTrigger
from apscheduler.triggers.date import DateTrigger
from apscheduler.triggers.interval import IntervalTrigger

from d_engine._log import named_logger
from d_engine._outages import claim_deadline

_EPOCH = datetime.fromtimestamp(0, UTC)
_RETRY_MAX = timedelta(days=365)
_RETENTION = timedelta(days=7)

logger = named_logger("d_engine.apscheduler")


@dataclass(frozen=True)
class Due:
    """One time at which a job has fired."""

    time: datetime
    deadline: datetime
    """Until when its claim is retried."""
    claim: dict[str, Any]
    """The arguments of `Client.once`."""

    def seconds_left(self) -> float:
        return (self.deadline - datetime.now(UTC)).total_seconds()


class Timetable:
    """Follows the jobs of one executor."""

    def __init__(self, scheduler: Any, alias: str) -> None:
        self._scheduler, self._alias = scheduler, alias
        # The `next_run_time` with which each job was added.
        self._first: dict[str, datetime] = {}
        scheduler.add_listener(self._started, events.EVENT_SCHEDULER_STARTED)
        changed = events.EVENT_JOB_ADDED | events.EVENT_JOB_MODIFIED | events.EVENT_JOB_REMOVED
        scheduler.add_listener(self._changed, changed | events.EVENT_JOB_SUBMITTED | events.EVENT_JOB_MAX_INSTANCES)

    def due(self, job: Job, time: datetime) -> Due:
        """Describes the claim for a time at which a job has fired."""
        trigger, grace, utc = job.trigger, job.misfire_grace_time, time.astimezone(UTC)
        following = trigger.get_next_fire_time(time, time)
        following = following and following.astimezone(UTC)
        is_regular = self._is_regular(job, utc)
        claim = {"name": job.id, "scheduled": utc, "next_time": following, "overlap": job.max_instances > 1}
        if isinstance(trigger, IntervalTrigger):
            # An interval is claimed by its start. An extra run must sort between the intervals around it.
            shifted = utc if is_regular else utc - (self._origin(job) - _EPOCH) % trigger.interval
            start = _floor(shifted, _EPOCH, trigger.interval)
            claim |= {
                "scheduled": start if is_regular else shifted,
                "next_time": following and start + trigger.interval,
            }
        # A replica that starts within the grace time must still find the record.
        if following is None and grace is not None and grace < _RETENTION.total_seconds() / 2:
            claim["retention"] = _RETENTION
        deadline = datetime.now(UTC) + _RETRY_MAX
        if not is_regular and utc.microsecond:
            return Due(time, deadline, claim | {"manual": True})
        if grace is not None and grace < _RETRY_MAX.total_seconds():
            deadline = utc + timedelta(seconds=grace)
        return Due(time, min(deadline, claim_deadline(utc, following)) if following else deadline, claim)

    def _is_regular(self, job: Job, time: datetime) -> bool:
        """False for a time that the application has set with `job.modify(next_run_time=...)`."""
        trigger, first = job.trigger, self._first.get(job.id, _EPOCH)
        if isinstance(trigger, IntervalTrigger):
            origins: list[Any] = [_EPOCH, trigger.start_date, first]
            return any(_floor(time, origin, trigger.interval) == time for origin in origins)
        return not time.microsecond or time == first or _has_date(trigger, time)

    def _origin(self, job: Job) -> datetime:
        chosen = (self._first.get(job.id), job.trigger.start_date)
        return next((time.astimezone(UTC) for time in chosen if time and not time.microsecond), _EPOCH)

    def _started(self, _: object) -> None:
        for job in self._scheduler.get_jobs():
            self._changed(events.JobEvent(events.EVENT_JOB_ADDED, job.id, job._jobstore_alias))

    def _changed(self, event: Any) -> None:
        with self._scheduler._jobstores_lock:
            # While the scheduler starts, `modify` would not reach the job store.
            job = self._scheduler.running and self._scheduler.get_job(event.job_id, event.jobstore)
            if not job or job.executor != self._alias:
                self._first.pop(event.job_id, None)
                return
            try:
                check(job)
            except ValueError as error:
                if event.code == events.EVENT_JOB_ADDED:
                    logger.error("%s", error)
                return
            if job.next_run_time is None:
                return
            if event.code == events.EVENT_JOB_ADDED:
                self._first[job.id] = job.next_run_time.astimezone(UTC)
            if isinstance(job.trigger, IntervalTrigger):
                self._align(job, getattr(event, "scheduled_run_times", []))

    def _align(self, job: Job, fired: list[datetime]) -> None:
        time, interval = job.next_run_time.astimezone(UTC), job.trigger.interval
        aligned = _floor(time, self._origin(job), interval)
        is_regular = self._is_regular(job, time)
        if aligned == time or (is_regular and not time.microsecond):
            return
        follows_run = bool(fired) and time == fired[-1].astimezone(UTC) + interval
        if follows_run or (is_regular and time - interval <= datetime.now(UTC) < aligned):
            job.modify(next_run_time=aligned.astimezone(job.trigger.timezone))


def _floor(time: datetime, origin: datetime, interval: timedelta) -> datetime:
    return time - (time - origin) % interval


def _has_date(trigger: Any, time: datetime) -> bool:
    if isinstance(trigger, BaseCombiningTrigger):
        return any(_has_date(part, time) for part in trigger.triggers)
    date = getattr(trigger, "run_date", None)
    return date is not None and date.astimezone(UTC) == time


def check(job: Job) -> None:
    """Raises `ValueError` if replicas could not agree on the job."""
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
