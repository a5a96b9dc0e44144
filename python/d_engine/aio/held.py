"""Leases that are kept alive, and locks: held until they are released or lost."""

import inspect
from contextlib import suppress
from types import TracebackType
from typing import TYPE_CHECKING, Literal, NoReturn, Self

from d_engine import _native, op
from d_engine._calls import Opened, Verdict, describe_failure
from d_engine._entered import OpenBlock, callers, work_end
from d_engine.aio._blocks import AsyncUsage, LossCanceller, check_deadlock
from d_engine.aio._calls import AsyncCalls
from d_engine.answers import FencingToken
from d_engine.errors import Cancelled, Closed, Error
from d_engine.types import Duration, LossReason


class Held(AsyncUsage):
    """One acquisition of a lock, a permit, a leadership or a lease that is kept alive.

    One `with` block may use it, and releases it on exit, in whichever thread or task that happens. Entering it a second
    time raises `RuntimeError`. Outside a block, the resource is renewed until `release` is called, the client is closed
    or the process ends, even if no variable refers to it.

    If the resource was lost before or during the block, so that another client may have held it, the block raises
    `LeaseNotFound`, with its own exception as the cause. If it cannot be released because no node responds, the block
    still succeeds, and the lease expires after its TTL. Closing the client reports a loss, to tell the block to stop. A
    block that is not cancelled and returns normally, while the resource is in fact still held, succeeds.

    In asyncio, a loss also cancels the block, unless `cancel_on_loss` is false. As with `asyncio.timeout`, the task
    that has entered the block gets a `CancelledError`, and the code after the block is not cancelled. The block raises
    `LeaseNotFound` even if it suppresses that error.

    A forked child cannot use its parent's resource, and never releases it: it gets `UsedAfterFork`.
    """

    _USE_ONCE = "call `lock` or `semaphore` for each block, or decorate the function with `@client.locked`"

    def __init__(
        self, calls: AsyncCalls, request: _native.Request[Opened], opened: Opened, cancel_on_loss: bool
    ) -> None:
        self._calls = calls
        self._request = request
        self._opened = opened
        self._canceller = LossCanceller(calls, opened.handle, cancel_on_loss)  # Only in asyncio.
        # Its one item goes to the first user. Unlike a mutex, a list cannot be found locked after a fork or a signal.
        self._unused = [True]
        self._block: OpenBlock | None = None
        # For a term of `lead`: its candidate, and what the end of the block has decided.
        self._candidate: _native.Handle | None = None
        self._verdict = Verdict(None, campaign_again=True, work_failed=False)
        opened.handle.adopt()

    @classmethod
    async def open(
        cls, calls: AsyncCalls, request: _native.Request[Opened], timeout: Duration | None, cancel_on_loss: bool
    ) -> Self:
        """Makes the request that opens it."""
        if timeout is None and request.waits() and (lock_id := calls.lock_id(request)):
            check_deadlock(lock_id)
        return cls(calls, request, await calls.call(request, timeout), cancel_on_loss)

    def _take(self) -> bool:
        """Returns true for the first caller only."""
        with suppress(IndexError):
            return self._unused.pop()
        return False

    def _abandon(self) -> None:
        if self._take():
            self._opened.handle.end_block("none")

    # Hidden from type checkers, so that they still report the mistake.
    if not TYPE_CHECKING:

        def __call__(self, function: object) -> NoReturn:
            """Raises `TypeError`: one acquisition cannot protect each call of a function."""
            self._abandon()
            raise TypeError(f"a {type(self).__name__} is one acquisition, and no decorator: {self._USE_ONCE}")

    def __index__(self) -> int:
        """The lease ID, so that this object can be passed wherever a lease ID is expected."""
        return self._opened.lease

    @property
    def is_held(self) -> bool:
        """Whether the resource is still held, as far as this process knows. It sends no request."""
        return self.state == "held"

    @property
    def state(self) -> Literal["held", "released", "lost"]:
        """Whether the resource is held, was released or was lost. It sends no request."""
        name = self._opened.handle.hold_state()
        self._canceller.note_state(name)  # Only in asyncio.
        return name if name in ("held", "released") else "lost"

    @property
    def loss_reason(self) -> LossReason | None:
        """Why the resource was lost, or `None` if it is held or was released."""
        name = self._opened.handle.hold_state()
        self._canceller.note_state(name)  # Only in asyncio.
        return None if name in ("held", "released") else name

    async def lost(self, *, timeout: Duration | None = None) -> None:
        """Waits until the resource is no longer held, for any reason."""
        # A closed client holds nothing.
        with suppress(Closed):
            await self._calls.call(_native.lost(self._opened.handle), timeout)

    async def release(self, *, timeout: Duration | None = None) -> None:
        """Releases the resource, and waits until other clients can acquire it.

        It raises `LeaseNotFound` if the resource was lost. Even after another error, the resource is no longer held.
        Call this method again to retry the release.
        """
        await self._release(timeout)

    async def _release(self, timeout: Duration | None, request: _native.Request[None] | None = None) -> None:
        handle = self._opened.handle
        state = handle.hold_state()
        # After a close, the end of the work still releases. It records no result of a run, though.
        needs_client = state != "released" and (state != "client_closed" or request is not None)
        self._canceller.disarm()  # Only in asyncio.
        try:
            await self._calls.call(request or _native.release(handle), timeout)
        except Error as error:
            if handle.is_lost() and (loss := handle.hold_error()):
                raise loss from None
            if needs_client or not isinstance(error, Closed):
                raise
        finally:
            # The library may have rejected the call.
            handle.end_block("none")

    async def __aenter__(self) -> Self:
        handle = self._opened.handle
        handle.check_process()
        if not self._take() or self.state == "released":
            raise RuntimeError(f"a {type(self).__name__} is one acquisition, and was already used: {self._USE_ONCE}")
        if loss := handle.begin_work():
            self._verdict = handle.end_block("cancelled", None, self._candidate)
            raise loss
        try:
            self._block = OpenBlock(handle, self._calls.lock_id(self._request), callers(inspect.currentframe()))
            self._canceller.start()  # Only in asyncio.
        except BaseException:
            handle.end_block("cancelled", None, self._candidate)
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        handle = self._opened.handle
        end: Literal["returned", "stopped", "failed", "cancelled"] = work_end(error)
        stopped_by: Error | None = None
        stopped_by = self._canceller.end(error)  # Only in asyncio.
        end = "stopped" if end == "returned" and self._canceller.has_stopped_work else end  # Only in asyncio.
        # `lead` logs a failure itself, with its traceback.
        failure = describe_failure(error) if end == "failed" and self._candidate is None else None
        try:
            self._verdict = await self._calls.call(_native.end_block(handle, end, failure, self._candidate))
        except BaseException as interrupt:
            self._verdict = handle.end_block(end, failure, self._candidate)
            if not isinstance(interrupt, Error):
                raise interrupt from Cancelled("the end of the block continues in the background", outcome="unknown")
        finally:
            if self._block is not None:
                self._block.end()
        # An interrupt or a cancellation by the application takes precedence.
        is_replaceable = work_end(error) == "returned" or isinstance(error, Exception) or stopped_by is not None
        if is_replaceable and (loss := self._verdict.error or stopped_by):
            raise loss from error


class KeptLease(Held):
    """A lease that is kept alive."""

    _USE_ONCE = "call `keep_lease` for each block"

    def __repr__(self) -> str:
        return f"<KeptLease {self.id} {self.loss_reason or self.state}>"

    @property
    def ttl(self) -> float:
        """The TTL in seconds: how long the lease lasts if this process dies."""
        return self._opened.ttl

    @property
    def id(self) -> int:
        """The lease ID. Pass it as the `lease` option to attach a key to the lease."""
        return self._opened.lease


class LockGuard(Held):
    """A lock, or a permit of a semaphore, that is held."""

    def __repr__(self) -> str:
        name = self._request.name().decode(errors="backslashreplace")
        return f"<{type(self).__name__} {name!r} token={self.token} {self.loss_reason or self.state}>"

    @property
    def token(self) -> FencingToken:
        """The fencing token, greater than that of every earlier holder."""
        return self._opened.token

    @property
    def lease(self) -> int:
        """The lease behind the lock. Keys attached to it are deleted when the lock ends."""
        return self._opened.lease

    @property
    def still_held(self) -> op.Condition:
        """The condition that the lock is still held, for a transaction of a client with the same namespace.

        The store then rejects the writes of a former holder.
        """
        opened = self._opened
        return op.create_revision(opened.key, "==", opened.token.revision)
