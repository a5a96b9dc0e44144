"""The workers' side of the protocol in ../README.md, with threads and with asyncio."""

import asyncio
import sys
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from dataclasses import dataclass

SHORT_TTL, LONG_TTL = 10, 60
# Some locks wake all their waiters at each release, which takes minutes with hundreds.
RACING_WAITERS_MAX = 16

Step = Callable[[], object]
AsyncStep = Callable[[], Awaitable[object]]


@dataclass(frozen=True)
class Request:
    """A line from the benchmark."""

    feature: str
    key: str
    count: int
    size: int
    revision: int
    callers: int
    clients: int
    seconds: float

    def child(self, number: int) -> str:
        """Returns the key with that number below the prefix."""
        return f"{self.key}{number:07}"

    def children(self) -> list[str]:
        """Returns the keys below the prefix, in a scattered order."""
        return [self.child(i * 7919 % self.count) for i in range(self.count)]

    def expect(self, found: int) -> None:
        """Fails unless a step has found as many items as the request says."""
        if found != self.count:
            raise AssertionError(f"{self.feature} found {found} instead of {self.count}")


def scan(pairs: Iterable[tuple[object, object]]) -> int:
    """Visits each key and value, and returns their number."""
    count = 0
    for _key, _value in pairs:
        count += 1
    return count


def read_each[Key](get: Callable[[Key], object], keys: list[Key]) -> Step:
    """Returns the step that reads the keys from a cache."""

    def step() -> None:
        for key in keys:
            if get(key) is None:
                raise KeyError(key)

    return step


def hold(manager: AbstractContextManager[object]) -> None:
    """Acquires and releases."""
    with manager:
        pass


async def hold_async(manager: AbstractAsyncContextManager[object]) -> None:
    """Acquires and releases."""
    async with manager:
        pass


def _requests() -> Iterator[Request]:
    for line in sys.stdin:
        feature, key, *numbers, seconds = line.split()
        count, size, revision, callers, clients = map(int, numbers)
        yield Request(feature, key, count, size, revision, callers, clients, float(seconds))


def _await_start(is_supported: bool) -> bool:
    print("ready" if is_supported else "unsupported", flush=True)
    return is_supported and bool(sys.stdin.readline())


def _repeat(step: Step, end: float) -> int:
    count = 0
    while count == 0 or time.monotonic() < end:
        step()
        count += 1
    return count


async def _repeat_async(step: AsyncStep, end: float) -> int:
    count = 0
    while count == 0 or time.monotonic() < end:
        await step()
        count += 1
    return count


async def _gather(steps: list[AsyncStep], end: float) -> list[int]:
    return await asyncio.gather(*(_repeat_async(step, end) for step in steps))


def serve[Client](connect: Callable[[str], Client], prepare: Callable[[Client, Request, int], Step | None]) -> None:
    """Serves requests with a thread for each caller. `prepare` returns a caller's step, or None without the feature."""
    clients: list[Client] = []
    for r in _requests():
        clients += [connect(sys.argv[1]) for _ in range(len(clients), r.clients)]
        steps = [step for caller in range(r.callers) if (step := prepare(clients[caller % r.clients], r, caller))]
        if _await_start(bool(steps)):
            with ThreadPoolExecutor(r.callers) as threads:
                began = time.monotonic()
                count = sum(threads.map(_repeat, steps, [began + r.seconds] * r.callers))
                print(count, time.monotonic() - began, flush=True)


def serve_async[Client](
    connect: Callable[[str], Awaitable[Client]],
    prepare: Callable[[Client, Request, int], Awaitable[AsyncStep | None]],
) -> None:
    """Like `serve`, with a task for each caller."""
    clients: list[Client] = []

    async def prepare_all(r: Request) -> list[AsyncStep]:
        clients.extend([await connect(sys.argv[1]) for _ in range(len(clients), r.clients)])
        return [step for caller in range(r.callers) if (step := await prepare(clients[caller % r.clients], r, caller))]

    with asyncio.Runner() as runner:
        for r in _requests():
            steps = runner.run(prepare_all(r))
            if _await_start(bool(steps)):
                began = time.monotonic()
                count = sum(runner.run(_gather(steps, began + r.seconds)))
                print(count, time.monotonic() - began, flush=True)
