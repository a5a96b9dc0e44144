"""The `with` blocks of something that is held; `d_engine.aio` has its own kind."""

import inspect
import os
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import wraps
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar, cast

from d_engine._calls import time_left, uses_gevent
from d_engine._log import logger
from d_engine.errors import DeadlineExceeded
from d_engine.types import Duration

P = ParamSpec("P")
T = TypeVar("T")


def is_plain_function(function: object) -> bool:
    """Whether it is a function that has done its work when it returns."""
    runs_later = (inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction)
    return callable(function) and not any(check(function) for check in runs_later)


class Decorator:
    """Makes each call of a function run in a `with` block of what `acquire` returns."""

    def __init__(self, acquire: Callable[[], AbstractContextManager[Any, None]]) -> None:
        self._acquire = acquire

    def __call__(self, function: Callable[P, T]) -> Callable[P, T]:
        if not is_plain_function(function):
            raise TypeError("this decorates only plain functions: use d_engine.aio for async, `with` in a generator")

        @wraps(function)
        def holding(*args: P.args, **kwargs: P.kwargs) -> T:
            with self._acquire():
                return function(*args, **kwargs)

        return holding


class Usage(ABC):
    """What the blocking client's locks, leaderships and kept leases support besides `with`.

    They are acquired before Python looks at how they are used. So every use that fails must release them.
    """

    @abstractmethod
    def _abandon(self) -> None:
        """Releases it in the background, unless a block uses it."""

    @abstractmethod
    def _another(self) -> AbstractContextManager[Any, None]:
        """Acquires it again, as an object of its own."""

    def __call__(self, function: Callable[P, T]) -> Callable[P, T]:
        """Decorates a function, so that each call of it runs in a `with` block of this.

        Use `Client.locked` instead. `@client.lock("job")` also waits for the lock when the function is defined.
        """
        held = cast("AbstractContextManager[Any, None]", self)
        # The end of a block waits for the release, so the first call of the function finds the lock free.
        with held:
            pass
        by_process = {os.getpid(): held}

        def acquire() -> AbstractContextManager[Any, None]:
            # A forked child leaves the parent's object alone: another thread may have been in its block.
            if (own := by_process.get(os.getpid())) is None:
                own = by_process[os.getpid()] = self._another()
            return own

        holding = Decorator(acquire)(function)
        # Not `warnings.warn`, which would fail the applications that turn warnings into errors.
        logger.warning(
            "the decorator of %s acquires its lock or lease when the function is defined, so an import can hang or "
            "fail: use `@client.locked(name)`, or a `with` block inside the function",
            holding.__qualname__,
            stacklevel=2,
        )
        return holding

    # Hidden from type checkers, so that they still report the mistake.
    if not TYPE_CHECKING:

        async def __aenter__(self) -> None:
            self._abandon()
            raise TypeError("the blocking client needs `with`, not `async with`; for asyncio, use d_engine.aio.Client")

        async def __aexit__(self, *_: object) -> None:
            pass


class Blocks:
    """Lets one thread at a time into the blocks of something that is held. A thread may be in several, nested.

    Under gevent, each greenlet counts as a thread.
    """

    CAN_BE_CANCELLED: bool = False
    """Only a signal ends a wait without a timeout."""

    depth: int
    """The number of blocks that the thread is in."""

    def __init__(self) -> None:
        self.depth = 0
        self._free = threading.Lock()
        self._inside: object = None
        if uses_gevent():
            from d_engine import _gevent

            self._free = _gevent.new_lock()

    @staticmethod
    def current() -> object:
        """The thread that runs."""
        if uses_gevent():
            from d_engine import _gevent

            return _gevent.current()
        return threading.current_thread()

    def is_inside(self) -> bool:
        """Whether the thread that runs is in a block."""
        return self._inside is self.current()

    def try_enter(self) -> bool:
        """Enters a block if no thread is in one."""
        if not self._free.acquire(blocking=False):
            return False
        self._inside, self.depth = self.current(), 1
        return True

    def enter(self, timeout: Duration | None) -> Duration | None:
        """Enters a block once no other thread is in one. Returns the time that is left."""
        thread = self.current()
        if self._inside is not thread:
            timeout = self._wait(timeout)
            self._inside = thread
        self.depth += 1
        return timeout

    def _wait(self, timeout: Duration | None) -> float | None:
        begun = time.monotonic()
        seconds = time_left(timeout, begun)
        if not self._free.acquire(timeout=-1 if seconds is None else min(seconds, threading.TIMEOUT_MAX)):
            message = "timed out: another thread of this process held the lock, leadership or lease"
            raise DeadlineExceeded(message, outcome="not applied", remedy="Use a longer timeout.")
        return time_left(timeout, begun)

    def leave(self) -> None:
        """Leaves a block, maybe in another thread."""
        self.depth -= 1
        if self.depth == 0:
            self._inside = None
            self._free.release()
