"""Leases that are kept alive, and locks: held until they are released or lost."""

import os
from contextlib import suppress
from types import TracebackType
from typing import Literal, Self

from d_engine import _native, op
from d_engine._calls import Opened
from d_engine._entered import Entered, enclosing_blocks
from d_engine._log import logger
from d_engine.aio._blocks import AsyncBlocks, AsyncUsage
from d_engine.aio._calls import AsyncCalls
from d_engine.answers import FencingToken
from d_engine.errors import Closed, Error
from d_engine.types import Duration, LossReason

_holders: dict[tuple[int, bytes], "Held"] = {}
"""The latest holder of each lock and election, by `lock_id`, to detect deadlocks."""


def _forget_parent() -> None:
    # Without the GIL, each dict has a mutex, which another thread may have held at the fork.
    global _holders
    _holders = {}


# Windows cannot fork.
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_parent)


def forget_lost() -> None:
    """Drops the references to what is no longer held."""
    for lock_id, holder in _holders.copy().items():
        if not holder.is_held:
            _unlist(lock_id, holder)


def _unlist(lock_id: tuple[int, bytes] | None, holder: "Held") -> None:
    if lock_id is not None and _holders.get(lock_id) is holder:
        _holders.pop(lock_id, None)


class Held(AsyncUsage):
    """A resource that is held until it is released: a lease that is kept alive, a lock or a leadership.

    A `with` block releases the resource on exit. Outside a block, the resource is renewed until `release` is called,
    the client is closed or the process ends, even if no variable refers to it.

    The resource can be reused in several `with` blocks. A block that begins after a release reacquires it with a new
    lease and the original timeout. A nested block in the same thread or task is part of the outer block. Other threads
    or tasks enter one at a time, except that each gets its own permit of a semaphore. Inside a block, the properties
    and methods of a shared semaphore refer to the permit of that block.

    If the resource was lost before or during a block, so that another client may have held it, the block raises
    `LeaseNotFound`. If it cannot be released because no node responds, the block still succeeds, and the lease expires
    after its TTL. Closing the client reports a loss, to tell the block to stop. A block that then returns normally,
    while the resource is in fact still held, succeeds.

    A forked child cannot use its parent's resource, and never releases it: it gets `UsedAfterFork`.
    """

    def __init__(
        self, calls: AsyncCalls, request: "_native.Request[Opened]", timeout: Duration | None, opened: Opened
    ) -> None:
        self._calls = calls
        self._request = request
        self._timeout = timeout
        self._blocks = AsyncBlocks()
        # The guard of each open block: this one, or that of a further permit.
        self._entered: Entered[Self] = Entered()
        self._hold(opened)

    @classmethod
    async def open(cls, calls: AsyncCalls, request: "_native.Request[Opened]", timeout: Duration | None) -> Self:
        """Makes the request that opens it."""
        cls._check_deadlock(calls, request, timeout)
        return cls(calls, request, timeout, await calls.call(request, timeout))

    async def _another(self) -> Self:
        return await self.open(self._calls, self._request, self._timeout)

    @staticmethod
    def _check_deadlock(calls: AsyncCalls, request: "_native.Request[Opened]", timeout: Duration | None) -> None:
        """Reports a request that would wait without end for a lock that the same thread or task holds."""
        lock_id = calls.lock_id(request)
        if lock_id is None or timeout is not None or not request.waits():
            return
        holder = _holders.get(lock_id)
        if holder is None or holder._must_reacquire or not holder.is_held:
            return
        name = lock_id[1].decode(errors="backslashreplace")
        cause = f"this thread or task already holds {name!r}, and locks are not reentrant"
        remedy = "pass the guard to the inner code, which may use it in a nested block"
        is_inside = holder._blocks.is_inside()
        if is_inside and not AsyncBlocks.CAN_BE_CANCELLED:
            raise RuntimeError(f"deadlock: {cause}; {remedy}")
        # Outside a block, the guard may have been handed to another thread or task that will release it.
        if is_inside or (holder._blocks.depth == 0 and holder._acquirer is AsyncBlocks.current()):
            logger.warning("possible deadlock: %s; %s", cause, remedy)

    def _hold(self, opened: Opened) -> None:
        """Holds what was opened."""
        self._own = opened
        # Set once the application has asked for a release or was told of a loss. Only the handle knows what is held.
        self._must_reacquire = False
        self._acquirer = AsyncBlocks.current()
        self._lock_id = self._calls.lock_id(self._request)
        # Cleaning up only at sizes of 1, 2, 4, 8 and so on keeps the lost ones few, and looking for them cheap.
        if len(_holders).bit_count() == 1:
            forget_lost()
        if self._lock_id is not None:
            _holders[self._lock_id] = self
        opened.handle.adopt()

    def _begin_work(self) -> None:
        """Makes closing the client wait for the block. It raises an error if the block must not run."""
        handle = self._own.handle
        if loss := handle.begin_work():
            # An outer block is still running.
            if self._blocks.depth <= 1:
                self._must_reacquire = True
                self._end_work(handle)
            raise loss
        # A block that has ended in another thread or task could not remove itself.
        outer = [other for other in enclosing_blocks.get() if other is not handle and other.hold_state() != "released"]
        enclosing_blocks.set((*outer, handle))

    def _end_work(self, handle: _native.Handle) -> None:
        handle.end_work()
        _unlist(self._lock_id, self)
        enclosing_blocks.set(tuple(other for other in enclosing_blocks.get() if other is not handle))

    def _abandon(self) -> None:
        if self._blocks.depth == 0:
            self._must_reacquire = True
            self._end_work(self._own.handle)

    def _guard(self) -> Self:
        """The guard of the block that the caller is in, or else this one."""
        return self._entered.innermost(AsyncBlocks.current()) or self

    @property
    def _opened(self) -> Opened:
        return self._guard()._own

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
        return name if name in ("held", "released") else "lost"

    @property
    def loss_reason(self) -> LossReason | None:
        """Why the resource was lost, or `None` if it is held or was released."""
        name = self._opened.handle.hold_state()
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
        await self._guard()._release(timeout)

    async def _release(self, timeout: Duration | None, request: "_native.Request[None] | None" = None) -> None:
        handle = self._own.handle
        state = handle.hold_state()
        # After a close, the end of the work still releases. It records no result of a run, though.
        needs_client = state != "released" and (state != "client_closed" or request is not None)
        self._must_reacquire = True
        try:
            await self._calls.call(request or _native.release(handle), timeout)
        except Error as error:
            # Unlike `hold_error`, this ignores the loss by which a closing client tells a block to stop.
            if handle.block_error() and (loss := handle.hold_error()):
                raise loss from None
            if needs_client or not isinstance(error, Closed):
                raise
        finally:
            # The library may have refused the call.
            self._end_work(handle)

    async def __aenter__(self) -> Self:
        # In a forked child this fails. The child would wait forever for the blocks of its parent.
        _native.lost(self._own.handle)
        guard, left = await self._take_turn()
        try:
            await guard._begin(left)
        except BaseException:
            guard._blocks.leave()
            raise
        self._entered.add(AsyncBlocks.current(), guard)
        return guard

    async def _take_turn(self) -> tuple[Self, Duration | None]:
        """Enters the blocks of this guard, or of one with a further permit. Returns it, and the time that is left."""
        guard = self._entered.innermost(AsyncBlocks.current())
        if guard is None and self._request.is_semaphore() and not self._blocks.is_inside():
            if self._blocks.try_enter():
                return self, self._timeout
            guard = await self._another()
        elif self._must_reacquire:
            self._check_deadlock(self._calls, self._request, self._timeout)
        guard = guard or self
        return guard, await guard._blocks.enter(self._timeout)

    async def _begin(self, timeout: Duration | None) -> None:
        """Makes sure that it is held at the beginning of a block."""
        # A loss is reported once, and the next block reacquires. In a nested block, that would hide it from the outer.
        if self._must_reacquire and not (self._blocks.depth > 1 and self._own.handle.hold_error()):
            self._hold(await self._calls.call(self._request, timeout))
        self._begin_work()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        guard = self._entered.pop(AsyncBlocks.current()) or self
        try:
            if guard._blocks.depth == 1:
                with suppress(Error):
                    await guard._release(None)
            # If the block failed, its own error says more.
            if error is None and (loss := guard._own.handle.block_error()):
                raise loss
        finally:
            guard._blocks.leave()


class KeptLease(Held):
    """A lease that is kept alive."""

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
