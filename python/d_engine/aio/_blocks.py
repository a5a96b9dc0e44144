"""The `async with` blocks of something that is held."""

import asyncio
import inspect
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import wraps
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar

from d_engine import _native
from d_engine._calls import Opened
from d_engine.aio._calls import AsyncCalls, wait_for_turn
from d_engine.errors import Error
from d_engine.types import Duration

P = ParamSpec("P")
T = TypeVar("T")


class AsyncDecorator:
    """Makes each call of an async function run in an `async with` block of what `acquire` returns."""

    def __init__(self, acquire: Callable[[], AbstractAsyncContextManager[Any, None]]) -> None:
        self._acquire = acquire

    def __call__(self, function: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, Coroutine[Any, Any, T]]:
        if not inspect.iscoroutinefunction(function):
            raise TypeError("the asyncio client decorates only async functions: use d_engine.Client for others")

        @wraps(function)
        async def holding(*args: P.args, **kwargs: P.kwargs) -> T:
            async with self._acquire():
                result: T = await function(*args, **kwargs)
                return result

        return holding


class AsyncUsage(ABC):
    """What the asyncio client's locks, leaderships and kept leases support besides `async with`."""

    _calls: AsyncCalls

    @property
    @abstractmethod
    def _opened(self) -> Opened:
        """What the caller's block holds."""

    @abstractmethod
    def _abandon(self) -> None:
        """Releases it in the background, unless a block uses it."""

    def cancel_on_loss(self) -> AbstractAsyncContextManager[None]:
        """Cancels an `async with` block once the resource is lost or its client closes, and raises `LeaseNotFound`.

        As with `asyncio.timeout`, the block gets a `CancelledError`, and the code after the block is not cancelled.
        Use it inside the resource's own block: `async with client.lock("job") as guard, guard.cancel_on_loss():`.
        """
        return self._cancel_on_loss(is_stopping=lambda: False)

    @asynccontextmanager
    async def _cancel_on_loss(self, is_stopping: Callable[[], bool]) -> AsyncGenerator[None]:
        """The same, but leaves a block alone that `is_stopping`: a second cancellation would interrupt its cleanup."""
        handle, task = self._opened.handle, asyncio.current_task()
        if task is None:
            raise RuntimeError("`cancel_on_loss` must be used inside a task")
        if loss := handle.cancellation_error():
            raise loss

        async def cancel() -> bool:
            while handle.hold_state() == "held":
                with suppress(Error):
                    await self._calls.call(_native.lost(handle))
                    break
                # The application's requests have filled the queue.
                await asyncio.sleep(0.01)
            return handle.hold_error() is not None and not is_stopping() and task.cancel()

        earlier, watcher = task.cancelling(), asyncio.create_task(cancel())
        cancelled = None
        try:
            yield
        except asyncio.CancelledError as error:
            cancelled = error
        finally:
            watcher.cancel()
            has_cancelled = watcher.done() and not watcher.cancelled() and watcher.result()
            is_only_cause = has_cancelled and task.uncancel() <= earlier
        # A block that has caught the cancellation has finished, and fails only if it really lost the resource.
        if is_only_cause and (loss := handle.cancellation_error() if cancelled else handle.block_error()):
            raise loss from cancelled
        if cancelled is not None:
            raise cancelled

    # Hidden from type checkers, so that they still report the mistake.
    if not TYPE_CHECKING:

        def __enter__(self) -> None:
            self._abandon()
            raise TypeError("the asyncio client needs `async with`, not `with`")

        def __exit__(self, *_: object) -> None:
            pass


class AsyncBlocks:
    """Lets one task at a time into the blocks of something that is held. A task may be in several, nested."""

    CAN_BE_CANCELLED: bool = True
    """A wait without a timeout of its own may still end, for example by `asyncio.timeout`."""

    depth: int
    """The number of blocks that the task is in."""

    def __init__(self) -> None:
        self.depth = 0
        self._is_taken = False
        # `None` also while the next task has its turn and has not noticed yet.
        self._inside: asyncio.Task[Any] | None = None
        self._waiting: deque[asyncio.Future[None]] = deque()

    @staticmethod
    def current() -> object:
        """The task that runs, or `None` outside an event loop."""
        try:
            return asyncio.current_task()
        except RuntimeError:
            return None

    def is_inside(self) -> bool:
        """Whether the task that runs is in a block."""
        return self._inside is not None and self._inside is asyncio.current_task()

    def try_enter(self) -> bool:
        """Enters a block if no task is in one."""
        if self._is_taken:
            return False
        self._is_taken, self._inside, self.depth = True, asyncio.current_task(), 1
        return True

    async def enter(self, timeout: Duration | None) -> Duration | None:
        """Enters a block once no other task is in one. Returns the time that is left."""
        task = asyncio.current_task()
        if self._is_taken and self._inside is not task:
            timeout = await self._wait(timeout)
        self._is_taken = True
        self._inside = task
        self.depth += 1
        return timeout

    async def _wait(self, timeout: Duration | None) -> Duration | None:
        loop = asyncio.get_running_loop()
        if self._inside is not None and self._inside.get_loop() is not loop:
            raise RuntimeError("a task of another event loop holds this lock or lease: open one for each loop")
        turn: asyncio.Future[None] = loop.create_future()
        self._waiting.append(turn)
        try:
            return await wait_for_turn(turn, timeout)
        except BaseException:
            if turn.done():
                self._pass_on()
            else:
                self._waiting.remove(turn)
            raise

    def leave(self) -> None:
        """Leaves a block, maybe in another task."""
        self.depth -= 1
        if self.depth == 0:
            self._pass_on()

    def _pass_on(self) -> None:
        self._inside = None
        if self._waiting:
            self._waiting.popleft().set_result(None)
        else:
            self._is_taken = False
