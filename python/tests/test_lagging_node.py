"""Locks of a client that reaches only a node that has missed their latest change."""

import pytest
from patience import PATIENCE

import d_engine
from d_engine.testing import Server

TTL = 600
"""Nothing may expire on a busy machine."""

UNSERVED = (d_engine.Behind, d_engine.DeadlineExceeded, d_engine.Unavailable)


def leave_only_the_last_node(server: Server) -> None:
    server.kill(0)
    server.kill(1)
    server.restart(2)
    with d_engine.Client(server.endpoints[2], only_endpoints=True, call_timeout=PATIENCE) as client:
        client.count(consistency="eventual")


def test_enforced_eventual_read_does_not_lose_a_lock() -> None:
    with Server(3) as server, d_engine.Client(server.endpoints, only_endpoints=True, call_timeout=PATIENCE) as client:
        wait_for_the_last_node(server)
        server.kill(2)
        lock = client.lock("job", ttl=TTL)
        server.settings["raft.read_consistency.default_policy"] = "EventualConsistency"
        server.settings["raft.read_consistency.allow_client_override"] = "false"
        leave_only_the_last_node(server)
        with pytest.raises(UNSERVED):
            lock.release(timeout=3)
        server.restart(0)
        server.restart(1)
        lock.release(timeout=PATIENCE)
        assert lock.state == "released"


def test_monotonic_read_does_not_show_a_released_lock() -> None:
    with Server(3) as server, d_engine.Client(server.endpoints, monotonic_reads=True, call_timeout=PATIENCE) as client:
        lock = client.lock("job", ttl=TTL)
        wait_for_the_last_node(server)
        server.kill(2)
        lock.release(timeout=PATIENCE)
        leave_only_the_last_node(server)
        with pytest.raises(UNSERVED):
            client.count(consistency="eventual", timeout=3)


def wait_for_the_last_node(server: Server) -> None:
    with d_engine.Client(server.endpoints[2], only_endpoints=True, call_timeout=PATIENCE) as last:
        # After a crash, a node may not know that its latest entries were committed.
        for _ in range(3):
            last.get("marker", consistency="eventual", min_revision=last.put("marker", "").revision)
