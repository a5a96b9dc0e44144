# Made by python/generate from ../aio: change it there.
"""Elections."""

from types import TracebackType
from typing import Self

from d_engine import _native, op
from d_engine._calls import Opened
from d_engine._calls import Calls, Reader
from d_engine.blocking.held import LockGuard
from d_engine.answers import ElectionLeader
from d_engine.errors import Error
from d_engine.types import Data, Duration


class Election:
    """An election, in which at most one candidate leads at a time."""

    def __init__(self, calls: Calls, name: Data) -> None:
        self._calls = calls
        self._name = name

    def campaign(
        self, value: Data, *, ttl: Duration | None = None, timeout: Duration | None = None
    ) -> "Leadership":
        """Waits to be elected, and leads until the `with` block ends. Without a `timeout`, it may wait forever.

        Other clients can see `value`. If this process dies, the next candidate is elected after `ttl` (default: 10 s).
        """
        return Leadership.open(self._calls, _native.campaign(self._name, value, ttl), timeout)

    def leader(self, *, timeout: Duration | None = None) -> ElectionLeader | None:
        """The current leader, or `None` if there is no leader."""
        return self._calls.call(_native.ask_leader(self._name), timeout)

    def observe(self, *, timeout: Duration | None = None) -> "Observer":
        """Observes the election: returns the current leader first, and then each new one."""
        return Observer(self._calls, self._calls.call(_native.observe(self._name), timeout))


class Leadership(LockGuard):
    """The leadership of an election, held by this process."""

    @property
    def still_leads(self) -> op.Condition:
        """The condition that this process still leads; the same as `still_held`."""
        return self.still_held

    def proclaim(self, value: Data, *, timeout: Duration | None = None) -> None:
        """Publishes a new value to the observers."""
        self._calls.call(_native.proclaim(self._opened.handle, value), timeout)


class Observer:
    """Yields the successive leaders of an election."""

    def __init__(self, calls: Calls, opened: Opened) -> None:
        self._leaders: Reader[ElectionLeader | None] = Reader(calls)
        self._handle = opened.handle
        self._closed = False

    def next(self, *, timeout: Duration | None = None) -> ElectionLeader | None:
        """Waits for the next leader, or `None` if there is none. An interrupted wait loses no update."""
        return self._leaders.next(_native.next_leader(self._handle), timeout)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> ElectionLeader | None:
        try:
            return self.next()
        except Error:
            if self._closed:
                raise StopIteration from None
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._closed = True
        self._handle.forget()
