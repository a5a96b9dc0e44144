"""What `update` and conditional writes do with Python's values, exceptions, threads and tasks."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from patience import PATIENCE

import d_engine
from d_engine import aio


def count(kv: d_engine.KeyValue | None) -> str:
    return str(int(kv.value) + 1 if kv else 1)


async def count_later(kv: d_engine.KeyValue | None) -> str:
    await asyncio.sleep(0)
    return count(kv)


def test_fifty_threads_and_fifty_tasks_lose_no_update(client: d_engine.Client, prefix: str) -> None:
    async def tasks() -> None:
        async with aio.Client(call_timeout=PATIENCE) as whole:
            await asyncio.gather(*(whole.update(prefix + "n", count_later if n % 2 else count) for n in range(50)))

    with ThreadPoolExecutor(50) as threads:
        updates = [threads.submit(client.update, "n", count) for _ in range(50)]
        asyncio.run(tasks())
    assert all(update.result() for update in updates)
    assert client.get("n").text == "100"


@pytest.mark.parametrize(
    ("function", "message"),
    [(lambda _: None, "returned None"), (lambda _: 1, "not int"), (count_later, "d_engine.aio"), ("2", "callable")],
)
def test_wrong_function_changes_nothing(client: d_engine.Client, function: Any, message: str) -> None:
    client.put("n", "1")
    with pytest.raises(TypeError, match=message) as raised:
        client.update("n", function)
    # The traceback still refers to the first update, which must not keep the key's turn.
    assert raised.tb is not None
    assert client.update("n", count).changed
    assert client.get("n").text == "2"


def test_result_is_true_only_after_a_change(client: d_engine.Client) -> None:
    assert not client.update("n", lambda _: d_engine.DELETE)
    assert client.update("n", lambda _: "")
    kept = client.update("n", lambda _: d_engine.KEEP)
    assert (bool(kept), kept.kv) == (False, client.get("n").kv)
    deleted = client.update("n", lambda _: d_engine.DELETE)
    assert (bool(deleted), deleted.kv) == (True, None)


def test_cancelled_updates_write_nothing_and_pass_their_turn_on(prefix: str) -> None:
    async def main() -> None:
        is_running = asyncio.Event()

        async def hang(_: object) -> str:
            is_running.set()
            return await asyncio.Future[str]()

        async with aio.Client(call_timeout=PATIENCE) as whole:
            client = whole.namespace(prefix)
            running = asyncio.create_task(client.update("n", hang))
            await is_running.wait()
            waiting = asyncio.create_task(client.update("n", hang))
            with pytest.raises(d_engine.DeadlineExceeded):
                await client.update("n", count, timeout=0.05)
            for task in (waiting, running):
                task.cancel()
                with pytest.raises(asyncio.CancelledError) as cancelled:
                    await task
                assert isinstance(cancelled.value.__cause__, d_engine.Cancelled)
                assert cancelled.value.__cause__.outcome == "not applied"
            assert await client.update("n", count)
            assert (await client.get("n")).text == "1"

    asyncio.run(main())


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"if_revision": None}, TypeError),
        ({"if_revision": "1"}, TypeError),
        ({"if_revision": -1}, ValueError),
        ({"if_revision": 1, "return_previous": True}, TypeError),
    ],
)
def test_wrong_condition_never_writes_unconditionally(client: d_engine.Client, options: Any, error: Any) -> None:
    client.put("key", "old")
    with pytest.raises(error):
        client.put("key", "new", **options)
    with pytest.raises(error):
        client.delete("key", **options)
    assert client.get("key").text == "old"


def test_conditional_put_takes_one_condition_and_a_value(client: Any) -> None:
    revision = client.put("key", "old").revision
    with pytest.raises(d_engine.InvalidArgument, match="one condition"):
        client.put("key", "new", if_revision=revision, if_absent=True)
    with pytest.raises(TypeError):
        client.put("key", None, if_revision=revision)
    assert client.get("key").text == "old"
