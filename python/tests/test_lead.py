"""What Python adds to `lead`: exceptions, cancellation and `sleep`. The conformance suite has losses and outages."""

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from patience import PATIENCE, wait_until

import d_engine
from d_engine import aio

TTL = 600


def test_failure_is_logged_and_retried_but_not_that_of_stopped_work(
    client: d_engine.Client, caplog: pytest.LogCaptureFixture
) -> None:
    tokens: list[d_engine.FencingToken] = []

    def work(leadership: d_engine.Leadership) -> str:
        tokens.append(leadership.token)
        assert leadership.sleep(0.01)
        if len(tokens) == 1:
            raise KeyError("a bug")
        if len(tokens) < 4:
            client.revoke_lease(leadership)
            leadership.sleep(TTL)
        if len(tokens) == 2:
            raise KeyError("told to stop")
        return f"term {len(tokens)}"

    assert client.election("boss").lead("me", work, ttl=TTL) == "term 4"
    assert (tokens, client.count()) == (sorted(set(tokens)), 0)
    assert [record.exc_info[1].args for record in caplog.records if record.exc_info] == [("a bug",)]


def test_close_stops_the_leader_and_the_standby(client: d_engine.Client, prefix: str) -> None:
    def work(leadership: d_engine.Leadership) -> str:
        own.put("working", "")
        while leadership.sleep(TTL):
            pass
        return "cut short"

    with ThreadPoolExecutor() as threads, d_engine.Client(call_timeout=PATIENCE) as closing:
        own = closing.namespace(prefix)
        candidates = [threads.submit(own.election("boss").lead, "me", work, ttl=TTL) for _ in range(2)]
        wait_until(lambda: client.count() == 3)
    assert [candidate.result() for candidate in candidates] == [None, None]
    wait_until(lambda: client.count(prefix="boss/") == 0)
    assert own.election("boss").lead("me", work) is None


def test_mistakes_are_raised_instead_of_retried(client: Any) -> None:
    async def coroutine(_: object) -> None: ...

    for work in (coroutine, None):
        with pytest.raises(TypeError, match="plain function"):
            client.election("boss").lead("me", work)
    with pytest.raises(d_engine.InvalidArgument):
        client.election("boss").lead("me", print, ttl=0.001)


def run(prefix: str, test: Callable[[aio.Client], Awaitable[None]]) -> None:
    async def main() -> None:
        async with aio.Client(call_timeout=PATIENCE) as client, asyncio.timeout(PATIENCE):
            await test(client.namespace(prefix))

    asyncio.run(main())


@pytest.mark.parametrize("ends", ["cancelled", "raises", "returns", "after a loss"])
def test_cancellation_waits_for_the_work_and_resigns(prefix: str, ends: str, caplog: pytest.LogCaptureFixture) -> None:
    async def test(client: aio.Client) -> None:
        working = asyncio.Event()

        async def work(leadership: aio.Leadership) -> None:
            try:
                working.set()
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                await client.put("cleaned", "up")
                if ends == "after a loss":
                    await client.revoke_lease(leadership)
                    await leadership.lost()
                if ends == "raises":
                    raise KeyError from None
                if ends != "returns":
                    raise

        leader = asyncio.create_task(client.election("boss").lead("me", work, ttl=TTL))
        await working.wait()
        leader.cancel()
        await asyncio.wait([leader])
        assert leader.cancelled()
        assert [kv.key async for kv in client.range()] == [b"cleaned"]

    run(prefix, test)
    assert ("KeyError" in caplog.text) == (ends == "raises")


def test_close_does_not_interrupt_the_cleanup_of_cancelled_work(prefix: str) -> None:
    async def test(_: aio.Client) -> None:
        whole = aio.Client(call_timeout=PATIENCE)
        client, working, steps = whole.namespace(prefix), asyncio.Event(), []

        async def work(leadership: aio.Leadership) -> None:
            try:
                working.set()
                await asyncio.Event().wait()
            finally:
                await leadership.lost()
                steps.append((await client.increment("cleanups")).value)

        leader = asyncio.create_task(client.election("boss").lead("me", work, ttl=TTL))
        await working.wait()
        leader.cancel()
        assert await whole.close(timeout=PATIENCE)
        await asyncio.wait([leader])
        assert (leader.cancelled(), steps) == (True, [1])

    run(prefix, test)


@pytest.mark.parametrize("failure", ["task group", "cancelled task"])
def test_cancellation_inside_the_work_is_a_failure(prefix: str, failure: str) -> None:
    async def test(client: aio.Client) -> None:
        async def work(_: aio.Leadership) -> str:
            if (await client.increment("terms")).value > 1:
                return "finished"
            if failure == "task group":
                async with asyncio.TaskGroup() as tasks:
                    tasks.create_task(client.get("key", revision=2**40))
            task = asyncio.create_task(asyncio.sleep(TTL, "slept"))
            task.cancel()
            return await task

        assert await client.election("boss").lead("me", work, ttl=TTL) == "finished"

    run(prefix, test)


@pytest.mark.parametrize("fails_first", [False, True])
def test_cancellation_is_raised_although_a_task_group_fails(prefix: str, fails_first: bool) -> None:
    async def test(client: aio.Client) -> None:
        async def cancel_and_fail() -> None:
            try:
                await asyncio.Event().wait()
            finally:
                leader.cancel()
                await client.get("key", revision=2**40)

        async def trigger() -> None:
            if fails_first:
                raise KeyError
            leader.cancel()

        async def work(_: aio.Leadership) -> None:
            assert (await client.increment("terms")).value == 1
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(cancel_and_fail())
                tasks.create_task(trigger())

        leader = asyncio.create_task(client.election("boss").lead("me", work, ttl=TTL))
        await asyncio.wait([leader])
        assert leader.cancelled()

    run(prefix, test)
