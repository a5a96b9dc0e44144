"""The server for the tests of an application."""

import asyncio
import os
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from patience import PATIENCE, wait_until
from programs import ends_well, python

import d_engine
from d_engine.testing import Server


def test_server_and_its_clients_ignore_the_variables_of_the_application(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("TLS_CA", "USER", "PASSWORD_FILE", "ENDPOINTS", "ONLY_ENDPOINTS", "_TLS__CERT_FILE"):
        monkeypatch.setenv(f"D_ENGINE_{name}", "/nowhere")
    monkeypatch.setenv("CONFIG_PATH", "/nowhere")
    monkeypatch.setenv("ETCD_CLIENT_CERT_AUTH", "true")

    async def read() -> str | None:
        async with server.aio_client(call_timeout=PATIENCE) as client:
            return (await client.get("key")).text

    with Server() as server, server.client(call_timeout=PATIENCE) as client:
        client.put("key", "value")
        assert asyncio.run(read()) == "value"


@pytest.mark.parametrize("fault", [Server.kill, Server.stop, Server.pause])
def test_fault_of_the_leader_causes_a_failover(fault: Callable[[Server, int], None]) -> None:
    with Server(3) as cluster, cluster.client(call_timeout=PATIENCE) as client:
        client.put("key", "value")
        first = cluster.leader()
        fault(cluster, first)
        second = cluster.leader()
        assert second != first
        (cluster.resume if fault is Server.pause else cluster.restart)(first)
        # The quorum now needs the first leader.
        cluster.kill(second)
        assert client.get("key").text == "value"


def test_leader_can_be_killed_right_after_the_start() -> None:
    with Server(3) as cluster:
        first = cluster.leader()
        cluster.kill(first)
        assert cluster.leader() != first


def test_node_can_be_stopped_and_restarted_in_any_state() -> None:
    with Server() as server, server.client(call_timeout=PATIENCE) as client:
        client.put("key", "value")
        server.restart(0)
        assert client.get("key").text == "value"
        server.pause(0)
        for step in (server.stop, server.stop, server.kill, server.pause, server.resume):
            step(0)
        assert "stopped" in server.log(0).splitlines()[-1]
        with pytest.raises(RuntimeError, match="stopped or paused"):
            server.leader()
        server.restart(0)
        assert server.leader() == 0
        for node in (-1, 1):
            with pytest.raises(IndexError):
                server.kill(node)
        server.pause(0)
    assert not is_listening(server.endpoints[0])


def test_settings_reach_the_nodes() -> None:
    with (
        Server(settings={"raft.watch.enabled": "false"}) as server,
        server.client(call_timeout=PATIENCE) as client,
        pytest.raises(d_engine.FailedPrecondition),
    ):
        client.watch("key")
    with pytest.raises(RuntimeError, match=r"raft\.watch\.enabled"):
        Server(settings={"raft.watch.enabled": "perhaps"})


def test_paused_node_ends_with_a_killed_test_process(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    program = """
        from d_engine.testing import Server
        server = Server()
        server.pause(0)
        print(server.endpoints[0], flush=True)
        input()
    """
    with python(program) as process:
        assert process.stdout is not None
        address = process.stdout.readline().strip()
        assert is_listening(address)
        process.kill()
    wait_until(lambda: not is_listening(address))


def test_forked_child_neither_ends_the_cluster_nor_keeps_it_alive() -> None:
    program = """
        import os, sys
        from d_engine.testing import Server
        server = Server()
        if os.fork() == 0:
            assert server.leader() == 0
            server.close()
            os._exit(0)
        assert os.wait()[1] == 0 and server.leader() == 0
        if os.fork() == 0:
            print(server.endpoints[0], flush=True)
        sys.stdin.read()
    """
    with python(program) as process:
        assert process.stdout is not None
        address = process.stdout.readline().strip()
        assert is_listening(address)
        process.kill()
        wait_until(lambda: not is_listening(address))


def test_cluster_outlasts_ctrl_c_during_a_command() -> None:
    program = """
        import os, signal, threading
        from d_engine.testing import Server
        os.setpgid(0, 0)
        with Server(3) as server:
            try:
                threading.Timer(0.01, os.killpg, [0, signal.SIGINT]).start()
                while True:
                    server.restart(0)
            except KeyboardInterrupt:
                server.kill(0)
            assert server.leader() != 0
    """
    ends_well(python(program), 3 * PATIENCE)


def test_leader_shows_the_log_of_a_node_that_fails_at_its_restart() -> None:
    with Server() as server:
        server.settings["raft.watch.enabled"] = "two\nlines of text"
        server.restart(0)
        with pytest.raises(RuntimeError, match="lines of text"):
            server.leader()
        server.settings.clear()
        server.restart(0)
        assert server.leader() == 0


def test_old_binary_gets_an_error_that_names_the_version(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    old = tmp_path / "d-engine"
    old.write_text("#!/bin/sh\necho 'unrecognized subcommand' >&2\nexit 2\n")
    old.chmod(0o755)
    monkeypatch.setenv("D_ENGINE_PROGRAM", str(old))
    with pytest.raises(RuntimeError, match=r"(?s)0\.10\.0 or later.*unrecognized subcommand"):
        Server()


def test_fixture_gives_each_test_an_empty_store(tmp_path: Path) -> None:
    (tmp_path / "test_twice.py").write_text(f"""
import pytest

@pytest.mark.parametrize("attempt", [1, 2])
def test_first_owner(d_engine_server, attempt):
    with d_engine_server.client(call_timeout={PATIENCE}) as client:
        assert client.put("owner", "ada", if_absent=True)
""")
    environment = os.environ | {"PYTHONPATH": str(Path(d_engine.__file__).parents[1])}
    command = [sys.executable, "-m", "pytest", "-p", "d_engine.pytest_plugin"]
    subprocess.run(command, cwd=tmp_path, env=environment, check=True)


def is_listening(address: str) -> bool:
    host, port = address.split(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0
