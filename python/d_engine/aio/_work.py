"""Runs the application's functions for `lead` and `update`."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from d_engine._log import logger
from d_engine.answers import KeyValue
from d_engine.errors import cancelled_too_late
from d_engine.types import Change

if TYPE_CHECKING:
    from d_engine.aio.election import Leadership


_STRAY_CANCELLATION = "the work was cancelled, but not by its caller"


async def decide(function: Callable[[KeyValue | None], Change | Awaitable[Change]], current: KeyValue | None) -> Change:
    """Runs the function of an update. A cancellation gets the update's outcome as its cause, as in any request."""
    change = function(current)
    try:
        return await change if isinstance(change, Awaitable) else change
    except asyncio.CancelledError as cancelled:
        raise cancelled from cancelled_too_late(False, None)


def check_work(work: object) -> None:
    """Rejects work that could never succeed."""
    if not callable(work):
        raise TypeError(f"`lead` takes an async function, which it calls in each term, not {work!r}")


async def run_work[T](work: Callable[[Leadership], Awaitable[T]], leadership: Leadership) -> T:
    """Runs the work as a block of the leadership, and cancels it at a loss.

    The work runs in the caller's task, because anyio's cancel scopes and their shields belong to a task.
    It raises `CancelledError` if and only if the caller was cancelled, whatever the work has made of that.
    """
    caller = asyncio.current_task()
    if caller is None:
        raise RuntimeError("`lead` must be used inside a task")
    earlier = caller.cancelling()

    def is_cancelled() -> bool:
        return caller.cancelling() > earlier

    async def block() -> T:
        async with leadership:
            try:
                return await work(leadership)
            except asyncio.CancelledError as cancelled:
                if is_cancelled() or not leadership.is_held:
                    raise
                raise RuntimeError(_STRAY_CANCELLATION) from cancelled

    try:
        result = await block()
    except asyncio.CancelledError as cancelled:
        if is_cancelled():
            raise
        raise RuntimeError(_STRAY_CANCELLATION) from cancelled
    except Exception as error:
        if is_cancelled():
            # Neither asyncio nor anyio reports the cause of a cancellation.
            logger.warning("the leader's work has failed, and is not retried: its task is cancelled", exc_info=True)
            raise asyncio.CancelledError from error
        raise
    if is_cancelled():
        raise asyncio.CancelledError
    return result
