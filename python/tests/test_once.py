"""What only Python has of scheduled jobs. The conformance suite covers the rest."""

from datetime import UTC, datetime, timedelta, timezone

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
    with pytest.raises(SystemExit), run:
        raise SystemExit
    assert client.once("job", NOON).record.status == "abandoned"
    with pytest.raises(RuntimeError, match="only once"), run:
        pass


def test_a_run_is_no_decorator(client: d_engine.Client) -> None:
    run = client.once("job", NOON)
    assert run
    with pytest.raises(TypeError, match="decorator"):
        run(print)
    assert client.once("job", NOON, takeover=True).record.attempt == 2
