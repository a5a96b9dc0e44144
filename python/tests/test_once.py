"""What only Python has of scheduled jobs. The conformance suite covers the rest."""

import signal
import sys
from datetime import UTC, datetime, timedelta, timezone
from functools import partial
from typing import Any

import pytest

import d_engine

NOON = datetime(2020, 1, 1, 12, tzinfo=UTC)


def test_a_time_is_the_same_in_every_time_zone(client: d_engine.Client) -> None:
    with pytest.raises(ValueError, match="time zone"):
        client.once("job", NOON.replace(tzinfo=None))
    assert client.once("job", NOON.astimezone(timezone(timedelta(hours=9))))
    skipped = client.once("job", NOON.timestamp())
    assert not skipped
    assert (skipped.reason, skipped.record.scheduled) == ("taken", NOON)


def test_an_interrupted_block_abandons_its_run_and_cannot_be_repeated(client: d_engine.Client) -> None:
    run = client.once("job", NOON, ttl=600)
    assert run
    with pytest.raises(KeyboardInterrupt), run:
        raise KeyboardInterrupt
    assert client.once("job", NOON).record.status == "abandoned"
    with pytest.raises(RuntimeError, match="already used"), run:
        pass


def test_a_run_is_no_decorator(client: d_engine.Client) -> None:
    run = client.once("job", NOON)
    assert run
    with pytest.raises(TypeError, match="decorator"):
        run(print)
    assert client.once("job", NOON, takeover=True).record.attempt == 2


@pytest.mark.parametrize(("code", "status"), [(None, "succeeded"), (0, "succeeded"), (2, "failed"), ("no", "failed")])
def test_exit_code_of_the_work_is_its_result(client: d_engine.Client, code: int | str | None, status: str) -> None:
    def main(*_: object) -> None:
        sys.exit(code)

    with pytest.raises(SystemExit), client.once("job", NOON, ttl=600):
        main("argument")
    assert client.once("job", NOON).record.status == status


def _stop(number: int, frame: object) -> None:
    del number, frame
    sys.exit(0)


@pytest.mark.parametrize("handler", [lambda *_: sys.exit(), _stop, partial(lambda code, _, frame: sys.exit(code), 0)])
def test_exit_of_a_signal_handler_abandons_the_run(client: d_engine.Client, handler: Any) -> None:
    previous = signal.signal(signal.SIGUSR1, handler)
    try:
        with pytest.raises(SystemExit), client.once("job", NOON, ttl=600):
            signal.raise_signal(signal.SIGUSR1)
    finally:
        signal.signal(signal.SIGUSR1, previous)
    assert client.once("job", NOON).record.status == "abandoned"
