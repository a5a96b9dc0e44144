"""Everyday mistakes fail clearly, and leave no lock held and no key changed."""

import array
import asyncio
import ctypes
from collections.abc import Iterator
from typing import Any

import pytest
from patience import PATIENCE

import d_engine
from d_engine import aio, op


def test_async_with_on_a_blocking_lock_releases_it(client: d_engine.Client) -> None:
    async def work() -> None:
        guard: Any = client.lock("job")
        async with guard:
            pass

    with pytest.raises(TypeError, match=r"d_engine\.aio"):
        asyncio.run(work())
    client.lock("job", timeout=PATIENCE).release()


def test_plain_with_on_an_asyncio_lock_releases_it(prefix: str) -> None:
    async def work() -> None:
        async with aio.Client(call_timeout=PATIENCE) as client:
            guard: Any = await client.lock(prefix)
            with pytest.raises(TypeError, match="async with"), guard:
                pass
            await client.lock(prefix, timeout=PATIENCE)

    asyncio.run(work())


def test_locked_does_not_wait_when_the_function_is_defined(client: d_engine.Client) -> None:
    with client.lock("job"):

        @client.locked("job", timeout=0)
        def holders(more: int) -> int:
            return client.count(prefix="job/") + more

        with pytest.raises(d_engine.DeadlineExceeded):
            holders(0)
    assert (holders(0), holders(more=10), holders.__name__) == (1, 11, "holders")
    assert client.count(prefix="job/") == 0


def test_locked_needs_a_name(client: Any) -> None:
    with pytest.raises(TypeError):
        client.locked(lambda: None)


def test_lock_is_no_decorator(client: Any) -> None:
    with pytest.raises(TypeError, match=r"@client\.locked"):
        client.lock("job", ttl=600)(print)
    client.lock("job", timeout=PATIENCE).release()
    with pytest.raises(TypeError, match=r"@client\.locked"):
        aio.Client().lock("job")(print)


def test_decorator_rejects_a_function_that_would_run_after_the_release(client: d_engine.Client) -> None:
    async def coroutine() -> None: ...

    def generator() -> Iterator[None]:
        yield

    for function in (coroutine, generator):
        with pytest.raises(TypeError, match="plain functions"):
            client.locked("job")(function)
        assert client.count(prefix="job/") == 0


def test_asyncio_decorator_holds_the_lock_only_during_calls(prefix: str) -> None:
    async def work() -> None:
        async with aio.Client(call_timeout=PATIENCE) as client:

            @client.locked(f"{prefix}job")
            async def holders() -> int:
                return await client.count(prefix=prefix)

            assert await client.count(prefix=prefix) == 0
            assert (await holders(), await holders()) == (1, 1)
            assert await client.count(prefix=prefix) == 0

    asyncio.run(work())


def test_nested_lock_raises_instead_of_hanging(client: d_engine.Client) -> None:
    @client.locked("jobs/a")
    def inner() -> None: ...

    with pytest.raises(RuntimeError, match="not reentrant"):
        client.locked("jobs/a")(inner)()

    with client.lock("jobs/a"):
        for nested in (lambda: client.lock("jobs/a"), lambda: client.namespace("jobs/").lock("a"), inner):
            with pytest.raises(RuntimeError, match="not reentrant"):
                nested()
        assert client.try_lock("jobs/a") is None
        with client.namespace("other/").lock("jobs/a"):
            pass


def test_nested_asyncio_lock_warns_and_can_time_out(prefix: str, caplog: pytest.LogCaptureFixture) -> None:
    async def work() -> None:
        async with aio.Client(call_timeout=PATIENCE) as client, client.lock(prefix), asyncio.timeout(0.1):
            await client.lock(prefix)

    with pytest.raises(TimeoutError):
        asyncio.run(work())
    assert "not reentrant" in caplog.text


def test_timeout_zero_acquires_a_free_lock_and_does_not_wait(client: d_engine.Client, prefix: str) -> None:
    with client.lock("job", timeout=0):
        with pytest.raises(d_engine.DeadlineExceeded, match="already held"):
            client.lock("job", timeout=0)
        assert client.count(prefix="job/") == 1
    client.lock_now("job", timeout=0).release()

    async def work() -> None:
        async with aio.Client(call_timeout=PATIENCE) as other, other.election(prefix).campaign("me", timeout=0):
            pass

    asyncio.run(work())


def test_numbers_and_pointers_are_not_stored_as_memory(client: d_engine.Client) -> None:
    # As numpy's scalars, this view has no dimension.
    for value in (memoryview(ctypes.c_int64(5)), (ctypes.py_object * 2)("a", "b"), (ctypes.c_char_p * 1)(b"a")):
        with pytest.raises(TypeError, match="cannot be a"):
            client.put("key", value)
    client.put("key", ctypes.c_uint8(5))
    assert client.get("key").value == b"\x05"
    vector = array.array("f", [1.0, 2.0])
    client.put("key", vector)
    assert client.get("key").value == vector.tobytes()


def test_empty_prefix_or_bound_deletes_nothing(client: d_engine.Client) -> None:
    client.put("z", "kept")
    mistakes: list[Any] = [{"prefix": ""}, {"between": ("a", "")}, {"between": ("", "zz")}, {"between": ("a", None)}]
    mistakes.append({"from_key": ""})
    for delete_range in (client.delete_range, op.delete_range):
        for keys in mistakes:
            with pytest.raises(d_engine.InvalidArgument, match="all=True"):
                delete_range(**keys)
        with pytest.raises(TypeError, match="in one way"):
            delete_range(prefix="a", all=True)
    assert client.delete_range(from_key="a").deleted == 1


def test_deleting_everything_stays_in_its_namespace(client: d_engine.Client) -> None:
    for key in (b"a/\x00", b"a/\xff", b"b/\xff\xff", b"c/1", b"d"):
        client.put(key, "")
    assert client.namespace("a/").delete_range(all=True).deleted == 2
    assert client.namespace("b/").delete_range(prefix=b"\xff").deleted == 1
    client.namespace("c/").txn(then=[op.txn(then=[op.delete_range(all=True)])])
    assert [kv.key for kv in client.range()] == [b"d"]


def test_namespace_with_an_empty_prefix_does_not_clear_the_store(whole: d_engine.Client) -> None:
    with pytest.raises(d_engine.InvalidArgument, match="prefix is empty"):
        whole.namespace("").txn(otherwise=[op.delete_range(all=True)])


def test_empty_name_is_no_lock(client: d_engine.Client) -> None:
    for acquire in (lambda: client.lock(""), lambda: client.election("").lead("me", print)):
        with pytest.raises(d_engine.InvalidArgument, match="empty"):
            acquire()


def test_option_is_applied_or_rejected(client: Any) -> None:
    with pytest.raises(TypeError, match="cancel_on_loss"):
        client.lock("job", cancel_on_loss=True)
    with pytest.raises(d_engine.InvalidArgument, match="label"):
        client.lock("job", value="mine", label="import")


def test_ttl_zero_is_not_reported_as_one(client: d_engine.Client) -> None:
    with pytest.raises(d_engine.InvalidArgument, match="100") as caught:
        client.put("key", "value", ttl=0)
    assert "is 1" not in str(caught.value)
