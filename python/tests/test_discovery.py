"""What Python adds to registrations and to the watch of a cache: blocks, loops and garbage collection."""

import gc

import pytest
from patience import PATIENCE

import d_engine


def test_a_registration_ends_with_its_block(client: d_engine.Client) -> None:
    with client.watch("a", only="deletes") as deletions:
        with client.register("a", "one", ttl=600) as registration:
            states = registration.states()
            assert next(states) == "registered"
        assert list(states) == ["closed"]
        deletions.next(timeout=PATIENCE)
    with pytest.raises(d_engine.Closed), registration:
        pass


def test_a_registration_needs_no_variable(client: d_engine.Client) -> None:
    client.register("a", "one", ttl=600)
    gc.collect()
    with client.watch("a", only="puts") as puts:
        client.delete("a")
        puts.next(timeout=PATIENCE)


def test_the_watch_of_a_cache_starts_with_its_keys_and_keeps_it_open(client: d_engine.Client) -> None:
    client.put("a", "one")
    with client.cache(prefix="").watch() as changes:
        gc.collect()
        client.put("a", "two")
        (event,) = changes.next(timeout=PATIENCE)
        assert isinstance(event, d_engine.Put)
        assert (event.kv.key, event.kv.value, [event.previous]) == (b"a", b"two", changes.kvs)
