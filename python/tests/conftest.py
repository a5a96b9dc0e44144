"""Fixtures that the tests share."""

import signal
from collections.abc import Callable, Iterator
from uuid import uuid4

import pytest
from patience import PATIENCE

import d_engine
from d_engine.testing import Server

# A shell that runs the tests in the background ignores Ctrl-C, and the programs that the tests start would inherit
# that.
signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.fixture(scope="session")
def d_engine_server() -> Iterator[Server]:
    """Replaces the plugin's fixture with one server for all tests, each of which has its own `prefix`."""
    with Server() as server:
        yield server


@pytest.fixture(autouse=True, scope="session")
def _found_by_examples(d_engine_server: Server) -> Iterator[None]:
    """Lets clients without endpoints find the server."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("D_ENGINE_ENDPOINTS", ",".join(d_engine_server.endpoints))
        yield


@pytest.fixture
def prefix() -> str:
    """A prefix for the keys of one test."""
    return f"{uuid4().hex}/"


@pytest.fixture
def whole(_found_by_examples: None) -> Iterator[d_engine.Client]:
    """A client that sees all keys."""
    with d_engine.Client(call_timeout=PATIENCE) as client:
        yield client


@pytest.fixture
def client(whole: d_engine.Client, prefix: str) -> d_engine.Client:
    """The namespace of `whole` that has the keys of one test."""
    return whole.namespace(prefix)


@pytest.fixture
def interrupt_update(monkeypatch: pytest.MonkeyPatch) -> Callable[[type[BaseException]], None]:
    """Raises something, as a signal handler may, while Python code makes the object of the next update."""

    def interrupt(raised: type[BaseException]) -> None:
        def interrupted(*_: object) -> None:
            monkeypatch.undo()
            raise raised

        monkeypatch.setattr(d_engine.Update, "__init__", interrupted)

    return interrupt
