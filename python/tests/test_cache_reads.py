"""A cache reuses what it has decoded. That must never show, except in the time and the memory of a read."""

import asyncio
import subprocess
import sys
import textwrap
import threading
import tracemalloc
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from enum import StrEnum
from multiprocessing import get_context

import pytest
from patience import PATIENCE

import d_engine
from d_engine import aio, op

pytestmark = pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning")

AnyCache = d_engine.Cache | aio.Cache

# Each returns the value of the only key, "key", or `None`.
VALUE_READS: list[Callable[[AnyCache], bytes | None]] = [
    lambda cache: cache.get("key"),
    lambda cache: cache.get(b"key"),
    lambda cache: cache.get(bytearray(b"key")),
    lambda cache: cache["key"] if "key" in cache else None,
    lambda cache: None if (text := cache.text("key")) is None else text.encode(),
    lambda cache: None if (kv := cache.kv("key")) is None else kv.value,
    lambda cache: next((kv.value for kv in cache.kvs()), None),
    lambda cache: next(iter(cache.values()), None),
    lambda cache: dict(cache.items()).get(b"key"),
]
READS: list[Callable[[AnyCache], object]] = [
    *VALUE_READS,
    lambda cache: cache["key"],
    len,
    lambda cache: [*iter(cache)],
]

REPEATS = 3
"""A cache keeps the result of a repeated read, so the last of these reads is a hit."""


def assert_value(cache: AnyCache, value: bytes | None) -> None:
    """Checks all kinds of read, and leaves their results kept."""
    for _ in range(REPEATS):
        assert [read(cache) for read in VALUE_READS] == [value] * len(VALUE_READS)
        assert list(cache) == list(cache.keys()) == ([] if value is None else [b"key"])


def put_all(client: d_engine.Client, keys: list[str], value: str) -> int:
    """Writes keys in transactions of 100, and returns the last revision."""
    batches = [keys[at : at + 100] for at in range(0, len(keys), 100)]
    return max(client.txn(then=[op.put(key, value) for key in batch]).revision for batch in batches)


def peak_bytes(work: Callable[[], object]) -> int:
    """The most memory that the Python objects of `work` have used at a time."""
    tracemalloc.start()
    try:
        work()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def test_unchanged_cache_decodes_nothing_again(client: d_engine.Client) -> None:
    client.put("key", "value")
    with client.cache(prefix="") as cache:
        assert_value(cache, b"value")
        assert cache.get("key") is cache["key"]
        assert next(iter(cache)) is next(iter(cache))
        assert next(iter(cache.values())) is next(iter(cache.values()))
        assert cache.kvs()[0].value is cache.kvs()[0].value


def test_reads_show_each_change_once_it_is_awaited(client: d_engine.Client) -> None:
    with client.cache(prefix="") as cache:
        assert_value(cache, None)
        for value in (b"created", b"", b"changed", None, b"created again"):
            written = client.delete("key") if value is None else client.put("key", value)
            cache.wait_for(written.revision, timeout=PATIENCE)
            assert_value(cache, value)


def test_reads_of_asyncio_show_each_change_and_the_close(prefix: str) -> None:
    async def work() -> None:
        async with aio.Client(call_timeout=PATIENCE) as whole:
            client = whole.namespace(prefix)
            cache = await client.cache(prefix="")
            async with cache.watch() as changes:
                for value in (b"created", b"changed"):
                    await client.put("key", value)
                    await changes.next(timeout=PATIENCE)
                    assert_value(cache, value)
        for read in READS:
            with pytest.raises(d_engine.Closed):
                read(cache)

    asyncio.run(work())


def test_kept_key_has_the_revisions_and_the_lease_of_the_store(client: d_engine.Client) -> None:
    client.put("leased", "old")
    client.put("leased", "new", ttl=600)
    client.put("plain", "")
    stored = list(client.range(prefix=""))
    with client.cache(prefix="") as cache:
        for _ in range(REPEATS):
            assert [cache.kv("leased"), cache.kv("plain")] == cache.kvs() == stored


@pytest.mark.parametrize("closed", ["cache", "client"])
def test_kept_results_end_with_the_close(whole: d_engine.Client, client: d_engine.Client, closed: str) -> None:
    client.put("key", "value")
    cache = client.cache(prefix="")
    assert_value(cache, b"value")
    items = cache.items()
    (cache if closed == "cache" else whole).close()
    for read in READS:
        with pytest.raises(d_engine.Closed):
            read(cache)
    assert list(items) == [(b"key", b"value")]


def test_caller_cannot_change_what_others_read(client: d_engine.Client) -> None:
    client.put("key", "value")
    with client.cache(prefix="") as cache:
        for _ in range(REPEATS):
            kvs = cache.kvs()
            for kv in (cache.kv("key"), kvs.pop()):
                object.__setattr__(kv, "value", b"spoilt")
        assert_value(cache, b"value")


def test_key_is_identified_by_its_bytes(client: d_engine.Client) -> None:
    class Setting(StrEnum):
        A = "a"

    class Caseless(str):
        def __eq__(self, other: object) -> bool:
            return self.lower() == str(other).lower()

        def __hash__(self) -> int:
            return hash(self.lower())

    client.put("a", "lower")
    client.put("A", "upper")
    with client.cache(prefix="") as cache:
        buffer = bytearray(b"a")
        for _ in range(REPEATS):
            assert [cache[key] for key in ("a", Setting.A, buffer, memoryview(buffer))] == [b"lower"] * 4
        buffer[:] = b"A"
        assert (cache[buffer], cache[Caseless("A")], cache[b"a"]) == (b"upper", b"upper", b"lower")
        with pytest.raises(TypeError, match="must be str, bytes"):
            cache.get([])  # type: ignore[call-overload]


def test_loop_sees_one_revision_of_many_keys(client: d_engine.Client) -> None:
    keys = [f"{number:03}" for number in range(200)]
    put_all(client, keys, "")
    with client.cache(prefix="") as cache:
        loop = iter(cache)
        first = next(loop)
        cache.wait_for(client.delete_range(prefix="1").revision, timeout=PATIENCE)
        assert [first, *loop] == [key.encode() for key in keys]
        assert len(list(cache)) == 100


def test_first_key_is_read_without_decoding_the_others(client: d_engine.Client) -> None:
    keys = [f"{number:0500}" for number in range(1000)]
    put_all(client, keys, "")
    with client.cache(prefix="") as cache:
        assert peak_bytes(lambda: [next(iter(cache)) for _ in range(REPEATS)]) < len("".join(keys)) / 10


def test_reads_of_absent_keys_use_bounded_memory(client: d_engine.Client) -> None:
    count, size = 10_000, 1000
    with client.cache(prefix="") as cache:
        peak = peak_bytes(lambda: any(cache.get(f"{number:0{size}}") for number in range(count)))
    assert peak < count * size / 4


def test_threads_read_whole_revisions_that_never_go_back(client: d_engine.Client) -> None:
    keys, done = [f"{number:02}" for number in range(40)], threading.Event()
    put_all(client, keys, "0")
    cache = client.cache(prefix="")

    def read() -> None:
        latest = 0
        while not done.is_set():
            (listed,), (in_kvs,) = set(cache.values()), {kv.value for kv in cache.kvs()}
            seen = [latest, int(listed), int(in_kvs), int(cache["00"]), int(cache["39"])]
            assert (seen, len(list(cache))) == (sorted(seen), len(keys))
            latest = seen[-1]

    with cache, ThreadPoolExecutor(3) as threads:
        readers = [threads.submit(read) for _ in range(3)]
        try:
            for number in range(1, 40):
                cache.wait_for(put_all(client, keys, str(number)), timeout=PATIENCE)
                assert {cache.text(key) for key in keys} == {str(number)}
        finally:
            done.set()
        for reader in readers:
            reader.result()


@pytest.mark.parametrize("first", range(len(VALUE_READS)))
def test_child_uses_nothing_that_its_parent_has_kept(client: d_engine.Client, first: int) -> None:
    client.put("key", "parent")
    cache = client.cache(prefix="")
    assert_value(cache, b"parent")

    def work() -> None:
        client.put("key", "child")
        assert VALUE_READS[first](cache) == b"child"
        assert_value(cache, b"child")
        assert cache.get("key") is cache.get("key")
        cache.wait_for(client.put("key", "later").revision, timeout=PATIENCE)
        assert_value(cache, b"later")

    child = get_context("fork").Process(target=work)
    child.start()
    child.join(2 * PATIENCE)
    child.kill()
    assert child.exitcode == 0


def test_text_and_bytes_are_never_compared(client: d_engine.Client, prefix: str) -> None:
    client.put("key", "value")
    program = f"""
        import d_engine
        cache = d_engine.Client(call_timeout={PATIENCE}).namespace({prefix!r}).cache(prefix="")
        assert [cache[key] for key in ["key", b"key"] * {REPEATS}] == [b"value"] * {2 * REPEATS}
    """
    subprocess.run([sys.executable, "-bb", "-c", textwrap.dedent(program)], check=True, timeout=2 * PATIENCE)
