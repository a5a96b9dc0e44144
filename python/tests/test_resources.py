"""Watches, caches, leases, locks and elections, by the blocking client."""

import gc
import logging
import pydoc
import queue
import signal
import threading
import time
import weakref
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from patience import PATIENCE, wait_until

import d_engine
from d_engine import aio, op
from d_engine.testing import Server

READS: list[Callable[[d_engine.Cache], object]] = [
    len,
    list,
    lambda cache: cache.get("a", b"default"),
    lambda cache: cache.text("a"),
    lambda cache: "a" in cache,
]


def test_a_watch_is_a_loop(client: d_engine.Client) -> None:
    watch = client.watch("key", only="deletes")
    client.put("key", "")
    client.delete("key")
    update = next(iter(watch))
    assert isinstance(update.events[0], d_engine.Delete)
    with pytest.raises(TimeoutError):
        watch.next(timeout=0.01)
    watch.close()
    with pytest.raises(d_engine.Closed):
        watch.next()


def test_a_watch_returns_only_with_changes_and_still_advances(client: d_engine.Client) -> None:
    with client.watch("key") as watch, client.watch("key", progress=True) as all_progress:
        other = client.put("other", "").revision

        def has_advanced() -> bool:
            with pytest.raises(TimeoutError):
                watch.next(timeout=0.1)
            return watch.revision >= other

        wait_until(has_advanced)
        assert all_progress.next(timeout=PATIENCE).events == []


def test_the_loop_of_another_thread_ends_with_what_it_reads(client: d_engine.Client) -> None:
    def read(reader: Iterator[object]) -> None:
        for _ in reader:
            pass

    with ThreadPoolExecutor() as threads:
        with client.watch("key") as watch, client.election("boss").observe() as observer:
            loops = [threads.submit(read, reader) for reader in (watch, observer)]
        for loop in loops:
            loop.result(PATIENCE)


def test_ctrl_c_takes_no_update_away(client: d_engine.Client) -> None:
    watch = client.watch("key")
    written: list[int] = []
    # `Thread.start` does not survive an interrupt, so the signal waits for its end.
    started: queue.SimpleQueue[None] = queue.SimpleQueue()

    def interrupt() -> None:
        started.get()
        signal.raise_signal(signal.SIGINT)
        # The update may arrive before the waiting thread handles signals, which it does only now and then.
        written.append(client.put("key", "v").revision)

    def read(interrupts: threading.Thread) -> None:
        interrupts.start()
        started.put(None)
        for _ in watch:
            pass

    # Each time the signal interrupts the reader at another place.
    for _ in range(20):
        interrupts = threading.Thread(target=interrupt)
        with pytest.raises(KeyboardInterrupt):
            read(interrupts)
        interrupts.join(PATIENCE)
        events: list[d_engine.Event] = []
        while watch.revision < written[-1]:
            events.extend(watch.next(timeout=PATIENCE))
        assert len(events) == 1


@pytest.mark.parametrize("raised", [KeyboardInterrupt, TimeoutError])
def test_a_signal_takes_no_update_away_that_came(
    client: d_engine.Client, interrupt_update: Callable[[type[BaseException]], None], raised: type[BaseException]
) -> None:
    written = client.put("key", "v").revision
    watch = client.watch("key", start=written)
    interrupt_update(raised)
    with pytest.raises(raised):
        watch.next()
    events: list[d_engine.Event] = []
    while watch.revision < written:
        events.extend(watch.next(timeout=PATIENCE))
    assert len(events) == 1


def test_nothing_is_missed_after_a_snapshot(client: d_engine.Client) -> None:
    client.put("a", "1")
    with client.watch_from_snapshot(prefix="") as snapshot:
        later = client.put("b", "2").revision
        assert [kv.key for kv in snapshot.kvs] == [b"a"]
        events: list[d_engine.Event] = []
        while snapshot.revision < later:
            events.extend(snapshot.next(timeout=PATIENCE))
    assert [event.kv.key for event in events if isinstance(event, d_engine.Put)] == [b"b"]


def test_a_cache_is_a_mapping(client: d_engine.Client) -> None:
    client.put("a", "1")
    with client.cache(prefix="") as cache:
        assert dict(cache.items()) == {b"a": b"1"}
        assert (cache["a"], cache.get("none"), cache.get("none", 0), len(cache)) == (b"1", None, 0, 1)
        assert b"a" in cache
        assert b"none" not in cache
        written = client.put("b", "2").revision
        cache.wait_for(written, timeout=PATIENCE)
        assert list(cache.items()) == [(b"a", b"1"), (b"b", b"2")]
        assert cache.state == "fresh"
        assert cache.revision >= written
        found = cache.kv("b")
        assert found is not None
        assert found.mod_revision == written
        with pytest.raises(KeyError):
            cache["none"]


def test_closed_cache_passes_no_key_off_as_absent(client: d_engine.Client) -> None:
    with client.cache(prefix="") as cache:
        pass
    for read in READS:
        with pytest.raises(d_engine.Closed):
            read(cache)
    assert (cache.state, cache.error, cache.is_loaded) == ("ended", None, False)


def test_cache_of_a_closed_client_serves_no_frozen_values(whole: d_engine.Client, client: d_engine.Client) -> None:
    client.put("a", "1")
    cache = client.cache(prefix="")
    whole.close()
    for read in READS:
        with pytest.raises(d_engine.Closed):
            read(cache)


def test_cache_rejects_a_key_outside_its_range(client: d_engine.Client) -> None:
    client.put("features/checkout", "on")
    with client.cache(prefix="settings/") as cache:
        for read in (cache.get, cache.text, cache.kv, cache.__getitem__, cache.__contains__):
            with pytest.raises(d_engine.InvalidArgument, match="features/checkout"):
                read("features/checkout")
        assert (cache.text("settings/theme", "light"), len(cache)) == ("light", 0)


def test_lazy_cache_loads_once_the_cluster_is_up() -> None:
    with Server() as server, server.client(call_timeout=PATIENCE) as client:
        client.put("a", "1")
        server.kill(0)
        cache = client.cache(prefix="", lazy=True)
        assert (cache.is_loaded, cache.state, cache.error) == (False, "stale", None)
        for read in READS:
            with pytest.raises(d_engine.Unavailable, match="not loaded"):
                read(cache)
        with pytest.raises(d_engine.DeadlineExceeded):
            cache.wait_loaded(timeout=0.01)
        server.restart(0)
        cache.wait_loaded(timeout=PATIENCE)
        assert (cache.is_loaded, cache.text("a")) == (True, "1")


def test_values_are_also_text(client: d_engine.Client) -> None:
    client.put("a", "ä")
    client.put("binary", b"\xff")
    assert (client.get("a").text, client.get("none").text) == ("ä", None)
    assert client.get_many(["none", "a"]).texts == [None, "ä"]
    with client.cache(prefix="") as cache, client.election("boss").campaign("me"):
        assert (cache.text("a"), cache.text("none"), cache.text("none", 0)) == ("ä", None, 0)
        leader = client.election("boss").leader()
        assert leader is not None
        assert leader.text == "me"
        with pytest.raises(UnicodeDecodeError):
            cache.text("binary", "not the default")


def test_objects_describe_themselves(client: d_engine.Client, d_engine_server: Server) -> None:
    with d_engine.Client(*d_engine_server.endpoints) as other:
        pass
    assert repr(other.namespace("a/")) == f"<Client {d_engine_server.endpoints[0]} namespace='a/' closed>"
    with client.cache(prefix="a/") as cache, client.watch("key") as watch, client.register("me", "") as registration:
        assert repr(cache).startswith("<Cache prefix='a/' ")
        assert repr(watch) == f"<Watch key='key' open at revision {watch.revision}>"
        assert repr(registration).startswith("<Registration 'me' ")
    with client.lock("job", ttl=600) as guard:
        assert repr(guard) == f"<LockGuard 'job' token={guard.token} held>"
    assert repr(cache) == "<Cache prefix='a/' closed>"
    for connect in (d_engine.connect, aio.connect):
        assert "connect(\n    *endpoints: str" in pydoc.plain(pydoc.render_doc(connect))


def test_the_timeout_of_what_reads_many_pages_is_that_of_the_whole(client: d_engine.Client) -> None:
    for number in range(32):
        client.put(f"{number}", b"x" * 1_000_000)

    def is_cut_off(read: Callable[..., d_engine.Cache | d_engine.SnapshotWatch]) -> bool:
        begun = time.monotonic()
        read(prefix="", timeout=PATIENCE).close()
        # Enough for any one of the 32 pages.
        too_little = (time.monotonic() - begun) / 4
        try:
            read(prefix="", timeout=too_little).close()
        except TimeoutError:
            return True
        return False

    # The machine may have become faster after the measurement.
    assert any(is_cut_off(client.cache) for _ in range(10))
    assert any(is_cut_off(client.watch_from_snapshot) for _ in range(10))
    client.delete_range(all=True)


def test_a_loop_over_a_cache_goes_on_when_keys_are_deleted(client: d_engine.Client) -> None:
    client.put("a", "1")
    client.put("b", "2")
    with client.cache(prefix="") as cache:
        items, values = iter(cache.items()), iter(cache.values())
        assert (next(items), next(values)) == ((b"a", b"1"), b"1")
        cache.wait_for(client.delete("b").revision, timeout=PATIENCE)
        assert b"b" not in cache
        assert (list(items), list(values)) == ([(b"b", b"2")], [b"2"])


def test_a_lease_lasts_as_long_as_its_block(client: d_engine.Client) -> None:
    with client.keep_lease(30) as lease:
        client.put("service", "here", lease=lease.id)
        assert (lease.is_held, lease.ttl) == (True, 30.0)
        assert lease.id in [known.id for known in client.leases()]
    assert not lease.is_held
    assert client.get("service").value is None
    lease.lost(timeout=PATIENCE)


def test_one_holds_a_lock_at_a_time(client: d_engine.Client) -> None:
    with client.lock("nightly") as guard:
        assert guard.is_held
        assert client.try_lock("nightly") is None
        with pytest.raises(TimeoutError):
            client.lock("nightly", timeout=0.1)
    assert not guard.is_held
    with client.lock("nightly", timeout=PATIENCE) as later:
        assert later.token > guard.token
        assert str(later.token) == str(later.token.revision)
        assert {later.token._replace(epoch=7)} == {later.token}


def test_a_lock_that_is_taken_can_be_an_error(client: d_engine.Client) -> None:
    with client.lock_now("nightly") as guard:
        with pytest.raises(d_engine.Locked), client.lock_now("nightly"):
            pytest.fail("two hold it")
        assert guard.is_held


def test_a_block_does_not_begin_with_a_lock_that_was_lost(client: d_engine.Client) -> None:
    guard = client.lock("nightly", ttl=600)
    client.revoke_lease(guard.lease)
    wait_until(lambda: not guard.is_held)
    with pytest.raises(d_engine.LeaseNotFound, match="before the block began"), guard:
        pytest.fail("what was done since then was not protected")


def test_a_client_that_is_closed_releases_its_locks(client: d_engine.Client, prefix: str) -> None:
    with d_engine.Client(call_timeout=PATIENCE) as other:
        inside = other.namespace(prefix)
        guard, leadership = inside.lock("closed", ttl=600), inside.election("boss").campaign("me", ttl=600)
    assert (guard.is_held, leadership.is_held, client.count()) == (False, False, 0)


def test_only_who_still_holds_a_lock_or_leads_can_write(client: d_engine.Client) -> None:
    guard, leadership = client.lock("nightly"), client.election("boss").campaign("me")

    def written() -> list[bool]:
        conditions = [guard.still_held, leadership.still_leads]
        return [client.txn(when=[held], then=[op.put("report", "")]).succeeded for held in conditions]

    assert written() == [True, True]
    guard.release()
    assert written() == [False, True]
    leadership.release()
    assert written() == [False, False]
    with pytest.raises(TypeError, match="only the server can evaluate"):
        bool(guard.still_held)


def test_a_lock_lasts_as_long_as_its_client_without_a_variable(client: d_engine.Client, prefix: str) -> None:
    with d_engine.Client(call_timeout=PATIENCE) as other:
        other.lock(f"{prefix}singleton", ttl=600)
        gc.collect()
        assert client.try_lock("singleton") is None
    client.lock("singleton", timeout=PATIENCE).release()


def test_a_client_that_is_closed_leaves_the_queues_in_which_it_stands(client: d_engine.Client, prefix: str) -> None:
    with ThreadPoolExecutor() as threads, client.lock("closed"):
        with d_engine.Client(call_timeout=PATIENCE) as other:
            waiting = threads.submit(other.namespace(prefix).lock, "closed", ttl=600)
            wait_until(lambda: client.count(prefix="closed/") == 2)
        with pytest.raises(d_engine.Closed):
            waiting.result(PATIENCE)
        assert client.count(prefix="closed/") == 1


def test_lost_leases_take_no_memory(client: d_engine.Client) -> None:
    def lose() -> weakref.ref[d_engine.KeptLease]:
        lease = client.keep_lease(0.1)
        with suppress(d_engine.LeaseNotFound):
            client.revoke_lease(lease.id)
        lease.lost(timeout=PATIENCE)
        return weakref.ref(lease)

    lost = [lose() for _ in range(4)]
    gc.collect()
    assert lost[0]() is None


def test_a_wait_for_a_lock_outlasts_an_outage() -> None:
    # The outage lasts for two thirds of the TTL or more, which is longer than the timeout of the waiter's requests.
    with (
        Server() as server,
        server.client(call_timeout=PATIENCE) as client,
        server.client(call_timeout=4) as waiter,
        ThreadPoolExecutor() as threads,
    ):
        held = client.lock("nightly", ttl=8)
        waiting = threads.submit(waiter.lock, "nightly", ttl=8, timeout=PATIENCE)
        wait_until(lambda: len(list(client.range(prefix="nightly/"))) == 2)
        server.kill(0)
        wait_until(lambda: not held.is_held)
        server.restart(0)
        waiting.result().release(timeout=PATIENCE)


def test_a_release_that_timed_out_is_completed_by_the_next_one(client: d_engine.Client) -> None:
    lease = client.keep_lease(600)
    with pytest.raises(TimeoutError):
        # No node can answer within 0 seconds.
        lease.release(timeout=0)
    assert not lease.is_held
    lease.release()
    with pytest.raises(d_engine.LeaseNotFound):
        client.renew_lease(lease.id)


def test_an_exception_in_the_block_releases_the_lock(client: d_engine.Client) -> None:
    with pytest.raises(KeyError), client.lock("nightly"):
        raise KeyError
    free = client.try_lock("nightly")
    assert free is not None
    free.release()


def test_a_block_says_that_others_may_have_had_its_lock(client: d_engine.Client) -> None:
    with (
        pytest.raises(d_engine.LeaseNotFound, match="another client may have held it"),
        client.lock("nightly") as guard,
    ):
        client.revoke_lease(guard.lease)
    with pytest.raises(d_engine.LeaseNotFound) as caught, client.lock("nightly") as guard:
        raise KeyError(client.revoke_lease(guard.lease))
    assert isinstance(caught.value.__cause__, KeyError)


def test_a_leader_is_seen_by_all(client: d_engine.Client) -> None:
    election = client.election("boss")
    assert election.leader() is None
    seen: list[bytes | None] = []
    observer = election.observe()

    def observe() -> None:
        for leader in observer:
            seen.append(leader.value if leader else None)
            if seen[-1:] == [None] and len(seen) > 1:
                return

    thread = threading.Thread(target=observe)
    thread.start()
    with election.campaign("me") as leadership:
        wait_until(lambda: b"me" in seen)
        leadership.proclaim("still me")
        wait_until(lambda: b"still me" in seen)
        leader = election.leader()
        assert leader is not None
        assert (leader.value, leader.token) == (b"still me", leadership.token)
    thread.join(PATIENCE)
    assert seen[-1] is None


@pytest.mark.usefixtures("_found_by_examples")
def test_the_log_names_the_leader(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "d_engine")
    with d_engine.Client(call_timeout=PATIENCE) as client:
        client.put("logged", "")
        wait_until(lambda: "the leader is node 1" in caplog.text)
