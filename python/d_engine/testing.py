"""Servers and mocks for tests.

>>> from d_engine.testing import Server
>>> with Server() as server, server.client() as client:
...     print(client.put("greeting", "hello").revision)
1

They need the `d-engine` binary: at the path in `D_ENGINE_PROGRAM`, in the virtual environment, or on the `PATH`. pytest
finds the fixture `d_engine_server`, a single-node cluster for the whole test session:

    def test_greeting(d_engine_server):
        with d_engine_server.client() as client:
            client.put("greeting", "hello")
"""

import os
import shutil
import socket
import subprocess
import sysconfig
import tempfile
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

# Kills the node when its standard input ends, which also happens if the test process is killed.
_WITH_US = '"$0" "$@" </dev/null & read _; kill -9 $!; wait'


class _Client(d_engine.Client):
    _reads_environment = False


class _AsyncClient(aio.Client):
    _reads_environment = False


class Server:
    """A local cluster of `nodes` nodes on free ports. It is ready once this returns, and `close` removes it.

    Its nodes and its clients ignore the `D_ENGINE_*` variables of the process, which describe another cluster.
    """

    endpoints: list[str]
    """The addresses of its nodes, for `d_engine.Client`."""

    environment: dict[str, str]
    """Further variables for each node that starts from now on, such as `D_ENGINE_LOG` or configuration keys."""

    def __init__(self, nodes: int = 1, *, environment: Mapping[str, str] | None = None) -> None:
        self.environment = dict(environment or {})
        program = _program()
        self._directory = Path(tempfile.mkdtemp(prefix="d-engine-testing-"))
        self.endpoints = _free_addresses(nodes)
        members = ",".join(f"{node}={address}" for node, address in enumerate(self.endpoints, 1))
        self._commands = [
            [
                *("sh", "-c", _WITH_US, program, "server"),
                *("--node-id", str(node), "--listen-address", address),
                *("--initial-cluster", members, "--data-dir", str(self._directory / str(node))),
            ]
            for node, address in enumerate(self.endpoints, 1)
        ]
        self._processes: list[subprocess.Popen[bytes] | None] = [None] * nodes
        try:
            for node in range(nodes):
                self.restart(node)
            with self.client(call_timeout=PATIENCE) as client:
                client.get("d_engine.testing", consistency="linearizable")
        except BaseException as error:
            for node in range(nodes):
                error.add_note(f"log of node {node + 1}:\n{self.log(node)}")
            self.close()
            raise

    def client(self, *, call_timeout: d_engine.Duration | None = None) -> d_engine.Client:
        """A client of the cluster."""
        return _Client(*self.endpoints, call_timeout=call_timeout)

    def aio_client(self, *, call_timeout: d_engine.Duration | None = None) -> aio.Client:
        """An asyncio client of the cluster."""
        return _AsyncClient(*self.endpoints, call_timeout=call_timeout)

    def kill(self, node: int) -> None:
        """Kills a node (numbered from 0) to simulate a crash."""
        process = self._processes[node]
        if process is not None:
            self._processes[node] = None
            # A line ends it even if forked children hold the pipe open.
            process.communicate(b"\n")

    def restart(self, node: int) -> None:
        """Restarts a killed node with its data."""
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("D_ENGINE_")}
        with self._log(node).open("ab") as log:
            self._processes[node] = subprocess.Popen(
                self._commands[node], stdin=subprocess.PIPE, stdout=log, stderr=log, env=inherited | self.environment
            )

    def log(self, node: int) -> str:
        """The log output of a node."""
        return self._log(node).read_text(errors="replace") if self._log(node).exists() else ""

    def _log(self, node: int) -> Path:
        return self._directory / f"{node + 1}.log"

    def close(self) -> None:
        """Stops the cluster, and deletes its data."""
        for node in range(len(self.endpoints)):
            self.kill(node)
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
            "the d-engine binary was not found: run `make install` in a checkout of d-engine and put the binary on "
            "the PATH, or set D_ENGINE_PROGRAM to its path"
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
