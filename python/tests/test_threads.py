"""Threads share a client and all that it opens. The stage `python_free_threaded` runs this without the GIL."""

import asyncio
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
from patience import PATIENCE

import d_engine
from d_engine import aio

THREADS = 8
ROUNDS = 10


@pytest.mark.skipif("t" not in sys.abiflags, reason="this Python always has the GIL")
def test_import_leaves_the_gil_disabled() -> None:
    assert not vars(sys)["_is_gil_enabled"]()


def test_threads_share_a_guard_a_cache_and_a_watch(client: d_engine.Client) -> None:
    guard, cache, watch = client.lock("lock", ttl=600), client.cache(prefix="count"), client.watch("count")

    def count(_: int) -> list[int]:
        seen: list[int] = []
        for _ in range(ROUNDS):
            with guard:
                written = client.put("count", str(int(cache.get("count", b"0")) + 1))
                cache.wait_for(written.revision, timeout=PATIENCE)
                seen += [int(event.kv.value) for event in watch.next(timeout=PATIENCE)]
            for _ in range(100):
                assert int(cache["count"]) >= seen[-1]
        return seen

    with ThreadPoolExecutor(THREADS) as threads:
        seen = [number for numbers in threads.map(count, range(THREADS)) for number in numbers]
    assert sorted(seen) == list(range(1, THREADS * ROUNDS + 1))


def test_event_loops_of_several_threads_share_a_client(prefix: str) -> None:
    client = aio.Client(call_timeout=PATIENCE)

    async def count() -> list[int]:
        return [it.value for it in await asyncio.gather(*(client.increment(prefix) for _ in range(ROUNDS)))]

    with ThreadPoolExecutor(THREADS) as threads:
        seen = [number for numbers in threads.map(lambda _: asyncio.run(count()), range(THREADS)) for number in numbers]
    assert sorted(seen) == list(range(1, THREADS * ROUNDS + 1))
    assert asyncio.run(client.close())
