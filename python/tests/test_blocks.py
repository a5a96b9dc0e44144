"""Who owns a block, and blocks that lose what they hold. The conformance suite has each loss."""

import asyncio
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager, nullcontext, suppress
from functools import wraps
from typing import Any

import pytest
from patience import PATIENCE, wait_until

import d_engine
from d_engine import aio

TTL = 600
"""Nothing may expire on a busy machine."""

ACQUIRE: dict[str, Callable[..., Any]] = {
    "lock": lambda client, **more: client.lock("job", ttl=TTL, **more),
    "lock_now": lambda client, **more: client.lock_now("job", ttl=TTL, **more),
    "semaphore": lambda client, **more: client.semaphore("job", 2, ttl=TTL, **more),
    "campaign": lambda client, **more: client.election("job").campaign("me", ttl=TTL, **more),
    # Only a renewal notices that a lease was revoked.
    "keep_lease": lambda client, **more: client.keep_lease(15, **more),
    "try_lock": lambda client, **more: client.try_lock("job", ttl=TTL, **more),
    "once": lambda client, **more: client.once("job", 1, ttl=TTL, **more),
}


def run(prefix: str, test: Callable[[aio.Client], Any]) -> None:
    async def main() -> None:
        async with aio.Client(call_timeout=PATIENCE) as client, asyncio.timeout(PATIENCE):
            await test(client.namespace(prefix))

    asyncio.run(main())


def test_locked_admits_as_many_threads_as_permits(client: d_engine.Client) -> None:
    is_full: list[bool] = []
    together = threading.Barrier(3, lambda: is_full.append(client.try_lock("pool", permits=3) is None), PATIENCE)

    @client.locked("pool", permits=3, ttl=TTL)
    def work(_: int) -> None:
        together.wait()

    with ThreadPoolExecutor(6) as threads:
        list(threads.map(work, range(6)))
    assert (is_full, client.count()) == ([True, True], 0)


def test_locked_rejects_wrapped_work_that_would_run_after_the_release(client: d_engine.Client) -> None:
    def generator() -> Iterator[int]:
        yield 1

    async def coroutine() -> int:
        return 1

    def locked(function: Callable[[], Any], finish: Callable[[Any], Any] = lambda result: result) -> Any:
        return client.locked("job", ttl=TTL)(wraps(function)(lambda: finish(function())))()

    for function in (generator, coroutine, contextmanager(generator)):
        with pytest.raises(TypeError, match="only plain functions"):
            locked(function)
    assert (locked(generator, list), locked(coroutine, asyncio.run), client.count()) == ([1], 1, 0)


@pytest.mark.parametrize("call", ACQUIRE)
def test_guard_can_be_entered_only_once(client: d_engine.Client, call: str) -> None:
    guard = ACQUIRE[call](client)

    def enter() -> None:
        with pytest.raises(RuntimeError, match=r"call `\w+`.* for each"), guard:
            pytest.fail("two blocks share one acquisition")

    with ThreadPoolExecutor() as threads, guard:
        enter()
        threads.submit(enter).result()
        assert guard.is_held
    enter()
    assert guard.state == "released"


def test_released_lock_cannot_be_entered(client: d_engine.Client) -> None:
    guard = client.lock("job", ttl=TTL)
    guard.release()
    with pytest.raises(RuntimeError, match=r"call `lock`.* for each block.*`@client\.locked`"), guard:
        pytest.fail("the lock is not held")


@pytest.mark.parametrize("is_awaited", [False, True])
def test_asyncio_lock_can_be_entered_only_once(prefix: str, is_awaited: bool) -> None:
    async def test(client: aio.Client) -> None:
        opening = client.lock("job", ttl=TTL)
        shared = await opening if is_awaited else opening

        async def enter() -> None:
            with pytest.raises(RuntimeError, match=r"call `lock`.* for each block.*`@client\.locked`"):
                async with shared:
                    pytest.fail("two blocks share one acquisition")

        async with shared as guard:
            await enter()
            await asyncio.create_task(enter())
            assert guard.is_held
        await enter()
        assert await client.count() == 0

    run(prefix, test)


@pytest.mark.parametrize("style", ["generator", "exit stack", "by name"])
def test_pool_thread_waits_for_a_block_that_it_has_begun(client: d_engine.Client, style: str) -> None:
    """FastAPI begins the block of a dependency in a pool thread, which then serves the next request."""

    @contextmanager
    def dependency() -> Iterator[None]:
        with client.lock("job", ttl=TTL):
            yield

    def serve_two_requests() -> None:
        if style == "by name":
            first.push(client.lock("job", ttl=TTL).__enter__())
        else:
            first.enter_context(dependency() if style == "generator" else client.lock("job", ttl=TTL))
        client.lock("job", ttl=TTL).release()

    with ThreadPoolExecutor(1) as pool:
        with ExitStack() as first:
            served = pool.submit(serve_two_requests)
            wait_until(lambda: served.done() or client.count() == 2)
        served.result(PATIENCE)
    assert client.count() == 0


def test_task_waits_for_a_block_that_another_task_ends(prefix: str, caplog: pytest.LogCaptureFixture) -> None:
    async def test(client: aio.Client) -> None:
        async def end_when_one_waits() -> None:
            while await client.count() < 2:
                pass
            await first.aclose()

        first = AsyncExitStack()
        await first.enter_async_context(client.lock("job", ttl=TTL))
        ending = asyncio.create_task(end_when_one_waits())
        async with client.lock("job", ttl=TTL):
            await ending

    run(prefix, test)
    assert "deadlock" not in caplog.text


@pytest.mark.parametrize("call", ACQUIRE)
@pytest.mark.parametrize("options", [{}, {"cancel_on_loss": False}], ids=["default", "off"])
def test_loss_cancels_an_asyncio_block_and_always_fails_it(prefix: str, call: str, options: dict[str, bool]) -> None:
    async def test(client: aio.Client) -> None:
        steps: list[str] = []

        async def work() -> None:
            async with await ACQUIRE[call](client, **options) as guard:
                await client.revoke_lease(guard)
                await guard.lost()
                await (client.get("key") if options else asyncio.Event().wait())
                steps.append("went on")

        with pytest.raises(d_engine.LeaseNotFound, match="before the block ended"):
            await work()
        assert steps == (["went on"] if options else [])

    run(prefix, test)


@pytest.mark.parametrize("style", ["locked", "generator"])
def test_loss_cancels_work_that_has_no_guard(prefix: str, style: str) -> None:
    async def test(client: aio.Client) -> None:
        @asynccontextmanager
        async def dependency() -> AsyncIterator[None]:
            async with client.lock("job", ttl=TTL):
                yield

        @(client.locked("job", ttl=TTL) if style == "locked" else dependency())
        async def work() -> None:
            await client.delete_range(prefix="job/")
            await asyncio.Event().wait()

        with pytest.raises(d_engine.LeaseNotFound):
            await work()

    run(prefix, test)


def test_block_that_closes_its_client_succeeds_and_releases(client: d_engine.Client, prefix: str) -> None:
    closing = d_engine.Client(call_timeout=PATIENCE)
    own = closing.namespace(prefix)
    with own.lock("released", ttl=TTL) as released:
        released.release(timeout=PATIENCE)
        with own.lock("held", ttl=TTL) as held:
            closing.close()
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
    closing = d_engine.Client(call_timeout=PATIENCE)
    own = closing.namespace(prefix)
    run = own.once("job", 1, ttl=TTL)
    assert run
    with ThreadPoolExecutor() as thread, own.lock("lock", ttl=TTL) as guard, run:
        closed = thread.submit(closing.close, timeout=PATIENCE)
        guard.lost(timeout=PATIENCE)
        assert own.txn(when=[guard.still_held])
    assert closed.result()
    assert client.once("job", 1).record.status == "succeeded"


@pytest.mark.parametrize("returns", [False, True])
def test_block_that_a_close_cancels_fails(prefix: str, returns: bool) -> None:
    async def work(guard: aio.LockGuard) -> None:
        async with guard:
            with suppress(*[asyncio.CancelledError] if returns else []):
                await asyncio.Event().wait()

    async def main() -> None:
        async with aio.Client(call_timeout=PATIENCE) as client:
            worker = asyncio.create_task(work(await client.lock(prefix, ttl=TTL)))
            await client.get(prefix)
            await client.close(timeout=PATIENCE)
            with pytest.raises(d_engine.LeaseNotFound, match="the client was closed"):
                await worker

    asyncio.run(main())


@pytest.mark.parametrize("cancel_on_loss", [False, True])
def test_loop_that_sees_a_close_before_its_cancellation_fails(prefix: str, cancel_on_loss: bool) -> None:
    async def main() -> None:
        client = aio.Client(call_timeout=PATIENCE)
        with ThreadPoolExecutor() as thread, pytest.raises(d_engine.LeaseNotFound) if cancel_on_loss else nullcontext():
            async with client.lock(prefix, ttl=TTL, cancel_on_loss=cancel_on_loss) as guard:
                thread.submit(asyncio.run, client.close(timeout=PATIENCE))
                wait_until(lambda: not guard.is_held)

    asyncio.run(main())


def test_block_that_goes_on_after_closing_its_client_is_cancelled_when_its_lock_expires(prefix: str) -> None:
    async def main() -> None:
        client = aio.Client(call_timeout=PATIENCE)
        async with asyncio.timeout(PATIENCE), client.lock(prefix, ttl=10):
            await client.close()
            steps.append("closed")
            await asyncio.Event().wait()

    steps: list[str] = []
    with pytest.raises(d_engine.LeaseNotFound, match="expired"):
        asyncio.run(main())
    assert steps == ["closed"]


def test_closing_a_namespace_leaves_the_client_open(whole: d_engine.Client, prefix: str) -> None:
    with whole.lock(prefix, ttl=TTL) as guard:
        with whole.namespace(prefix) as view:
            assert view.close() is False
        whole.namespace("").close()
        assert guard.is_held
        view.put("still", "open")

    async def test(client: aio.Client) -> None:
        async with client.lock("job", ttl=TTL) as guard:
            async with client.namespace("inner/") as view:
                assert await view.close() is False
            assert await client.txn(when=[guard.still_held])

    run(prefix, test)


@pytest.mark.parametrize("cause", ["revoke", "close", "revoke and cancel"])
def test_loss_interrupts_only_its_block(prefix: str, cause: str) -> None:
    async def work(guard: aio.LockGuard) -> int:
        task = asyncio.current_task()
        assert task is not None
        with suppress(d_engine.LeaseNotFound):
            async with guard:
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


def test_release_or_a_loss_outside_a_block_cancels_nothing(prefix: str) -> None:
    async def test(client: aio.Client) -> None:
        async with client.lock("job", ttl=TTL) as guard:
            await guard.release()
            await client.get("key")
        guard = await client.lock("job", ttl=TTL)
        await client.revoke_lease(guard)
        await guard.lost()
        await client.get("key")
        with pytest.raises(d_engine.LeaseNotFound, match="before the block began"):
            async with guard:
                pytest.fail("the lock is lost")

    run(prefix, test)


def test_loss_after_a_failed_task_group_is_no_cancellation(prefix: str) -> None:
    async def test(client: aio.Client) -> None:
        async def work() -> None:
            async with client.lock("job", ttl=TTL) as guard:
                with suppress(ExceptionGroup):
                    async with asyncio.TaskGroup() as tasks:
                        tasks.create_task(client.get("key", revision=2**40))
                async with asyncio.TaskGroup() as tasks:
                    tasks.create_task(client.revoke_lease(guard.lease))
                    tasks.create_task(asyncio.Event().wait())

        with pytest.raises(d_engine.LeaseNotFound):
            await asyncio.create_task(work())

    run(prefix, test)


@pytest.mark.parametrize("in_group", [False, True])
def test_loss_during_a_cleanup_keeps_the_cancellation(prefix: str, in_group: bool) -> None:
    async def test(client: aio.Client) -> None:
        async def clean_up(guard: aio.LockGuard) -> None:
            try:
                holder.cancel()
                await asyncio.Event().wait()
            finally:
                await client.revoke_lease(guard.lease)
                while holder.cancelling() < 2:
                    await client.get("key")

        async def work() -> None:
            async with client.lock("job", ttl=TTL) as guard, asyncio.TaskGroup() as tasks:
                if in_group:
                    tasks.create_task(clean_up(guard))
                else:
                    await clean_up(guard)

        holder = asyncio.create_task(work())
        await asyncio.wait([holder])
        assert holder.cancelled()

    run(prefix, test)
