"""Blocking calls into the library; `d_engine.aio` has its own kind."""

import sys
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, NamedTuple

from d_engine import _native
from d_engine.answers import FencingToken, Header, KeyValue, LeaseStatus, RunRecord
from d_engine.errors import Error, cancelled_too_late
from d_engine.types import Between, Data, Duration

if TYPE_CHECKING:
    from d_engine._gevent import CooperativeCalls


_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def uses_gevent() -> bool:
    """Whether gevent has patched the process, which it may do after a client was created."""
    monkey = sys.modules.get("gevent.monkey")
    # The function is missing while another thread imports the module.
    return monkey is not None and hasattr(monkey, "is_module_patched") and monkey.is_module_patched("socket")


class Calls:
    """The blocking calls of a client. Under gevent, they block only their greenlet."""

    def __init__(self, client: _native.Client) -> None:
        self._client = client
        self._cooperative: CooperativeCalls | None = None

    def call[T](
        self, request: _native.Request[T], timeout: Duration | None = None, late: Callable[[T], None] | None = None
    ) -> T:
        """Makes a call and waits for its answer. If it succeeds although it was interrupted, `late` gets the answer."""
        return self._waiter().call(request, timeout, late)

    def lock_id[T](self, request: _native.Request[T]) -> tuple[int, bytes] | None:
        """Identifies the lock or the election that a request acquires; `None` for any other request."""
        return self._client.lock_id(request)

    def close(self, timeout: Duration | None, inside: tuple[_native.Handle, ...]) -> bool:
        """Closes the client. `inside` has the blocks that the caller is in."""
        return self._waiter().close(timeout, inside)

    def _waiter(self) -> _native.Client | CooperativeCalls:
        if not uses_gevent():
            return self._client
        from d_engine import _gevent

        self._cooperative = self._cooperative or _gevent.CooperativeCalls(self._client)
        return self._cooperative


def outcome_of_cancelled[T](
    request: _native.Request[T], answer: T | BaseException, late: Callable[[T], None] | None
) -> BaseException:
    """Disposes of the answer of a cancelled call, and returns the error that says what became of the call."""
    if isinstance(answer, BaseException):
        return answer
    if late is not None:
        late(answer)
    if isinstance(answer, Opened):
        # Nobody will use the resource, and the answer may live as long as the exception.
        answer.handle.forget()
    return cancelled_too_late(request.writes(), answer)


class Reader[T]:
    """Reads a stream of answers, such as the updates of a watch."""

    def __init__(self, calls: Calls) -> None:
        self._calls = calls
        # Answers that came after their call was interrupted.
        self._late: deque[T] = deque()

    def next(self, request: _native.Request[T], timeout: Duration | None) -> T:
        """Returns a late answer if there is one, or else asks for the next one."""
        with suppress(IndexError):
            return self._late.popleft()
        return self._calls.call(request, timeout, self._late.append)


def time_left(timeout: Duration | None, begun: float) -> float | None:
    """What is left of a timeout that began at a `time.monotonic()`."""
    if timeout is None:
        return None
    seconds = timeout.total_seconds() if isinstance(timeout, timedelta) else float(timeout)
    return max(begun + seconds - time.monotonic(), 0.0)


def describe_keys(key: Data | None, prefix: Data | None, between: Between | None) -> str:
    """A choice of keys, for a `repr`."""
    chosen = {"key": key, "prefix": prefix, "between": between}
    return next((f"{name}={keys!r}" for name, keys in chosen.items() if keys is not None), "prefix=''")


def describe_failure(error: BaseException | str | None) -> bytes | None:
    """The text that a run records as its error."""
    text = f"{type(error).__name__}: {error}" if isinstance(error, BaseException) else error
    return None if text is None else text.encode(errors="backslashreplace")


def unix_ms(scheduled: datetime | float) -> int:
    """A scheduled time in whole milliseconds. The library rejects the 0 that stands for times before 1970."""
    if not isinstance(scheduled, datetime):
        scheduled = datetime.fromtimestamp(scheduled, UTC)
    if scheduled.utcoffset() is None:
        raise ValueError("the scheduled time has no time zone, so replicas could disagree on it: set its tzinfo")
    return max((scheduled - _EPOCH) // timedelta(milliseconds=1), 0)


def from_unix_ms(milliseconds: int) -> datetime:
    """The reverse of `unix_ms`, in UTC."""
    return _EPOCH + timedelta(milliseconds=milliseconds)


class Opened(NamedTuple):
    """A resource that the library has opened."""

    handle: _native.Handle
    revision: int
    token: FencingToken
    lease: int
    ttl: float
    kvs: list[KeyValue]
    key: bytes
    """Of the holder of a lock or a leadership."""
    record: RunRecord | None
    """Of a run of a job."""


class Page(NamedTuple):
    """A page of a range, or of the list of leases."""

    header: Header
    kvs: list[KeyValue]
    leases: list[LeaseStatus]
    cursor: str | None


class Verdict(NamedTuple):
    """What the library has decided at the end of a block."""

    error: Error | None
    """What the block raises, instead of returning or raising its own exception."""
    campaign_again: bool
    """For a term of `lead`: the work has not finished."""
    work_failed: bool
    """For a term of `lead`: the work has failed without having been told to stop."""
