"""Calls that open a resource, such as a watch or a lock."""

import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Generator
from contextlib import AbstractAsyncContextManager
from functools import partial, wraps
from types import TracebackType
from typing import Any, ParamSpec, TypeVar, cast

from d_engine._entered import Entered
from d_engine.aio._blocks import AsyncBlocks, AsyncDecorator, AsyncUsage

P = ParamSpec("P")
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)


class Opening(Coroutine[Any, Any, T_co]):
    """A call that opens a resource: `await` returns it, `async with` also closes it, `async for` iterates over it.

    Each `await` and each block opens the resource anew. Only nested blocks of one task share a lock or a lease.
    """

    def __init__(self, call: Callable[[], Coroutine[Any, Any, T_co]]) -> None:
        self._call = call
        self._opens = call()
        self._opened: Any = None
        self._entered: Entered[Any] = Entered()

    def _open(self) -> Coroutine[Any, Any, T_co]:
        # The first coroutine exists from the start, so that Python warns if it is never awaited.
        return self._opens if inspect.getcoroutinestate(self._opens) == inspect.CORO_CREATED else self._call()

    def __call__(self, function: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, Coroutine[Any, Any, T]]:
        """Decorates an async function, so that each call of it opens the resource, and closes it at the end."""
        self._opens.close()
        return AsyncDecorator(lambda: Opening[Any](self._call))(function)

    def __await__(self) -> Generator[Any, Any, T_co]:
        return self._open().__await__()

    async def __aenter__(self: "Opening[AbstractAsyncContextManager[T]]") -> T:
        resource: Any = self._entered.innermost(AsyncBlocks.current())
        is_shared = isinstance(resource, AsyncUsage)
        self._opened = opened = cast("Any", resource if is_shared else await self._open())
        entered: T = await opened.__aenter__()
        self._entered.add(AsyncBlocks.current(), opened)
        return entered

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if (resource := self._entered.pop(AsyncBlocks.current())) is not None:
            await resource.__aexit__(kind, error, trace)

    def __aiter__(self: "Opening[AsyncIterator[T]]") -> AsyncIterator[T]:
        return self

    async def __anext__(self: "Opening[AsyncIterator[T]]") -> T:
        if self._opened is None:
            self._opened = await self._open()
        given: T = await self._opened.__anext__()
        return given

    # A task accepts only coroutines, which have these methods.

    def send(self, value: Any) -> Any:
        return self._opens.send(value)

    def throw(self, *raised: Any) -> Any:
        return self._opens.throw(*raised)

    def close(self) -> None:
        self._opens.close()


def opening(call: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, Opening[T]]:
    """Lets a call return an `Opening`."""

    @wraps(call)
    def opens(*args: P.args, **kwargs: P.kwargs) -> Opening[T]:
        return Opening(partial(call, *args, **kwargs))

    return opens
