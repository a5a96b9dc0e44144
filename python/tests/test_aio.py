"""The client for asyncio: what differs from the blocking one, in the usual event loop and in uvloop."""

import asyncio
import gc
import select
import threading
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import pytest
import uvloop
from patience import PATIENCE

import d_engine
from d_engine import aio, op
from d_engine.testing import Server

Run = Callable[[Coroutine[Any, Any, None]], None]


@pytest.fixture(params=[asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def run(request: pytest.FixtureRequest) -> Run:
    """Runs a coroutine in an event loop of its own."""

    def run(work: Coroutine[Any, Any, None]) -> None:
        with asyncio.Runner(loop_factory=request.param) as runner:
            runner.run(work)

    return run


def test_calls_go_side_by_side(run: Run, prefix: str) -> None:
    async def work() -> None:
        async with aio.Client(call_timeout=PATIENCE) as client, asyncio.TaskGroup() as group:
            inside = client.namespace(prefix)
            writes = [group.create_task(inside.put(f"{number:04}", str(number))) for number in range(1000)]
            await asyncio.gather(*writes)
            assert [kv.value async for kv in inside.range(limit=2)] == [b"0", b"1"]
            assert await inside.count() == 1000

    run(work())


def test_everything_that_lasts_is_entered_awaited_or_looped_over(run: Run, prefix: str) -> None:
    async def work() -> None:
        async with aio.Client(call_timeout=PATIENCE) as whole:
            client = whole.namespace(prefix)
            async with client.lock("l") as guard, client.keep_lease(20) as lease:
                assert guard.is_held
                assert await client.try_lock("l") is None
                start = (await client.put("k", "v", lease=lease.id)).revision
            async for update in client.watch("k", start=start):
                if any(isinstance(event, d_engine.Delete) for event in update):
                    break
            watch = await client.watch(prefix="")
            await client.put("k", "w")
            async for update in watch:
                if update.events:
                    break
            assert len(update.events) == 1
            async with client.cache(prefix="") as cache:
                assert cache["k"] == b"w"
            async with client.election("e").campaign("me"):
                leader = await client.election("e").leader()
                assert leader is not None

    run(work())


def test_work_that_was_done_counts_when_no_node_answers() -> None:
    async def hold(guard: aio.LockGuard, work: Coroutine[Any, Any, None]) -> None:
        async with guard:
            await work

    async def release_in_vain(guard: aio.LockGuard) -> None:
        with pytest.raises(d_engine.Error):
            await guard.release(timeout=0.01)

    async def work(server: Server) -> None:
        client = aio.Client(*server.endpoints)
        kept, lost = await client.lock("kept", ttl=600), await client.lock("lost", ttl=1)
        given_up = await client.lock("given up", ttl=600)
        server.kill(0)
        # Each waits for a node until its timeout.
        blocks = [hold(kept, asyncio.sleep(0)), hold(given_up, release_in_vain(given_up)), hold(lost, lost.lost())]
        ends = await asyncio.gather(*blocks, return_exceptions=True)
        assert ends[:2] == [None, None]
        assert isinstance(ends[2], d_engine.LeaseNotFound)
        assert not kept.is_held
        await client.close(timeout=0)

    with Server() as server:
        asyncio.run(work(server))


def test_releases_and_proclamations_can_be_cancelled_while_no_node_answers() -> None:
    async def work(server: Server) -> None:
        client = aio.Client(*server.endpoints, call_timeout=PATIENCE)
        guard = await client.lock("lock", ttl=600)
        leadership = await client.election("boss").campaign("me", ttl=600)
        lease = await client.keep_lease(600)
        await client.put("service", "here", lease=lease.id)
        deletions = await client.watch("service", only="deletes")
        server.kill(0)
        proclaims = leadership.proclaim("still me", timeout=PATIENCE)
        releases = [held.release(timeout=PATIENCE) for held in (lease, leadership, guard)]
        for call in (proclaims, *releases):
            task = asyncio.create_task(call)
            # The call is submitted in one round of the loop, and sent in the next.
            await asyncio.sleep(0)
            await asyncio.sleep(0)
            task.cancel()
            with pytest.raises(asyncio.CancelledError) as caught:
                await task
            assert isinstance(caught.value.__cause__, d_engine.Cancelled)
        assert not guard.is_held
        # The releases go on without their tasks. Otherwise the key would last as long as its lease.
        server.restart(0)
        async with asyncio.timeout(PATIENCE):
            while not (await deletions.next()).events:
                pass
        await client.close(timeout=0)

    with Server() as server:
        asyncio.run(work(server))


def test_a_client_that_is_closed_leaves_the_queues_in_which_it_stood() -> None:
    """Otherwise others would wait for its whole time to live."""

    async def leaves(server: Server, witness: aio.Client) -> bool:
        before = await witness.count(prefix="boss/")
        client = aio.Client(*server.endpoints, call_timeout=PATIENCE)
        campaign = asyncio.create_task(client.election("boss").campaign("me", ttl=600))
        while await witness.count(prefix="boss/") == before:
            pass
        server.kill(0)
        campaign.cancel()
        with pytest.raises(asyncio.CancelledError):
            await campaign
        closing = asyncio.create_task(client.close(timeout=0))
        # Closing begins before a node could answer.
        await asyncio.sleep(0)
        server.restart(0)
        await closing
        return await witness.count(prefix="boss/") == before

    async def work(server: Server) -> None:
        async with aio.Client(*server.endpoints, call_timeout=PATIENCE) as witness:
            await witness.election("boss").campaign("first", ttl=600)
            async with asyncio.timeout(PATIENCE):
                # A busy machine may take longer to start a node than closing waits: then the test tries again.
                while not await leaves(server, witness):
                    pass

    with Server() as server:
        asyncio.run(work(server))


def test_a_timeout_is_pythons_own_and_says_what_became_of_the_call(run: Run, prefix: str) -> None:
    async def work() -> None:
        async with aio.Client(call_timeout=PATIENCE) as client, client.lock(prefix):
            limit = asyncio.timeout(None)

            async def end_when_it_stands_in_line() -> None:
                while await client.count(prefix=f"{prefix}/") < 2:
                    pass
                limit.reschedule(0)

            ends = asyncio.create_task(end_when_it_stands_in_line())
            with pytest.raises(TimeoutError) as caught:
                async with limit:
                    await client.lock(prefix)
            await ends
            cancelled = caught.value.__cause__
            assert isinstance(cancelled, asyncio.CancelledError)
            assert isinstance(cancelled.__cause__, d_engine.Cancelled)
            assert cancelled.__cause__.outcome == "not applied"

    run(work())


def test_a_cancelled_write_carries_its_outcome(run: Run, prefix: str) -> None:
    async def work() -> None:
        async with aio.Client(call_timeout=PATIENCE) as client:
            task = asyncio.create_task(client.put(prefix, "v"))
            await asyncio.sleep(0)
            task.cancel()
            with pytest.raises(asyncio.CancelledError) as caught:
                await task
            outcome = caught.value.__cause__
            assert isinstance(outcome, d_engine.Cancelled)
            found = (await client.get(prefix)).value
            assert outcome.outcome == "unknown" or (outcome.outcome == "applied") == (found is not None)

    run(work())


async def answered(asker: aio.Client, call: Coroutine[Any, Any, object]) -> asyncio.Task[object]:
    """Makes a call, and returns once its answer has arrived unread. The client must have made a call before."""
    task = asyncio.create_task(call)
    # The call is submitted in one round of the loop, and sent in the next.
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    # The loop is blocked until the answer arrives, so that it sees the answer and the cancellation at once.
    (queue,) = asker._calls._queues.values()
    assert select.select([queue.native.fileno()], [], [], PATIENCE)[0]
    return task


async def cancel_too_late(asker: aio.Client, call: Coroutine[Any, Any, object], times: int = 1) -> BaseException | None:
    """Cancels a call that has its answer, and returns the cause. The client must have made a call before."""
    task = await answered(asker, call)
    for _ in range(times):
        task.cancel()
        await asyncio.sleep(0)
    with pytest.raises(asyncio.CancelledError) as caught:
        await task
    return caught.value.__cause__


def test_a_call_that_is_cancelled_too_late_says_whether_it_has_written(run: Run, prefix: str) -> None:
    async def work() -> None:
        async with aio.Client(call_timeout=PATIENCE) as whole:
            client = whole.namespace(prefix)
            await client.put("key", "1")
            taken = await client.lock("taken")
            for call, outcome in [
                (client.put("key", "2"), "applied"),
                (client.compare_and_swap("key", "2", "3"), "applied"),
                (client.compare_and_swap("key", "2", "4"), "not applied"),
                (client.txn(then=[op.get("key"), op.put("key", "4")]), "applied"),
                (client.txn(when=[op.missing("key")], then=[op.put("key", "5")]), "not applied"),
                (client.txn(then=[op.get("key")]), "not applied"),
                (client.get("key"), "not applied"),
                (client.try_lock("free"), "not applied"),
                (taken.release(), "applied"),
            ]:
                cancelled = await cancel_too_late(client, call)
                assert isinstance(cancelled, d_engine.Cancelled)
                assert cancelled.outcome == outcome
            async with client.lock("free", timeout=PATIENCE):
                assert (await client.get("key")).value == b"4"

    run(work())


@pytest.mark.parametrize("times", [1, 2], ids=["once", "twice"])
def test_events_that_arrive_as_a_wait_is_cancelled_go_to_the_next_one(
    run: Run, client: d_engine.Client, prefix: str, times: int
) -> None:
    async def work() -> None:
        async with aio.Client(call_timeout=PATIENCE) as whole:
            inside = whole.namespace(prefix)
            written = client.put("key", "v").revision
            watch = await inside.watch("key", start=written)
            await cancel_too_late(inside, watch.next(), times)
            events: list[d_engine.Event] = []
            while watch.revision < written:
                events.extend(await watch.next(timeout=PATIENCE))
            assert len(events) == 1

            with client.election("boss").campaign("me"):
                observer = await inside.election("boss").observe()
                await cancel_too_late(inside, observer.next(), times)
                leader = await observer.next(timeout=PATIENCE)
                assert leader is not None
                assert leader.value == b"me"

    run(work())


def test_a_call_ends_that_is_cancelled_in_each_round_of_the_loop(run: Run, prefix: str) -> None:
    """Tasks are cancelled like this by anyio, until they have ended."""

    async def work() -> None:
        async with aio.Client(call_timeout=PATIENCE) as client:
            watch = await client.watch(prefix)
            for call in (watch.next(), client.put(prefix, "v")):
                task = asyncio.create_task(call)
                # The task has to begin first.
                await asyncio.sleep(0)
                async with asyncio.timeout(PATIENCE):
                    while not task.done():
                        task.cancel()
                        await asyncio.sleep(0)
                with pytest.raises(asyncio.CancelledError) as caught:
                    await task
                assert isinstance(caught.value.__cause__, d_engine.Cancelled)

    run(work())


def test_a_reader_that_takes_over_from_a_cancelled_one_gets_all_in_order(run: Run, prefix: str) -> None:
    async def work() -> None:
        async with aio.Client(call_timeout=PATIENCE) as whole:
            client = whole.namespace(prefix)
            watch = await client.watch("key", start=(await client.put("key", "1")).revision)

            async def read() -> list[bytes]:
                seen: list[bytes] = []
                while len(seen) < 2:
                    update = await watch.next(timeout=PATIENCE)
                    seen.extend(event.kv.value for event in update if isinstance(event, d_engine.Put))
                return seen

            (await answered(client, watch.next())).cancel()
            reader = asyncio.create_task(read())
            await client.put("key", "2")
            assert await reader == [b"1", b"2"]

    run(work())


def test_a_reader_waits_for_its_turn_as_long_as_it_wants_to(run: Run, prefix: str) -> None:
    async def work() -> None:
        async with aio.Client(call_timeout=PATIENCE) as client:
            watch = await client.watch(prefix)

            async def read(timeout: float | None) -> None:
                while True:
                    await watch.next(timeout=timeout)

            readers = [asyncio.create_task(read(None)) for _ in range(2)]
            await asyncio.sleep(0)
            with pytest.raises(d_engine.DeadlineExceeded):
                await read(0.01)
            # First the reader that waits for its turn, then the one whose turn it is.
            for reader in reversed(readers):
                reader.cancel()
                with pytest.raises(asyncio.CancelledError) as caught:
                    await reader
                assert isinstance(caught.value.__cause__, d_engine.Cancelled)

    run(work())


def test_answers_that_cannot_be_read_leave_nobody_waiting(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    class Damaged:
        """A queue that loses its answers."""

        def __init__(self, native: Any) -> None:
            self._native = native

        def drain(self, answers: deque[tuple[int, Any]]) -> bool:
            goes_on: bool = self._native.drain(answers)
            if answers:
                answers.clear()
                raise d_engine.Internal("damaged")
            return goes_on

        def __getattr__(self, name: str) -> Any:
            return getattr(self._native, name)

    async def work() -> None:
        async with aio.Client(call_timeout=PATIENCE) as client:
            await client.get("k")
            (queue,) = client._calls._queues.values()
            monkeypatch.setattr(queue, "native", Damaged(queue.native))
            async with asyncio.timeout(PATIENCE):
                ends = await asyncio.gather(*(client.get("k") for _ in range(3)), return_exceptions=True)
            assert [type(end) for end in ends] == [d_engine.Internal] * 3
            with pytest.raises(d_engine.Closed):
                await client.get("k")

    run(work())


def test_an_error_of_a_signal_handler_takes_no_answer_away(
    run: Run, interrupt_update: Callable[[type[BaseException]], None], prefix: str
) -> None:
    """Event loops log the error."""

    async def work() -> None:
        async with aio.Client(call_timeout=PATIENCE) as client:
            written = (await client.put(prefix, "v")).revision
            watch = await client.watch(prefix, start=written)
            interrupt_update(ValueError)
            events: list[d_engine.Event] = []
            while watch.revision < written:
                events.extend(await watch.next(timeout=PATIENCE))
            assert len(events) == 1

    run(work())


def test_ctrl_c_takes_no_answer_away(interrupt_update: Callable[[type[BaseException]], None], prefix: str) -> None:
    """A notebook runs its loop again."""
    with closing(asyncio.new_event_loop()) as loop:
        client = aio.Client(call_timeout=PATIENCE)
        written = loop.run_until_complete(client.put(prefix, "v")).revision
        watch = loop.run_until_complete(client.watch(prefix, start=written))

        async def read() -> tuple[list[d_engine.Event], bytes | None]:
            events: list[d_engine.Event] = []
            get = asyncio.create_task(client.get(prefix))
            while watch.revision < written:
                events.extend(await watch.next(timeout=PATIENCE))
            return events, (await get).value

        reader = loop.create_task(read())
        interrupt_update(KeyboardInterrupt)
        with pytest.raises(KeyboardInterrupt):
            loop.run_until_complete(reader)
        events, value = loop.run_until_complete(reader)
        assert (len(events), value) == (1, b"v")
        loop.run_until_complete(client.close())


def test_one_client_serves_several_loops(run: Run, prefix: str) -> None:
    client = aio.Client(call_timeout=PATIENCE)

    async def work() -> None:
        await client.put(prefix, "v")

    run(work())
    run(work())
    run(client.close())  # type: ignore[arg-type]


def test_a_client_that_is_forgotten_leaves_the_loop(run: Run, d_engine_server: Server) -> None:
    async def work() -> None:
        async def descriptor() -> int:
            client = aio.Client(*d_engine_server.endpoints, call_timeout=PATIENCE)
            await client.get("k")
            (queue,) = client._calls._queues.values()
            return queue.native.fileno()

        # The system reuses a descriptor once it is closed.
        used: set[int] = set()
        async with asyncio.timeout(PATIENCE):
            while (another := await descriptor()) not in used:
                used.add(another)
                gc.collect()
                await asyncio.sleep(0.01)

    run(work())


def test_a_call_right_before_its_client_closes_has_time_to_finish(run: Run, prefix: str) -> None:
    async def work() -> None:
        for _ in range(20):
            client = aio.Client(call_timeout=PATIENCE)
            put = asyncio.create_task(client.put(prefix, ""))
            await asyncio.sleep(0)
            assert await client.close(timeout=PATIENCE)
            assert (await put).revision > 0

    run(work())


def test_a_cancelled_call_of_a_closed_client_ends(run: Run) -> None:
    async def work() -> None:
        client = aio.Client(call_timeout=PATIENCE)
        await client.get("k")
        await client.close()
        task = asyncio.create_task(client.get("k"))
        await asyncio.sleep(0)
        task.cancel()
        with pytest.raises(asyncio.CancelledError) as caught:
            await task
        assert isinstance(caught.value.__cause__, d_engine.Closed)

    run(work())


def test_a_client_closes_while_the_executor_of_the_loop_is_busy(run: Run) -> None:
    async def work() -> None:
        loop, closed = asyncio.get_running_loop(), threading.Event()
        loop.set_default_executor(ThreadPoolExecutor(1))
        waiter = loop.run_in_executor(None, closed.wait, PATIENCE)
        await aio.Client().close()
        closed.set()
        assert await waiter

    run(work())
