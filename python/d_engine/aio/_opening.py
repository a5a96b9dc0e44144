"""Calls that open a resource, such as a watch or a lock."""

import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Generator
from contextlib import AbstractAsyncContextManager
from functools import wraps
from types import TracebackType
from typing import TYPE_CHECKING, Any, NoReturn


class Opening[T_co](Coroutine[Any, Any, T_co]):
    """A call that opens a resource: `await` returns it, `async with` also closes it, `async for` iterates over it.

    Like any coroutine, it can be used only once.
    """

    def __init__(self, opens: Coroutine[Any, Any, T_co], name: str) -> None:
        self._opens = opens
        self._name = name
        self._opened: Any = None

    def _open(self) -> Coroutine[Any, Any, T_co]:
        if inspect.getcoroutinestate(self._opens) != inspect.CORO_CREATED:
            raise RuntimeError(
                f"the result of `{self._name}` can be used only once: call `{self._name}` for each block, "
                "or decorate a function that needs a lock with `@client.locked`"
            )
        return self._opens

    # Hidden from type checkers, so that they still report the mistake.
    if not TYPE_CHECKING:

        def __call__(self, function: object) -> NoReturn:
            self._opens.close()
            raise TypeError(f"`{self._name}` is no decorator: use `@client.locked`, or a block inside the function")

    def __await__(self) -> Generator[Any, Any, T_co]:
        return self._open().__await__()

    async def __aenter__[T](self: Opening[AbstractAsyncContextManager[T]]) -> T:
        self._opened = opened = await self._open()
        return await opened.__aenter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._opened.__aexit__(kind, error, trace)

    def __aiter__[T](self: Opening[AsyncIterator[T]]) -> AsyncIterator[T]:
        return self

    async def __anext__[T](self: Opening[AsyncIterator[T]]) -> T:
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


def opening[**P, T](call: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, Opening[T]]:
    """Lets a call return an `Opening`."""

    @wraps(call)
    def opens(*args: P.args, **kwargs: P.kwargs) -> Opening[T]:
        return Opening(call(*args, **kwargs), call.__name__)

    return opens
