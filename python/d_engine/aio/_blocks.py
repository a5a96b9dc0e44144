"""The `async with` blocks of something that is held."""

import asyncio
import inspect
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager
from functools import wraps
from itertools import takewhile
from typing import TYPE_CHECKING, Any

from d_engine import _native
from d_engine._entered import callers, is_held_by
from d_engine._log import logger
from d_engine.aio._calls import AsyncCalls, closed_inside
from d_engine.errors import Error

_POLL_SECONDS = 0.05


def check_deadlock(lock_id: tuple[int, bytes]) -> None:
    """Warns of a wait for a lock that one of the callers holds. It is no error: `asyncio.timeout` may end the wait."""
    stack = callers(inspect.currentframe())
    # Below the task's coroutines is the event loop, or the task that has started this one eagerly.
    awaiting = takewhile(
        lambda frame: frame.f_code.co_flags & (inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR), stack
    )
    if is_held_by(awaiting, lock_id):
        logger.warning(
            "deadlock, unless the wait is cancelled: this code runs inside a block that holds %r, and locks are not "
            "reentrant: pass the guard to it instead",
            lock_id[1].decode(errors="backslashreplace"),
        )


class AsyncDecorator:
    """Makes each call of an async function run in an `async with` block of what `acquire` returns."""

    def __init__(self, acquire: Callable[[], AbstractAsyncContextManager[Any, None]]) -> None:
        self._acquire = acquire

    def __call__[**P, T](self, function: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, Coroutine[Any, Any, T]]:
        if not inspect.iscoroutinefunction(function):
            raise TypeError("the asyncio client decorates only async functions: use d_engine.Client for others")

        @wraps(function)
        async def holding(*args: P.args, **kwargs: P.kwargs) -> T:
            async with self._acquire():
                result: T = await function(*args, **kwargs)
                return result

        return holding


class AsyncUsage(ABC):
    """Rejects wrong uses of the asyncio client's locks, leaderships and kept leases."""

    @abstractmethod
    def _abandon(self) -> None:
        """Releases it in the background, unless a block uses it."""

    # Hidden from type checkers, so that they still report the mistakes.
    if not TYPE_CHECKING:

        def __enter__(self) -> None:
            self._abandon()
            raise TypeError("the asyncio client needs `async with`, not `with`")

        def __exit__(self, *_: object) -> None:
            pass


class LossCanceller:
    """Cancels the task of a block once the resource is lost or its client closes, as `asyncio.timeout` does."""

    def __init__(self, calls: AsyncCalls, handle: _native.Handle, is_enabled: bool) -> None:
        self._calls = calls
        self._handle = handle
        self._is_armed = is_enabled
        self._task: asyncio.Task[Any] | None = None
        self._earlier_cancellations = 0
        # Set once this has cancelled the task.
        self._loss: Error | None = None
        # Whether the work was cancelled, or has seen the loss just before that.
        self.has_stopped_work = False

    def start(self) -> None:
        """Begins the block, in the caller's task."""
        if self._is_armed and (task := asyncio.current_task()):
            self._task, self._earlier_cancellations = task, task.cancelling()
            self._calls.notify(_native.lost(self._handle), self._check)

    def disarm(self) -> None:
        """Leaves the task alone from now on."""
        self._is_armed = False

    def note_state(self, state: str) -> None:
        """Records a state that the application has read. A loop on `is_held` may end before it is cancelled."""
        if self._is_armed and state not in ("held", "released"):
            self.has_stopped_work = True

    def end(self, error: BaseException | None) -> Error | None:
        """Ends the block, which has raised `error`. Returns the loss if that alone has cancelled the block."""
        self.disarm()
        task, self._task = self._task, None
        if task is None or self._loss is None or task is not asyncio.current_task():
            return None
        is_only_cause = task.uncancel() <= self._earlier_cancellations
        return self._loss if is_only_cause and isinstance(error, asyncio.CancelledError) else None

    def _check(self) -> None:
        state, task = self._handle.hold_state(), self._task
        if not self._is_armed or task is None or task.done() or state == "released":
            return
        # The wait may have failed without a loss. And a closing client reports one while the resource is still held.
        if state == "held" or (self._is_stopping(task) and not self._handle.is_lost()):
            task.get_loop().call_later(_POLL_SECONDS, self._check)
        elif loss := self._handle.hold_error():
            self._loss, self.has_stopped_work = loss, True
            task.cancel()

    def _is_stopping(self, task: asyncio.Task[Any]) -> bool:
        """Whether the task needs no signal to stop: it has closed the client itself, or is already cleaning up."""
        return self._handle in closed_inside.get(task, ()) or task.cancelling() > self._earlier_cancellations
