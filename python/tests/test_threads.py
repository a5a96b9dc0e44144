"""Threads share a client and all that it opens. The stage `python_free_threaded` runs this without the GIL."""

import asyncio
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from patience import PATIENCE

import d_engine
from d_engine import aio

THREADS = 8
ROUNDS = 10


@pytest.mark.skipif("t" not in sys.abiflags, reason="this Python always has the GIL")
def test_import_leaves_the_gil_disabled() -> None:
    assert not vars(sys)["_is_gil_enabled"]()


def test_threads_share_a_lock_a_cache_and_a_watch(client: d_engine.Client) -> None:
    cache, watch = client.cache(prefix="count"), client.watch("count")

    def count(_: int) -> list[int]:
        seen: list[int] = []
        for _ in range(ROUNDS):
            with client.lock("lock", ttl=600):
                written = client.put("count", str(int(cache.get("count", b"0")) + 1))
                cache.wait_for(written.revision, timeout=PATIENCE)
                seen += [int(event.kv.value) for event in watch.next(timeout=PATIENCE)]
            for _ in range(100):
                assert int(cache["count"]) >= seen[-1]
        return seen

    with ThreadPoolExecutor(THREADS) as threads:
        seen = [number for numbers in threads.map(count, range(THREADS)) for number in numbers]
    assert sorted(seen) == list(range(1, THREADS * ROUNDS + 1))


def test_one_of_several_threads_enters_a_guard(client: d_engine.Client) -> None:
    guard, together = client.lock("lock", ttl=600), threading.Barrier(THREADS, timeout=PATIENCE)

    def enter(_: int) -> bool:
        together.wait()
        with suppress(RuntimeError), guard:
            return True
        return False

    with ThreadPoolExecutor(THREADS) as threads:
        assert sum(threads.map(enter, range(THREADS))) == 1


def test_event_loops_of_several_threads_share_a_client(prefix: str) -> None:
    client = aio.Client(call_timeout=PATIENCE)

    async def count() -> list[int]:
        return [it.value for it in await asyncio.gather(*(client.increment(prefix) for _ in range(ROUNDS)))]

    with ThreadPoolExecutor(THREADS) as threads:
        seen = [number for numbers in threads.map(lambda _: asyncio.run(count()), range(THREADS)) for number in numbers]
    assert sorted(seen) == list(range(1, THREADS * ROUNDS + 1))
    assert asyncio.run(client.close())
