"""Objects that several blocks share, and blocks that lose what they hold. The conformance suite has each loss."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, nullcontext, suppress

import pytest
from patience import PATIENCE, wait_until

import d_engine
from d_engine import aio

TTL = 600
"""Nothing may expire on a busy machine."""


def test_semaphore_decorator_admits_as_many_threads_as_permits(client: d_engine.Client) -> None:
    is_full: list[bool] = []
    together = threading.Barrier(3, lambda: is_full.append(client.try_lock("pool", permits=3) is None), PATIENCE)

    @client.semaphore("pool", 3, ttl=TTL)
    def work(_: int) -> None:
        together.wait()

    with ThreadPoolExecutor(6) as threads:
        list(threads.map(work, range(6)))
    assert (is_full, client.count()) == ([True, True], 0)


def test_shared_semaphore_refers_to_the_permit_of_the_block(client: d_engine.Client) -> None:
    pool = client.semaphore("pool", 2, ttl=TTL, timeout=PATIENCE)

    def lose(other: d_engine.FencingToken) -> None:
        with pool as permit:
            with pool:
                assert pool.token == permit.token > other
            client.revoke_lease(pool)
            pool.lost(timeout=PATIENCE)

    with ThreadPoolExecutor() as threads, pool:
        with pytest.raises(d_engine.LeaseNotFound):
            threads.submit(lose, pool.token).result()
        assert pool.is_held
    assert client.count() == 0


def test_blocks_of_a_semaphore_may_end_in_other_threads(client: d_engine.Client) -> None:
    pool = client.semaphore("pool", 2, ttl=TTL, timeout=PATIENCE)
    with ExitStack() as blocks:
        for _ in range(2):
            with ThreadPoolExecutor() as thread:
                thread.submit(blocks.enter_context, pool).result()
        assert client.count() == 2
    assert client.count() == 0


@pytest.mark.parametrize("is_awaited", [False, True])
@pytest.mark.parametrize("permits", [1, 3])
def test_tasks_share_an_asyncio_lock_object(prefix: str, permits: int, is_awaited: bool) -> None:
    async def work() -> None:
        async with aio.Client(call_timeout=PATIENCE) as client, asyncio.timeout(PATIENCE):
            opening = client.lock(prefix, permits=permits, ttl=TTL)
            shared = await opening if is_awaited else opening
            together = asyncio.Barrier(permits)

            async def enter() -> d_engine.FencingToken:
                async with shared as outer, shared as inner:
                    await together.wait()
                    assert await client.try_lock(prefix, permits=permits) is None
                    await together.wait()
                    assert (inner.token, inner.is_held) == (outer.token, True)
                    return inner.token

            assert len(set(await asyncio.gather(*[enter() for _ in range(6)]))) == 6
            assert await client.count(prefix=prefix) == 0

    asyncio.run(work())


def test_nested_blocks_do_not_hide_a_loss(client: d_engine.Client) -> None:
    def work() -> None:
        with client.lock("job", ttl=TTL) as guard:
            client.delete_range(prefix="")
            guard.lost(timeout=PATIENCE)
            for _ in range(2):
                with pytest.raises(d_engine.LeaseNotFound), guard:
                    pytest.fail("the lock is lost")

    with pytest.raises(d_engine.LeaseNotFound, match="before the block ended"):
        work()


def test_block_that_closes_its_client_succeeds_and_releases(client: d_engine.Client, prefix: str) -> None:
    own = d_engine.Client(call_timeout=PATIENCE).namespace(prefix)
    with own.lock("released", ttl=TTL) as released:
        released.release(timeout=PATIENCE)
        with own.lock("held", ttl=TTL) as held:
            own.close()
            assert client.try_lock("held") is None
    assert (held.state, held.loss_reason) == ("lost", "client_closed")
    assert (released.state, released.loss_reason) == ("released", None)
    client.lock("held", timeout=PATIENCE).release()


def test_asyncio_block_that_closes_its_client_succeeds_and_releases(client: d_engine.Client, prefix: str) -> None:
    async def work() -> None:
        own = aio.Client(call_timeout=PATIENCE)
        async with own.lock(f"{prefix}block", ttl=TTL), own.lock(f"{prefix}call", ttl=TTL) as guard:
            await own.close()
            await guard.release()

    asyncio.run(work())
    wait_until(lambda: client.count() == 0)


def test_work_that_a_close_waits_for_succeeds(client: d_engine.Client, prefix: str) -> None:
    own = d_engine.Client(call_timeout=PATIENCE).namespace(prefix)
    run = own.once("job", 1, ttl=TTL)
    assert run
    with ThreadPoolExecutor() as thread, own.lock("lock", ttl=TTL) as guard, run:
        closed = thread.submit(own.close, timeout=PATIENCE)
        guard.lost(timeout=PATIENCE)
        assert own.txn(when=[guard.still_held])
    assert closed.result()
    assert client.once("job", 1).record.status == "succeeded"


@pytest.mark.parametrize("finishes", [False, True])
def test_block_that_a_close_cancels_fails_unless_it_finishes(prefix: str, finishes: bool) -> None:
    async def work(guard: aio.LockGuard) -> None:
        async with guard, guard.cancel_on_loss():
            with suppress(*[asyncio.CancelledError] if finishes else []):
                await asyncio.Event().wait()

    async def main() -> None:
        async with aio.Client(call_timeout=PATIENCE) as client:
            worker = asyncio.create_task(work(await client.lock(prefix, ttl=TTL)))
            await client.get(prefix)
            await client.close(timeout=PATIENCE)
            with nullcontext() if finishes else pytest.raises(d_engine.LeaseNotFound, match="the client was closed"):
                await worker

    asyncio.run(main())


def test_failed_nested_block_keeps_the_lock_of_a_closing_client(client: d_engine.Client, prefix: str) -> None:
    own = d_engine.Client(call_timeout=PATIENCE).namespace(prefix)
    with ThreadPoolExecutor() as thread, suppress(d_engine.LeaseNotFound), own.lock("job", ttl=TTL) as guard:
        closed = thread.submit(own.close, timeout=PATIENCE)
        guard.lost(timeout=PATIENCE)
        with pytest.raises(d_engine.LeaseNotFound), guard:
            pass
        own.put("still", "open")
        assert client.try_lock("job") is None
    assert closed.result()
    client.lock_now("job").release()


@pytest.mark.parametrize("cause", ["revoke", "close", "revoke and cancel"])
def test_cancel_on_loss_interrupts_only_its_block(prefix: str, cause: str) -> None:
    async def work(guard: aio.LockGuard) -> int:
        task = asyncio.current_task()
        assert task is not None
        with suppress(d_engine.LeaseNotFound):
            async with guard, guard.cancel_on_loss():
                try:
                    await asyncio.Event().wait()
                finally:
                    if cause == "revoke and cancel":
                        task.cancel()
                        await asyncio.Event().wait()
        return task.cancelling()

    async def main() -> None:
        async with aio.Client(call_timeout=PATIENCE) as client, asyncio.timeout(PATIENCE):
            guard = await client.lock(prefix, ttl=TTL)
            worker = asyncio.create_task(work(guard))
            await client.get(prefix)
            await (client.close(timeout=PATIENCE) if cause == "close" else client.revoke_lease(guard))
            await asyncio.wait([worker])
            assert worker.cancelled() if cause == "revoke and cancel" else worker.result() == 0

    asyncio.run(main())


def test_cancel_on_loss_ignores_a_release_and_a_later_loss(prefix: str) -> None:
    async def main() -> None:
        async with aio.Client(call_timeout=PATIENCE) as client:
            async with client.lock(prefix, ttl=TTL) as guard, guard.cancel_on_loss():
                await guard.release()
                await client.get(prefix)
            guard = await client.lock(prefix, ttl=TTL)
            async with guard.cancel_on_loss():
                await client.get(prefix)
            await client.revoke_lease(guard)
            await guard.lost(timeout=PATIENCE)
            await client.get(prefix)
            with pytest.raises(d_engine.LeaseNotFound):
                async with guard.cancel_on_loss():
                    pytest.fail("the lock is lost")

    asyncio.run(main())
