"""Keys and transactions, by the blocking client."""

import math
import subprocess
from array import array
from datetime import timedelta

import pytest
from patience import wait_until

import d_engine
from d_engine import op
from d_engine.testing import Server, _program


@pytest.mark.parametrize("data", ["né", b"\xff\x00", bytearray(b"a"), memoryview(b"abc")[1:], array("H", [1, 2]), ""])
def test_text_and_every_buffer_is_a_value(client: d_engine.Client, data: d_engine.Data) -> None:
    client.put(b"key", data)
    expected = data.encode() if isinstance(data, str) else bytes(data)
    assert client.get("key").value == expected


def test_invalid_arguments_are_refused(client: d_engine.Client) -> None:
    with pytest.raises(TypeError, match="not int"):
        client.put("key", 1)  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="-1"):
        client.get("key", timeout=-1)
    with pytest.raises(ValueError, match="linearizable"):
        client.get("key", consistency="strong")  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="prefix="):
        client.delete_range()
    with pytest.raises(TypeError, match="several keys"):
        client.get_many("key")
    with pytest.raises(TypeError, match="must be int, not str"):
        client.get("key", revision="5")  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="not -7"):
        client.put("key", "v", lease=-7)
    with pytest.raises(TypeError, match=r"two keys.*'ab'"):
        client.count(between="ab")  # type: ignore[arg-type]
    with pytest.raises(TypeError, match=r"operations from d_engine\.op, not GetResponse"):
        client.txn(then=[client.get("key")])  # type: ignore[list-item]


def test_arguments_can_be_written_in_several_ways(client: d_engine.Client) -> None:
    lease = client.grant_lease(60)
    assert client.put("a", "", lease=lease, timeout=math.inf).lease == lease.id
    with client.keep_lease(60) as kept:
        assert client.put("b", "", lease=kept).lease == kept.id
        assert client.count(between=["a", None]) == 2  # type: ignore[arg-type]


def test_a_key_can_end_by_itself(client: d_engine.Client) -> None:
    written = client.put("key", "v", ttl=timedelta(seconds=100))
    assert written.lease is not None
    status = client.lease_time_to_live(written.lease, keys=True)
    assert (status.ttl, status.key_count, len(status.keys)) == (100.0, 1, 1)
    assert client.revoke_lease(written.lease).deleted == 1
    assert client.get("key").value is None


def test_ranges_come_in_order_and_whole(client: d_engine.Client) -> None:
    for number in range(5):
        client.put(f"a/{number}", str(number))
    client.put("b", "x" * 700_000)
    client.put("c", "x" * 700_000)
    assert [kv.key for kv in client.range()] == [b"a/0", b"a/1", b"a/2", b"a/3", b"a/4", b"b", b"c"]
    assert [kv.key for kv in client.range(descending=True, limit=3)] == [b"c", b"b", b"a/4"]
    assert [kv.value for kv in client.range(prefix="a/", limit=2, keys_only=True)] == [b"", b""]
    assert list(client.range(limit=0)) == []
    assert [kv.key for kv in client.range(between=("a/3", "b"))] == [b"a/3", b"a/4"]
    assert [kv.key for kv in client.range(between=("b", None), keys_only=True)] == [b"b", b"c"]
    assert client.count(prefix="a/") == 5
    found = client.get_many(["a/3", "none", "a/1"])
    assert ([kv.value for kv in found.kvs], found.values) == ([b"3", b"1"], [b"3", None, b"1"])
    assert client.delete_range(prefix="a/").deleted == 5
    assert client.delete_range(all=True).deleted == 2


def test_pages_continue_at_their_cursor_and_revision(client: d_engine.Client) -> None:
    for key in "abc":
        client.put(key, "")
    first = client.range_page(limit=2)
    client.delete("c")
    last = client.range_page(limit=2, cursor=first.cursor)
    assert [[kv.key for kv in page.kvs] for page in (first, last)] == [[b"a", b"b"], [b"c"]]
    assert (last.cursor, last.revision) == (None, first.revision)
    with pytest.raises(d_engine.InvalidArgument, match="cursor"):
        client.range_page(cursor="?")
    with pytest.raises(ValueError, match="pass None"):
        client.range_page(limit=0)


def test_range_in_a_transaction_is_complete_or_fails(client: d_engine.Client) -> None:
    for number in range(15):
        client.put(f"queue/{number}", "x" * 100_000)
    with pytest.raises(d_engine.InvalidArgument, match="previous"):
        client.txn(then=[op.range(prefix="queue/"), op.delete_range(prefix="queue/")])
    limited, cut = client.txn(then=[op.range(prefix="queue/", limit=2), op.range(prefix="queue/")]).results
    for read in (lambda: cut.kvs, lambda: bool(cut)):
        with pytest.raises(d_engine.InvalidArgument):
            read()
    assert (len(limited.kvs), limited.more) == (2, True)
    assert len(client.delete_range(prefix="queue/", return_previous=True).previous) == 15


def test_a_loop_over_many_keys_can_outlast_the_history(client: d_engine.Client, d_engine_server: Server) -> None:
    def read_slowly(through_compaction: bool) -> list[bytes]:
        for key in "abc":
            client.put(key, "old" + "." * 700_000)
        kvs = client.range(through_compaction=through_compaction)
        read = [next(kvs)]
        client.put("c", "new")
        last = client.put("d", "new").revision
        command = [_program(), "compact", str(last), "--endpoints", *d_engine_server.endpoints]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
        return [kv.key + kv.value[:3] for kv in read + list(kvs)]

    with pytest.raises(d_engine.Compacted):
        read_slowly(False)
    assert read_slowly(True) == [b"aold", b"bold", b"cnew", b"dnew"]


def test_a_result_is_true_if_it_has_found_or_done_something(client: d_engine.Client) -> None:
    assert client.compare_and_swap("key", None, "anna")
    assert not client.compare_and_swap("key", None, "ben")
    for found in (
        client.txn(when=[op.exists("key")]),
        client.get("key"),
        client.get_many(["key", "none"]),
        client.txn(then=[op.range(prefix="key")]).results[0],
        client.status(),
        client.delete("key"),
        client.put("key", ""),
        client.delete_range(prefix="key"),
        client.revoke_lease(client.grant_lease(60).id),
    ):
        assert found
    for nothing in (
        client.txn(when=[op.exists("key")], otherwise=[op.get("key")]),
        client.get("key"),
        client.get_many(["key", "none"]),
        client.txn(then=[op.range(prefix="key")]).results[0],
        client.delete("key"),
        client.delete_range(prefix="key"),
    ):
        assert not nothing


def test_a_namespace_hides_its_prefix(client: d_engine.Client) -> None:
    inside = client.namespace("inside/")
    inside.put("key", "v")
    assert [kv.key for kv in inside.range()] == [b"key"]
    assert client.get("inside/key").value == b"v"


def test_the_cluster_tells_of_itself(client: d_engine.Client) -> None:
    (member,) = client.members().members
    assert member.role == "voter"

    def is_known_to_lead() -> bool:
        leader, status = client.members().leader, client.status()
        others = [status.leader, client.leader, client.status(member.client_address).leader]
        is_ready = (status.role, status.ready, status.problem) == ("leader", True, "")
        return leader is not None and others == [leader] * 3 and is_ready

    # The client learns of the leader in the background, and on a busy machine a node reports now and then that it has
    # no leader.
    wait_until(is_known_to_lead)
    with pytest.raises(d_engine.InvalidArgument):
        client.status("nowhere")
    stats = client.stats()
    assert (stats.failures, stats.in_flight) == (0, 0)
    assert stats.calls >= 3


def test_a_client_has_a_consistency_of_its_own(client: d_engine.Client, prefix: str) -> None:
    written = client.put("key", "v").revision
    options = {"monotonic_reads": True, "sessions": False, "calls_in_flight_max": 1, "bytes_in_flight_max": 1 << 20}
    with d_engine.Client(consistency="eventual", **options) as eventual:  # type: ignore[arg-type]
        assert eventual.get(f"{prefix}key", min_revision=written).value == b"v"
    with pytest.raises(ValueError, match="strong"):
        d_engine.Client(consistency="strong")  # type: ignore[arg-type]
