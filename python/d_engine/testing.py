"""Servers and mocks for tests.

>>> from d_engine.testing import Server
>>> with Server() as server, server.client() as client:
...     print(client.put("greeting", "hello").revision)
1

They need the `d-engine` binary: at the path in `D_ENGINE_PROGRAM`, in the virtual environment, or on the `PATH`. pytest
finds the fixture `d_engine_server`, a new single-node cluster for each test:

    def test_greeting(d_engine_server):
        with d_engine_server.client() as client:
            client.put("greeting", "hello")
"""

import os
import re
import shutil
import signal
import socket
import subprocess
import sysconfig
import tempfile
import time
from collections.abc import Mapping
from contextlib import nullcontext
from pathlib import Path
from types import TracebackType
from typing import Any, Self
from unittest import mock

import d_engine
from d_engine import aio
from d_engine.aio._blocks import AsyncDecorator
from d_engine.aio._opening import opening

PATIENCE = 60
"""How long to wait for a cluster to become ready, in seconds. It is generous, for busy machines."""

_CONFIGURES_A_NODE = re.compile("D_ENGINE_.*|ETCD_.*|CONFIG_PATH")

# Kills the process `$0` when its standard input ends, which happens if the test process is killed.
_WATCHDOG = 'trap "" HUP INT TERM; read _; kill -9 "$0"'


class _Client(d_engine.Client):
    _ignores_environment = True


class _AsyncClient(aio.Client):
    _ignores_environment = True


class _Node:
    """One node, whose process does not outlive the test process."""

    def __init__(self, address: str, command: list[str], log: Path) -> None:
        self.address = address
        self.log = log
        self.is_paused = False
        self._command = command
        # The node and its watchdog, until the node is stopped.
        self._processes: tuple[subprocess.Popen[bytes], subprocess.Popen[bytes]] | None = None
        log.touch()

    @property
    def is_started(self) -> bool:
        return self._processes is not None

    def start(self, environment: Mapping[str, str]) -> None:
        with self.log.open("ab") as log:
            node = subprocess.Popen(self._command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment)
            watchdog = ["/bin/sh", "-c", _WATCHDOG, str(node.pid)]
            self._processes = node, subprocess.Popen(watchdog, stdin=subprocess.PIPE, stdout=log, stderr=log)

    def set_paused(self, is_paused: bool) -> None:
        if self._processes:
            self._processes[0].send_signal(signal.SIGSTOP if is_paused else signal.SIGCONT)
            self.is_paused = is_paused

    def stop(self, how: signal.Signals) -> None:
        if self._processes is None:
            return
        node, watchdog = self._processes
        node.send_signal(how)
        self.set_paused(False)
        node.wait(PATIENCE)
        watchdog.kill()
        watchdog.communicate()
        self._processes = None

    def check(self) -> None:
        """Raises an error with the node's log if it has exited by itself."""
        if self._processes and (status := self._processes[0].poll()) is not None:
            self.stop(signal.SIGKILL)
            log = self.log.read_text(errors="replace")
            raise RuntimeError(f"the node at {self.address} has exited with status {status}:\n{log}")


class Server:
    """A local cluster of `nodes` nodes on free ports. It is ready once this returns, and `close` removes it.

    Nodes are numbered from 0, like `endpoints`. Any other number raises `IndexError`. The nodes and the clients ignore
    the process's variables `D_ENGINE_*`, `ETCD_*` and `CONFIG_PATH`, which are the application's. If a node rejects a
    setting, this raises `RuntimeError` with the node's log.
    """

    endpoints: list[str]
    """The addresses of its nodes, for `d_engine.Client`."""

    settings: dict[str, str]
    """The configuration of each node that starts from now on, such as `{"raft.watch.enabled": "false"}`."""

    client_options: dict[str, Any]
    """The default options of its clients, including that of `leader`, such as `tls` if `settings` enable TLS."""

    def __init__(
        self,
        nodes: int = 1,
        *,
        settings: Mapping[str, str] | None = None,
        client_options: Mapping[str, Any] | None = None,
    ) -> None:
        if nodes < 1:
            raise ValueError(f"a cluster needs at least one node, not {nodes}")
        self.settings = dict(settings or {})
        self.client_options = dict(client_options or {})
        program = _program()
        self._directory = Path(tempfile.mkdtemp(prefix="d-engine-testing-"))
        self.endpoints = _free_addresses(nodes)
        members = ",".join(f"{id}={address}" for id, address in enumerate(self.endpoints, 1))
        self._nodes: list[_Node] = []
        try:
            for id, address in enumerate(self.endpoints, 1):
                command = [program, "server", "--node-id", str(id), "--listen-address", address]
                command += ["--initial-cluster", members, "--data-dir", str(self._directory / str(id))]
                self._nodes.append(_Node(address, command, self._directory / f"{id}.log"))
                self.restart(id - 1)
            self._wait_until_ready()
        except BaseException as error:
            for node in range(len(self._nodes)):
                error.add_note(f"log of node {node}:\n{self.log(node)}")
            self.close()
            raise

    def client(self, *, call_timeout: d_engine.Duration | None = None, **options: Any) -> d_engine.Client:
        """A new client of the cluster, with the options of `d_engine.Client`. The caller closes it."""
        return _Client(self.endpoints, **self._options(call_timeout, options))

    def aio_client(self, *, call_timeout: d_engine.Duration | None = None, **options: Any) -> aio.Client:
        """The same as `client`, for asyncio."""
        return _AsyncClient(self.endpoints, **self._options(call_timeout, options))

    def _options(self, call_timeout: d_engine.Duration | None, options: dict[str, Any]) -> dict[str, Any]:
        return self.client_options | options | ({} if call_timeout is None else {"call_timeout": call_timeout})

    def _wait_until_ready(self) -> None:
        """Waits for every node: one that has not joined yet could not take part in a failover."""
        leader = self._nodes[self.leader()]
        deadline = time.monotonic() + PATIENCE
        with self.client(call_timeout=PATIENCE) as client:
            for node in self._nodes:
                while node is not leader and not (status := client.status(node.address)).ready:
                    if time.monotonic() > deadline:
                        raise RuntimeError(f"the node at {node.address} is not ready: {status.problem}")
                    time.sleep(0.01)

    def leader(self) -> int:
        """Waits for a leader among the nodes that are neither stopped nor paused, and returns its number.

        It raises the client's error after a minute without one, and `RuntimeError` if a node has exited by itself.
        """
        running = [node for node in self._nodes if node.is_started and not node.is_paused]
        if not running:
            raise RuntimeError("the cluster cannot have a leader, because every node is stopped or paused")
        paused = [number for number, node in enumerate(self._nodes) if node.is_paused]
        deadline = time.monotonic() + PATIENCE
        with _Client([node.address for node in running], **self.client_options) as client:
            while True:
                try:
                    # Only the leader serves a lease read. The timeout is short, so that an exit is noticed soon.
                    leader = client.get("d_engine.testing", consistency="lease", timeout=1).header.node_id - 1
                    # A node that was just paused may still respond.
                    if leader not in paused:
                        return leader
                except d_engine.Error as error:
                    for node in running:
                        node.check()
                    if not error.retryable or time.monotonic() > deadline:
                        raise

    def kill(self, node: int) -> None:
        """Kills a node with SIGKILL, as a crash would, and waits for its exit. It does nothing to a stopped node."""
        self._node(node).stop(signal.SIGKILL)

    def stop(self, node: int) -> None:
        """Shuts a node down with SIGTERM, and waits for its exit. It does nothing to a stopped node."""
        self._node(node).stop(signal.SIGTERM)

    def pause(self, node: int) -> None:
        """Freezes a node with SIGSTOP, as a hang would: its connections stay open, but it does not respond."""
        self._node(node).set_paused(True)

    def resume(self, node: int) -> None:
        """Lets a paused node continue."""
        self._node(node).set_paused(False)

    def restart(self, node: int) -> None:
        """Starts a node again with its data, without waiting for it. A running node is killed first."""
        self.kill(node)
        inherited = {name: value for name, value in os.environ.items() if not _CONFIGURES_A_NODE.fullmatch(name)}
        settings = {"D_ENGINE__" + key.upper().replace(".", "__"): value for key, value in self.settings.items()}
        self._node(node).start(inherited | settings)

    def log(self, node: int) -> str:
        """The log output of a node, or empty text after `close`."""
        log = self._node(node).log
        return log.read_text(errors="replace") if log.exists() else ""

    def _node(self, node: int) -> _Node:
        if node not in range(len(self._nodes)):
            raise IndexError(f"the cluster has the nodes 0 to {len(self._nodes) - 1}, not {node!r}")
        return self._nodes[node]

    def close(self) -> None:
        """Kills the nodes, and deletes their data."""
        for node in self._nodes:
            node.stop(signal.SIGKILL)
        shutil.rmtree(self._directory, ignore_errors=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


def mock_aio_client() -> Any:
    """An autospec mock of `d_engine.aio.Client` whose `lock`, `watch` and the like support `await` and `async with`.

    `unittest.mock` can give a method only one of the two, and `create_autospec` alone gives these `async with`. Either
    use yields the method's `return_value`, an autospec mock of the resource.

    >>> import asyncio
    >>> from d_engine.testing import mock_aio_client
    >>> async def work(client) -> None:
    ...     guard = await client.lock("job")
    ...     await guard.release()
    >>> client = mock_aio_client()
    >>> asyncio.run(work(client))
    >>> client.lock.return_value.release.assert_awaited_once()
    """
    client = mock.create_autospec(aio.Client, instance=True)
    client.__aenter__.return_value = client.namespace.return_value = client
    election = client.election.return_value = mock.create_autospec(aio.Election, instance=True)
    _mock_opening(client.cache, aio.Cache)
    _mock_opening(client.cache.return_value.watch, aio.SnapshotWatch)
    _mock_opening(client.keep_lease, aio.KeptLease)
    _mock_opening(client.lock, aio.LockGuard)
    _mock_opening(client.lock_now, aio.LockGuard)
    client.locked.return_value = AsyncDecorator(nullcontext)
    _mock_opening(client.register, aio.Registration)
    _mock_opening(client.semaphore, aio.LockGuard)
    _mock_opening(client.watch, aio.Watch)
    _mock_opening(client.watch_from_snapshot, aio.SnapshotWatch)
    _mock_opening(election.campaign, aio.Leadership)
    _mock_opening(election.observe, aio.Observer)
    return client


def _mock_opening(method: Any, kind: type) -> None:
    async def opens(*_: object, **__: object) -> Any:
        return method.return_value

    resource = method.return_value = mock.create_autospec(kind, instance=True)
    resource.__aenter__.return_value = resource
    method.side_effect = opening(opens)


def _program() -> str:
    # pip installs programs here, which is on the `PATH` only if the virtual environment is activated.
    installed = shutil.which("d-engine", path=sysconfig.get_path("scripts"))
    program = os.environ.get("D_ENGINE_PROGRAM") or installed or shutil.which("d-engine")
    if program is None:
        raise FileNotFoundError(
            "the d-engine binary was not found: run `make demo` in a checkout of d-engine and put its target/bin on "
            "the PATH, or set D_ENGINE_PROGRAM to the binary's path"
        )
    return program


def _free_addresses(count: int) -> list[str]:
    """Loopback addresses with ports that no other program is given in the next minute."""
    addresses: list[str] = []
    for _ in range(count):
        with socket.create_server(("127.0.0.1", 0)) as listening:
            host, port = listening.getsockname()
            # The side that closes a connection first keeps its port in TIME_WAIT for a while. Meanwhile only programs
            # that ask for this very port get it.
            with socket.create_connection((host, port)):
                listening.accept()[0].close()
        addresses.append(f"{host}:{port}")
    return addresses
