"""A scheduler for Celery beat that any number of replicas can run: `celery beat -S d_engine.celery:OnceScheduler`."""

# Celery has no type annotations.
# pyright: basic

from datetime import UTC, datetime, timedelta
from functools import cached_property, partial
from time import monotonic
from typing import Any

from celery import beat, schedules
from celery.exceptions import ImproperlyConfigured

from d_engine import Client
from d_engine._outages import DELAYED, claim_deadline, claim_timeout, if_delayed

__all__ = ["OnceScheduler"]


class _Entry(beat.ScheduleEntry):
    """An entry that is due at the same times on every replica."""

    schedule: Any
    last_run_at: Any

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        is_interval = type(self.schedule) is schedules.schedule and not self.schedule.relative
        if not (isinstance(self.schedule, schedules.crontab) or (is_interval and self.schedule.seconds > 0)):
            raise ImproperlyConfigured(
                f"replicas may disagree on the times of the entry {self.name!r}: "
                "use a crontab, or a positive interval without `relative`"
            )

    def is_due(self) -> Any:
        if isinstance(self.schedule, schedules.crontab):
            return super().is_due()
        # Celery counts an interval from this replica's last run, so it drifts.
        now = self._utc(self.default_now())
        due = self.last_due(now)
        left = due + self.schedule.run_every - now
        return schedules.schedstate(due > self._utc(self.last_run_at), left.total_seconds())

    def last_due(self, now: datetime) -> datetime:
        """The latest scheduled time of a due entry. Like Celery, it leaves out earlier times that were missed."""
        now = self._utc(now)
        if not isinstance(self.schedule, schedules.crontab):
            interval: timedelta = self.schedule.run_every
            return now - (now - datetime.fromtimestamp(0, UTC)) % interval
        due = self.after(self.last_run_at)
        while due < (following := self.after(due)) <= now:
            due = following
        return due

    def after(self, time: datetime) -> datetime:
        """The scheduled time that follows `time`."""
        if not isinstance(self.schedule, schedules.crontab):
            return self.last_due(time + self.schedule.run_every)
        # Up to 5.6, Celery reads a crontab in the time zone of its `nowfun`. Later versions convert the time.
        zone = self.schedule.maybe_make_aware(self.default_now()).tzinfo
        start, delta, _ = self.schedule.remaining_delta(time.astimezone(zone))
        return self._utc(start + delta)

    def _utc(self, time: datetime) -> datetime:
        aware: datetime = self.schedule.maybe_make_aware(time)
        return aware.astimezone(UTC)


class OnceScheduler(beat.Scheduler):
    """Sends each scheduled time of an entry of `beat_schedule` from only one replica, at most once.

    The job is named `APP/ENTRY`, and its run covers the sending of the message, not the task. The message's header
    `scheduled` has the scheduled time in ISO 8601. Intervals count from 1970. Schedules other than crontabs and
    intervals raise `ImproperlyConfigured`. In an outage, an entry is retried until its next time is due.
    """

    Entry: Any = _Entry

    @cached_property
    def client(self) -> Client:
        """The client, which the `D_ENGINE_*` variables configure. A subclass may create another one."""
        return Client()

    def apply_entry(self, entry: Any, producer: Any = None) -> None:
        """Sends a due task, unless another replica has won its time."""
        begun = monotonic()
        try:
            name, now = f"{self.app.main or 'celery'}/{entry.name}", entry._utc(entry.default_now())
            scheduled = entry.last_due(now)
            following = entry.after(scheduled)
            timeout = claim_timeout((claim_deadline(scheduled, following) - now).total_seconds())
            warn = partial(self.logger.warning, "Scheduler: Task %s at %s: %s", entry.name, scheduled, DELAYED)
            with if_delayed(warn):
                # A replica that died while it was sending must not hold up the next time.
                run = self.client.once(name, scheduled, overlap=True, next_time=following, timeout=timeout)
            if run:
                with run:
                    self.logger.info("Scheduler: Sending due task %s (%s)", entry.name, entry.task)
                    headers = (entry.options.get("headers") or {}) | {"scheduled": scheduled.isoformat()}
                    message = self.Entry(**dict(entry, options=entry.options | {"headers": headers}))
                    self.apply_async(message, producer=producer, advance=False)
        except Exception:
            self.logger.exception("Scheduler: The due task %s (%s) may not have been sent", entry.name, entry.task)
        # Celery would delay the entry's next time by as long as this took. Without a heap, it asks the entries again.
        if monotonic() - begun > 1:
            self._heap = None

    def close(self) -> None:
        """Closes the scheduler and its client."""
        if client := self.__dict__.pop("client", None):
            client.close()
        super().close()
