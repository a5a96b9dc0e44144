"""The `async with` blocks of something that is held."""

import asyncio
from abc import ABC, abstractmethod
from collections import deque
from typing import TYPE_CHECKING, Any

from d_engine.aio._calls import wait_for_turn
from d_engine.types import Duration


class AsyncUsage(ABC):
    """Releases a lock, a leadership or a kept lease that was acquired and is then used in a way that fails."""

    @abstractmethod
    def _abandon(self) -> None:
        """Releases it in the background, unless a block uses it."""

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
