"""A scheduler for Celery beat that any number of replicas can run: `celery beat -S d_engine.celery:OnceScheduler`."""

# Celery has no type annotations.
# pyright: basic

from datetime import UTC, datetime, timedelta
from functools import cached_property
from typing import Any

from celery import beat, schedules
from celery.exceptions import ImproperlyConfigured

from d_engine import Client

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
        due = self._after(self.last_run_at)
        while due < (following := self._after(due)) <= now:
            due = following
        return due

    def _after(self, time: datetime) -> datetime:
        start, delta, _ = self.schedule.remaining_delta(time.astimezone(self.schedule.tz))
        return self._utc(start + delta)

    def _utc(self, time: datetime) -> datetime:
        aware: datetime = self.schedule.maybe_make_aware(time)
        return aware.astimezone(UTC)


class OnceScheduler(beat.Scheduler):
    """Sends each scheduled time of an entry of `beat_schedule` from only one replica, at most once.

    The job is named `APP/ENTRY`, and its run covers the sending of the message, not the task. The message's header
    `scheduled` has the scheduled time in ISO 8601. Intervals count from 1970. Schedules other than crontabs and
    intervals raise `ImproperlyConfigured`. If the cluster is unavailable, the error is logged and nothing is sent.
    """

    Entry: Any = _Entry

    @cached_property
    def client(self) -> Client:
        """The client, which the `D_ENGINE_*` variables configure. A subclass may create another one."""
        return Client()

    def apply_entry(self, entry: Any, producer: Any = None) -> None:
        """Sends a due task, unless another replica has won its time."""
        try:
            scheduled = entry.last_due(entry.default_now())
            # A replica that died while it was sending must not hold up the next time.
            if run := self.client.once(f"{self.app.main or 'celery'}/{entry.name}", scheduled, overlap=True):
                with run:
                    self.logger.info("Scheduler: Sending due task %s (%s)", entry.name, entry.task)
                    headers = (entry.options.get("headers") or {}) | {"scheduled": scheduled.isoformat()}
                    message = self.Entry(**dict(entry, options=entry.options | {"headers": headers}))
                    self.apply_async(message, producer=producer, advance=False)
        except Exception:
            self.logger.exception("Scheduler: The due task %s (%s) may not have been sent", entry.name, entry.task)

    def close(self) -> None:
        """Closes the scheduler and its client."""
        if client := self.__dict__.pop("client", None):
            client.close()
        super().close()
