"""The adapters for APScheduler and Celery beat. tests/adapters has them in several processes, with faults."""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any
from unittest import mock

import pytest
from apscheduler.events import EVENT_JOB_ERROR, EVENT_JOB_EXECUTED, EVENT_JOB_MISSED
from apscheduler.schedulers.background import BackgroundScheduler
from apscheduler.triggers.combining import OrTrigger
from apscheduler.triggers.interval import IntervalTrigger
from celery import Celery
from celery.exceptions import ImproperlyConfigured
from celery.schedules import crontab, schedule

import d_engine
from d_engine.apscheduler import OnceExecutor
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
    assert [len(fire(client, time, trigger="interval", hours=1)) for time in times] == [1, 0, 1]


def test_failure_of_a_job_is_recorded(client: d_engine.Client) -> None:
    [event] = fire(client, NOON, lambda: 1 / 0)
    assert isinstance(event.exception, ZeroDivisionError)
    assert client.once("job", NOON).record.status == "failed"


def test_misfire_leaves_the_time_to_other_replicas(client: d_engine.Client) -> None:
    assert [event.code for event in fire(client, NOON, misfire_grace_time=1)] == [EVENT_JOB_MISSED]
    assert [event.code for event in fire(client, NOON)] == [EVENT_JOB_EXECUTED]


def test_slow_claim_is_no_misfire(client: d_engine.Client) -> None:
    # Only the check before the claim sees the old time.
    with mock.patch("d_engine.apscheduler.datetime", now=lambda _: NOON):
        assert [event.code for event in fire(client, NOON, misfire_grace_time=1)] == [EVENT_JOB_EXECUTED]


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
