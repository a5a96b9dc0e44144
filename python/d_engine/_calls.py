"""Blocking calls into the library; `d_engine.aio` has its own kind."""

import time
from collections import deque
from datetime import UTC, datetime, timedelta
from typing import Generic, NamedTuple, TypeAlias, TypeVar

from d_engine import _native
from d_engine.answers import FencingToken, KeyValue, RunRecord
from d_engine.types import Duration

T = TypeVar("T")

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)

Calls: TypeAlias = _native.Client
"""The blocking calls of a client."""


def calls_of(client: _native.Client) -> Calls:
    """The blocking calls of this client."""
    return client


class Reader(Generic[T]):
    """Reads a stream of answers, such as the updates of a watch."""

    def __init__(self, calls: Calls) -> None:
        self._calls = calls
        # Answers that came after their call was interrupted.
        self._late: deque[T] = deque()

    def next(self, request: _native.Request[T], timeout: Duration | None) -> T:
        """Returns a late answer if there is one, or else asks for the next one."""
        if self._late:
            return self._late.popleft()
        return self._calls.call(request, timeout, self._late.append)


def time_left(timeout: Duration | None, begun: float) -> float | None:
    """What is left of a timeout that began at a `time.monotonic()`."""
    if timeout is None:
        return None
    seconds = timeout.total_seconds() if isinstance(timeout, timedelta) else float(timeout)
    return max(begun + seconds - time.monotonic(), 0.0)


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
