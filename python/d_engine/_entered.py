"""The open `with` blocks of locks, leaderships, kept leases and runs.

A block belongs to its `with` statement, not to a thread or a task. A framework may begin it in one pool thread, serve
other requests with that thread, and end it in another one. Only the call stack shows that a caller is inside a block.
"""

import inspect
import signal
import traceback
from collections.abc import Iterable, Iterator
from contextvars import ContextVar
from itertools import pairwise
from types import FrameType
from typing import Literal

from d_engine import _native


class OpenBlock:
    """Records a block in the caller's context, from now until `end`."""

    def __init__(self, handle: _native.Handle, lock_id: tuple[int, bytes] | None, callers: Iterable[FrameType]) -> None:
        self.handle = handle
        self.lock_id = lock_id
        # The frame of the `with` statement, while the block is open.
        self.frame = next((frame for frame in callers if frame.f_code.co_qualname != "Opening.__aenter__"), None)
        _blocks.set((*_open(), self))

    def end(self) -> None:
        """Ends the block, also in the contexts of other threads and tasks."""
        self.frame = None
        _blocks.set(_open())


_blocks: ContextVar[tuple[OpenBlock, ...]] = ContextVar("blocks", default=())


def _open() -> tuple[OpenBlock, ...]:
    return tuple(block for block in _blocks.get() if block.frame is not None)


def enclosing_blocks() -> tuple[_native.Handle, ...]:
    """The blocks that the caller is in, or that have started its task. They may wait for it, so `close` must not."""
    return tuple(block.handle for block in _open())


def is_held_by(callers: Iterable[FrameType], lock_id: tuple[int, bytes]) -> bool:
    """Whether a `with` statement of one of these frames holds the lock, and so cannot end before its callee."""
    holders = [block.frame for block in _open() if block.lock_id == lock_id and block.handle.hold_state() == "held"]
    # A function that calls the method by name may leave the end of the block to another thread or task.
    return bool(holders) and any(
        frame in holders and {"__enter__", "__aenter__"}.isdisjoint(frame.f_code.co_names) for frame in callers
    )


def callers(frame: FrameType | None) -> Iterator[FrameType]:
    """The frames below this one on the call stack, the innermost first."""
    while frame is not None and (frame := frame.f_back) is not None:
        yield frame


def work_end(error: BaseException | None) -> Literal["returned", "failed", "cancelled"]:
    """How the work of a block has ended. Work that calls `sys.exit` reports its result in the exit code."""
    if error is None:
        return "returned"
    if isinstance(error, SystemExit) and not _is_from_signal_handler(error):
        return "returned" if error.code in (None, 0) else "failed"
    return "failed" if isinstance(error, Exception) else "cancelled"


def _is_from_signal_handler(error: BaseException) -> bool:
    """A handler that calls `sys.exit(0)` has interrupted the work at an arbitrary line, so that is no success."""
    installed = {getattr(signal.getsignal(number), "__code__", None) for number in signal.valid_signals()}
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    for caller, frame in pairwise(frames):
        # gevent runs handlers in another greenlet, and throws their exit into the waiting one.
        is_gevent = frame.f_globals.get("__name__", "").partition(".")[0] == "gevent"
        if is_gevent or frame.f_code in installed or _has_argument(frame, caller):
            return True
    return False


def _has_argument(frame: FrameType, interrupted: FrameType) -> bool:
    """Python passes the interrupted frame to a handler, also to one that is wrapped or has uninstalled itself."""
    names, rest, _, values = inspect.getargvalues(frame)
    arguments = [*map(values.get, names), *(values.get(rest) or () if rest else ())]
    return any(argument is interrupted for argument in arguments)
