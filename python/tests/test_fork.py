"""In a forked child, a client and its caches open again. What the parent holds stays the parent's."""

import asyncio
import os
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from multiprocessing import get_context

import pytest
from patience import PATIENCE, wait_until

import d_engine
from d_engine import aio
from d_engine.testing import Server

pytestmark = pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning")

TTL = 600


def in_child(work: Callable[[], object]) -> None:
    """Runs `work` in a forked process, and fails if that does."""
    process = get_context("fork").Process(target=work)
    process.start()
    process.join(2 * PATIENCE)
    process.kill()
    assert process.exitcode == 0


def test_namespaces_share_one_new_client_in_a_child(whole: d_engine.Client, client: d_engine.Client) -> None:
    inner, election = client.namespace("inner/"), client.election("boss")
    client.put("parent", "")

    def work() -> None:
        together = threading.Barrier(8, timeout=PATIENCE)
        with ThreadPoolExecutor(8) as threads:
            list(threads.map(lambda own: (together.wait(), own.increment("count")), [client, inner] * 4))
        assert (client.stats().calls, client.stats().sessions) == (inner.stats().calls, 1)
        assert election.lead("child", lambda _: "led") == "led"
        in_child(lambda: inner.increment("count"))
        whole.close()
        with pytest.raises(d_engine.Closed):
            inner.get("count")
        assert threading.active_count() == 1

    in_child(work)
    assert (client.increment("count").value, inner.increment("count").value) == (5, 6)


def test_what_was_closed_stays_closed_in_a_child(whole: d_engine.Client, client: d_engine.Client) -> None:
    with d_engine.Client(call_timeout=PATIENCE) as closed, client.cache(prefix="") as closed_cache:
        orphan = closed.cache(prefix="none/")

    def work() -> None:
        assert whole.close()
        for use in (lambda: client.get("key"), lambda: closed.get("key"), closed_cache.kvs, orphan.kvs):
            with pytest.raises(d_engine.Closed):
                use()
        assert (closed_cache.state, orphan.state, threading.active_count()) == ("ended", "ended", 1)

    in_child(work)
    client.get("key")


def test_child_neither_uses_nor_releases_what_its_parent_holds(whole: d_engine.Client, client: d_engine.Client) -> None:
    lock, leadership = client.lock("lock", ttl=TTL), client.election("boss").campaign("me", ttl=TTL)
    lease, registration, watch = client.keep_lease(TTL), client.register("me", "", ttl=TTL), client.watch("key")

    def work() -> None:
        assert client.try_lock("lock") is None
        for use in (lock.release, lock.__enter__, leadership.release, lease.release, registration.close, watch.next):
            with pytest.raises(d_engine.UsedAfterFork, match=f"belongs to process {os.getppid()}"):
                use()
        assert not lock.is_held
        whole.close()

    in_child(work)
    assert client.txn(when=[lock.still_held, leadership.still_leads], then=[d_engine.op.put("key", "", lease=lease)])
    assert client.get("me")
    assert watch.next(timeout=PATIENCE)


def test_cache_loads_again_in_a_child(client: d_engine.Client) -> None:
    cache = client.cache(prefix="")
    client.put("key", "parent")

    def work() -> None:
        with ThreadPoolExecutor(4) as threads:
            assert list(threads.map(cache.text, ["key"] * 4)) == ["parent"] * 4
        with cache.watch() as changes:
            client.put("key", "child")
            assert changes.next(timeout=PATIENCE)
        assert cache.text("key") == "child"
        cache.close()

    in_child(work)
    wait_until(lambda: cache.text("key") == "child")


def test_cache_of_a_child_passes_no_key_off_as_absent_in_an_outage() -> None:
    with Server() as server, server.client(call_timeout=1) as client:
        cache = client.cache(prefix="", timeout=PATIENCE)
        server.kill(0)

        def work() -> None:
            with pytest.raises(d_engine.Unavailable, match="not loaded"):
                cache.get("key", b"default")
            assert not cache.is_loaded

        in_child(work)


def test_forks_work_beside_busy_threads(whole: d_engine.Client, client: d_engine.Client) -> None:
    cache, done = client.cache(prefix="count"), threading.Event()

    @client.locked("new", ttl=PATIENCE)
    def new() -> None:
        cache.wait_for(client.increment("count").revision, timeout=PATIENCE)

    @client.locked("read", ttl=PATIENCE)
    def read() -> None:
        cache.kvs()

    def repeat(work: Callable[[], object]) -> None:
        while not done.is_set():
            work()

    def open_and_close() -> None:
        with d_engine.Client(call_timeout=PATIENCE) as other:
            other.get("key")

    with ThreadPoolExecutor(4) as threads:
        busy = [threads.submit(repeat, work) for work in (new, read, read, open_and_close)]
        try:
            for _ in range(10):
                in_child(lambda: (new(), read(), whole.close()))
        finally:
            done.set()
    assert [thread.exception() for thread in busy] == [None] * 4


def test_asyncio_client_works_in_a_child(prefix: str) -> None:
    whole = aio.Client(call_timeout=PATIENCE)
    client = whole.namespace(prefix)

    @client.locked("job", ttl=TTL)
    async def count() -> int:
        await cache.wait_for((await client.increment("count")).revision, timeout=PATIENCE)
        return int(cache["count"])

    loop = asyncio.new_event_loop()
    cache = loop.run_until_complete(client.cache(prefix="count"))
    in_child(lambda: asyncio.run(count()))
    assert loop.run_until_complete(count()) == 2
    # The parent's loop, which the parent no longer uses.
    in_child(lambda: (loop.run_until_complete(count()), loop.run_until_complete(whole.close())))
    assert asyncio.run(count()) == 4
    asyncio.run(whole.close())
    loop.close()


def test_child_logs_warnings(client: d_engine.Client, caplog: pytest.LogCaptureFixture) -> None:
    def work() -> None:
        with client.register("registered", "up"):
            client.put("registered", "superseded")
            wait_until(lambda: "registered" in caplog.text)

    in_child(work)


def test_child_leaves_the_block_of_its_parent_without_releasing(client: d_engine.Client) -> None:
    with client.lock("lock", ttl=TTL) as guard:
        in_child(lambda: guard.__exit__(None, None, None))
        assert client.txn(when=[guard.still_held])
