"""Trains the native module for Python: see ../src/main.rs."""

import asyncio
import itertools
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import d_engine
import d_engine.aio
from d_engine import op

PHASE_SECONDS: float = 1.5


def rounds(prefix: str) -> Iterator[tuple[int, str, bytes]]:
    """Yields the number, key and value of each round of a phase."""
    end = time.monotonic() + PHASE_SECONDS
    for number in itertools.takewhile(lambda _: time.monotonic() < end, itertools.count()):
        yield number, f"{prefix}{number % 50}", bytes(128 << 10 if number % 101 == 100 else 16 << number % 7)


def call(client: d_engine.Client, prefix: str) -> None:
    """One thread's requests."""
    with client.cache(prefix=prefix) as cache:
        for number, key, value in rounds(prefix):
            client.put(key, value)
            client.get(key)
            client.get(key, consistency="eventual")
            cache.get(key)
            if number % 11 == 0:
                list(client.range(prefix=prefix))
                client.increment(f"{prefix}counter", ttl=1)
                with client.lock(f"locks/{prefix}") as guard:
                    client.txn(when=[guard.still_held], then=[op.delete(key)])


async def call_async(client: d_engine.aio.Client, prefix: str) -> None:
    """One task's requests."""
    async with client.watch(prefix=prefix) as watch:
        updates = aiter(watch)
        for _, key, value in rounds(prefix):
            await client.put(key, value)
            await client.get(key)
            await anext(updates)


async def main() -> None:
    """Calls with one caller and then with many, from threads and from tasks."""
    for callers in (1, 32):
        prefixes = [f"tenants/{number}/" for number in range(callers)]
        with d_engine.Client(call_timeout=60) as client, ThreadPoolExecutor(callers) as threads:
            list(threads.map(call, itertools.repeat(client), prefixes))
        async with d_engine.aio.Client(call_timeout=60) as async_client:
            await asyncio.gather(*(call_async(async_client, f"async/{prefix}") for prefix in prefixes))


asyncio.run(main())
