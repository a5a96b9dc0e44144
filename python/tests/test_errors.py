"""Errors, and what they tell callers."""

import asyncio
import os
import pickle
import socket
import tomllib
from pathlib import Path

import pytest
from patience import PATIENCE

import d_engine
import d_engine.aio
from d_engine.testing import Server


def test_errors_say_what_to_act_on(client: d_engine.Client) -> None:
    written = client.put("key", "").revision
    with pytest.raises(d_engine.FutureRevision) as caught:
        client.get("key", revision=2**40)
    error = caught.value
    assert (error.code, error.outcome) == (7, "not applied")
    assert error.remedy
    assert error.remedy in str(error)
    assert error.revision is not None
    assert error.revision >= written
    copy = pickle.loads(pickle.dumps(error))
    assert (type(copy), str(copy), copy.outcome, copy.remedy) == (
        type(error),
        str(error),
        error.outcome,
        error.remedy,
    )


def test_there_is_a_class_for_every_error_of_the_vocabulary() -> None:
    vocabulary = tomllib.loads((Path(__file__).parents[2] / "proto" / "vocabulary.toml").read_text())
    errors = {(row["name"], row["number"], row["meaning"]) for row in vocabulary["error"]}
    classes = d_engine.Error.__subclasses__()
    assert {(kind.__name__, kind.code, (kind.__doc__ or "").partition("\n")[0]) for kind in classes} == errors
    assert {kind.__name__ for kind in classes} <= set(d_engine.__all__)


def test_unknown_error_keeps_its_code() -> None:
    error = pickle.loads(pickle.dumps(d_engine.errors.make_error(77, "new", "unknown", "", None)))
    assert (type(error), error.code) == (d_engine.Unrecognized, 77)


@pytest.mark.parametrize(("number", "cause"), [(1, d_engine.ErrorCause.QUOTA_EXCEEDED), (0, None), (99, None)])
def test_unknown_cause_counts_as_none(number: int, cause: d_engine.ErrorCause | None) -> None:
    error = pickle.loads(pickle.dumps(d_engine.errors.make_error(5, "full", "not applied", "", None, cause=number)))
    assert (type(error), error.cause) == (d_engine.ResourceExhausted, cause)


def test_python_has_names_for_some(client: d_engine.Client) -> None:
    with pytest.raises(ValueError, match="key") as invalid:
        client.put("", "value")
    assert isinstance(invalid.value, d_engine.InvalidArgument)
    with client.lock("lock"), pytest.raises(TimeoutError) as late:
        client.lock("lock", timeout=0.1)
    assert isinstance(late.value, d_engine.DeadlineExceeded)
    with socket.socket() as silent:
        # Nobody listens on this port, and no other program can.
        silent.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        with d_engine.Client(address, call_timeout=3) as lost, pytest.raises(ConnectionError) as unreachable:
            lost.put("key", "value")
        with pytest.raises((ConnectionError, TimeoutError)):
            d_engine.connect(address, call_timeout=0.2)
    assert isinstance(unreachable.value, d_engine.Unavailable)
    assert unreachable.value.outcome == "not applied"


def test_endpoints_can_be_a_list(d_engine_server: Server) -> None:
    (address,) = d_engine_server.endpoints
    for endpoints in ([[address]], [(address, address)], [f"{address},"]):
        with d_engine.connect(*endpoints, call_timeout=PATIENCE):
            pass


def test_options_that_cannot_serve_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(ValueError, match="no-port"):
        d_engine.Client("no-port")
    with pytest.raises(TypeError, match='"host:port", not 9081'):
        d_engine.Client("localhost", 9081)  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="Tls"):
        d_engine.Client(tls="ca.pem")  # type: ignore[arg-type]
    # Otherwise the client would connect without TLS.
    monkeypatch.setitem(os.environb, b"D_ENGINE_TLS_CA", b"/nowhere/no-text-\xff.pem")
    with pytest.raises(ValueError, match=r"no-text-.* D_ENGINE_TLS_CA"):
        d_engine.Client()


def test_error_says_whether_to_retry(client: d_engine.Client) -> None:
    with pytest.raises(d_engine.InvalidArgument) as invalid:
        client.put("key", "value", ttl=0.001)
    assert (invalid.value.retryable, invalid.value.retry_after) == (False, None)
    with Server() as server, server.client() as unreachable:
        server.kill(0)
        with pytest.raises(d_engine.Error) as outage:
            unreachable.get("key", timeout=0.1)
    assert pickle.loads(pickle.dumps(outage.value)).retryable


def test_closed_client_is_not_ready() -> None:
    async def ask() -> d_engine.Readiness:
        async with d_engine.aio.Client() as client:
            assert await client.readiness(timeout=PATIENCE)
        return await client.readiness()

    with d_engine.Client() as client:
        assert client.readiness(timeout=PATIENCE)
    for readiness in (client.readiness(), asyncio.run(ask())):
        assert not readiness
        assert "closed" in readiness.reason


def test_secrets_are_hidden_and_must_not_be_empty(tmp_path: Path) -> None:
    assert "secret" not in repr(d_engine.Tls(key_pem="secret"))
    with pytest.raises(d_engine.InvalidArgument):
        d_engine.Client(tls=d_engine.Tls(ca_pem=""))
    with pytest.raises(d_engine.InvalidArgument):
        d_engine.Client(user="ada", password_file="")
    with pytest.raises(d_engine.InvalidArgument):
        d_engine.Client(user="ada", password="secret", password_file=tmp_path / "password")
