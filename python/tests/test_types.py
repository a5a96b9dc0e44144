"""A user's program: mypy and pyright check it in strict mode, and it runs."""
# pyright: reportUnnecessaryTypeIgnoreComment=true

import asyncio
from collections.abc import Mapping
from datetime import timedelta
from typing import assert_type

import pytest

import d_engine
from d_engine import aio, op


def test_the_blocking_client_is_typed(prefix: str) -> None:
    with d_engine.connect(call_timeout=timedelta(minutes=1), consistency="linearizable") as whole:
        client = whole.namespace(prefix)
        with client.lock("nightly", ttl=30) as guard:
            assert_type(guard, d_engine.LockGuard)
            start = client.put("a", b"1", return_previous=True)
            assert_type(start.previous, d_engine.KeyValue | None)
        assert_type(client.get("a").value, bytes | None)
        assert_type(client.get("a").text, str | None)
        assert_type(client.put("c", "1", if_absent=True), d_engine.CompareAndSwapResponse)
        assert_type(client.put("c", "1", if_revision=0, ttl=60), d_engine.CompareAndSwapResponse)
        assert_type(client.update("c", lambda kv: kv.value if kv else d_engine.KEEP), d_engine.UpdateResponse)
        assert_type(client.delete("c", if_revision=0), d_engine.CompareAndSwapResponse)
        assert_type(client.delete("c"), d_engine.DeleteResponse)
        assert_type(client.election("boss").lead("me", lambda it: it.token), d_engine.FencingToken | None)
        for kv in client.range(prefix=""):
            assert_type(kv, d_engine.KeyValue)
        for update in client.watch(prefix="", start=start.revision):
            for event in update:
                match event:
                    case d_engine.Put(kv=kv):
                        assert_type(kv.value, bytes)
                    case d_engine.Delete(key=key):
                        assert_type(key, bytes)
            break
        with client.cache(prefix="") as cache:
            mapping: Mapping[bytes, bytes] = cache
            assert_type(cache.get("b", None), bytes | None)
            assert_type(cache.text("b", "default"), str)
            assert b"a" in mapping
        answer = client.txn(when=[op.exists("a")], then=[op.get("a")])
        for result in answer.results:
            if isinstance(result, d_engine.GetResponse):
                assert_type(result.kv, d_engine.KeyValue | None)
        try:
            client.get("a", revision=2**40)
        except d_engine.FutureRevision as error:
            assert_type(error.outcome, d_engine.Outcome)


def test_the_client_for_asyncio_is_typed(prefix: str) -> None:
    async def work() -> None:
        async with aio.connect(call_timeout=60) as whole:
            client = whole.namespace(prefix)
            async with client.lock("nightly") as guard, client.keep_lease(30) as lease:
                assert_type(guard, aio.LockGuard)
                assert_type(lease, aio.KeptLease)
            written = await client.put("a", "1")
            assert_type(written, d_engine.PutResponse)
            assert_type(await client.update("c", lambda _: asyncio.sleep(0, "1")), d_engine.UpdateResponse)
            assert_type(await client.update("c", lambda _: d_engine.DELETE), d_engine.UpdateResponse)
            assert_type((await client.get("a")).value, bytes | None)
            async for kv in client.range(prefix=""):
                assert_type(kv, d_engine.KeyValue)
            async for update in client.watch("a", start=written.revision):
                assert_type(update, d_engine.Update)
                break
            watch = await client.watch("a")
            assert_type(watch, aio.Watch)
            task = asyncio.create_task(client.try_lock("nightly"))
            assert_type(await task, aio.LockGuard | None)
            async with client.election("boss").campaign("me") as lead:
                assert_type(lead, aio.Leadership)
            assert_type(await client.election("boss").lead("me", lambda it: it.sleep(0)), bool | None)

    asyncio.run(work())


def test_type_checkers_report_wrong_arguments(client: d_engine.Client) -> None:
    """The type checkers report an `ignore` without an error."""
    with pytest.raises(TypeError):
        client.put("a", 1)  # type: ignore[call-overload]
    with pytest.raises(ValueError, match="strong"):
        client.get("a", consistency="strong")  # type: ignore[arg-type]
    with pytest.raises(TypeError):
        d_engine.connect(patience=1)  # type: ignore[call-arg]
