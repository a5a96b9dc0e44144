# Made by python/generate from ../aio: change it there.
"""Elections."""

from collections.abc import Callable
from contextlib import suppress
from types import TracebackType
from typing import Self

from d_engine import _native, op
from d_engine._calls import Opened
from d_engine._log import logger
from d_engine._calls import Calls, Reader
from d_engine._work import check_work, run_work
from d_engine.blocking.held import LockGuard
from d_engine.answers import ElectionLeader
from d_engine.errors import Closed, DeadlineExceeded, Error
from d_engine.types import Data, Duration


class Election:
    """An election, in which at most one candidate leads at a time."""

    def __init__(self, calls: Calls, name: Data) -> None:
        self._calls = calls
        self._name = name

    def __repr__(self) -> str:
        return f"<Election {self._name!r}>"

    def lead[T](
        self, value: Data, work: Callable[[Leadership], T], *, ttl: Duration | None = None
    ) -> T | None:
        """Calls `work` with the leadership whenever this process leads. `value` and `ttl` are those of `campaign`.

        - It waits through an outage of any length, also at the start.
        - If the work returns while it still leads, it resigns and returns the result.
        - If the leadership is lost, it tells the work to stop, waits for it, and campaigns again. asyncio work is
          cancelled. Other work must look at `Leadership.sleep` or `is_held`.
        - If the work raises an `Exception`, it logs that, resigns, and campaigns again after a pause that grows from
          1 to 30 s. Work that was told to stop may raise any `Exception`.
        - If the client closes, it tells the work to stop, waits for it, resigns, and returns `None`. Work that was told
          to stop has not finished, whatever it returns.
        - A cancellation, `KeyboardInterrupt` or `SystemExit` is raised once the work has ended and it has resigned.

        It raises only errors that cannot pass, such as `InvalidArgument` or `WrongCluster`. A denied permission, a
        wrong password and an exceeded quota are logged and retried.
        """
        check_work(work)
        with suppress(Closed):
            candidate = (self._calls.call(_native.candidate(self._name, value, ttl))).handle
            try:
                return self._lead(candidate, _native.campaign(self._name, value, ttl), work)
            finally:
                candidate.forget()
        return None

    def _lead[T](
        self,
        candidate: _native.Handle,
        campaign: _native.Request[Opened],
        work: Callable[[Leadership], T],
    ) -> T:
        while True:
            term = self._calls.call(_native.next_term(candidate))
            leadership = Leadership(self._calls, campaign, term)
            leadership._candidate = candidate  # pyright: ignore[reportPrivateUsage]
            try:
                result = run_work(work, leadership)
            except Exception:
                if leadership._verdict.work_failed:  # pyright: ignore[reportPrivateUsage]
                    logger.exception("the leader's work in the election %r has failed, and is retried", self._name)
            else:
                if not leadership._verdict.campaign_again:  # pyright: ignore[reportPrivateUsage]
                    return result
            finally:
                # An interrupt may have come before the block began.
                term.handle.end_block("none")

    def campaign(
        self, value: Data, *, ttl: Duration | None = None, timeout: Duration | None = None
    ) -> Leadership:
        """Waits to be elected, and leads until the `with` block ends. Without a `timeout`, it may wait forever.

        Other clients can see `value`. If this process dies, the next candidate is elected after `ttl` (default: 10 s).
        """
        return Leadership.open(self._calls, _native.campaign(self._name, value, ttl), timeout)

    def leader(self, *, timeout: Duration | None = None) -> ElectionLeader | None:
        """The current leader, or `None` if there is no leader."""
        return self._calls.call(_native.ask_leader(self._name), timeout)

    def observe(self, *, timeout: Duration | None = None) -> Observer:
        """Observes the election: returns the current leader first, and then each new one."""
        return Observer(self._calls, self._calls.call(_native.observe(self._name), timeout), self._name)


class Leadership(LockGuard):
    """The leadership of an election, held by this process."""

    _USE_ONCE = "call `campaign` for each block, or use `lead`, whose work needs no block of its own"

    @property
    def still_leads(self) -> op.Condition:
        """The condition that this process still leads; the same as `still_held`."""
        return self.still_held

    def sleep(self, duration: Duration) -> bool:
        """Sleeps between rounds of work, and returns whether this process still leads.

        It returns `False` at once when the leadership is lost or released, or the client closes.
        """
        with suppress(DeadlineExceeded):
            self.lost(timeout=duration)
        return self.is_held

    def proclaim(self, value: Data, *, timeout: Duration | None = None) -> None:
        """Publishes a new value to the observers."""
        self._calls.call(_native.proclaim(self._opened.handle, value), timeout)


class Observer:
    """Yields the successive leaders of an election."""

    def __init__(self, calls: Calls, opened: Opened, name: Data) -> None:
        self._name = name
        self._leaders: Reader[ElectionLeader | None] = Reader(calls)
        self._handle = opened.handle
        self._closed = False

    def __repr__(self) -> str:
        return f"<Observer {self._name!r} {'closed' if self._closed else 'open'}>"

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
