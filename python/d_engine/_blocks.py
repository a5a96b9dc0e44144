"""The `with` blocks of something that is held; `d_engine.aio` has its own kind."""

import inspect
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from functools import wraps
from typing import TYPE_CHECKING, Any

from d_engine._entered import callers, is_held_by

_ONLY_PLAIN = "this decorates only plain functions: use d_engine.aio for async, `with` in a generator"
_RUN_LATER = (Iterator, AsyncIterator, AbstractContextManager, AbstractAsyncContextManager)


def is_plain_function(function: object) -> bool:
    """Whether it is a function that has done its work when it returns."""
    runs_later = (inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction)
    return callable(function) and not any(check(function) for check in runs_later)


def check_deadlock(lock_id: tuple[int, bytes]) -> None:
    """Rejects an endless wait for a lock that one of the callers holds."""
    if is_held_by(callers(inspect.currentframe()), lock_id):
        name = lock_id[1].decode(errors="backslashreplace")
        raise RuntimeError(
            f"deadlock: this code runs inside a block that holds {name!r}, and locks are not reentrant: "
            "pass the guard to it instead"
        )


def _reject_unstarted(result: object, hides_generator: bool) -> None:
    """Rejects a result whose work would run only after the release."""
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError(_ONLY_PLAIN)
    if hides_generator and isinstance(result, _RUN_LATER):
        raise TypeError(_ONLY_PLAIN)


class Decorator:
    """Makes each call of a function run in a `with` block of what `acquire` returns."""

    def __init__(self, acquire: Callable[[], AbstractContextManager[Any, None]]) -> None:
        self._acquire = acquire

    def __call__[**P, T](self, function: Callable[P, T]) -> Callable[P, T]:
        if not is_plain_function(function):
            raise TypeError(_ONLY_PLAIN)
        # Another decorator may hide a generator. Only the result shows whether that decorator runs it to its end.
        inner = inspect.unwrap(function)
        hides_generator = inspect.isgeneratorfunction(inner) or inspect.isasyncgenfunction(inner)

        @wraps(function)
        def holding(*args: P.args, **kwargs: P.kwargs) -> T:
            with self._acquire():
                result = function(*args, **kwargs)
            _reject_unstarted(result, hides_generator)
            return result

        return holding


class Usage(ABC):
    """Rejects `async with` on the blocking client's locks, leaderships and kept leases.

    They are acquired before Python looks at how they are used. So every use that fails must release them.
    """

    @abstractmethod
    def _abandon(self) -> None:
        """Releases it in the background, unless a block uses it."""

    # Hidden from type checkers, so that they still report the mistake.
    if not TYPE_CHECKING:

        async def __aenter__(self) -> None:
            self._abandon()
            raise TypeError("the blocking client needs `with`, not `async with`; for asyncio, use d_engine.aio.Client")

        async def __aexit__(self, *_: object) -> None:
            pass
