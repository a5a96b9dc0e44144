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
import shutil
import sysconfig
import time
from collections.abc import Mapping
from contextlib import nullcontext
from types import TracebackType
from typing import Any, Self
from unittest import mock

import d_engine
from d_engine import aio
from d_engine._launcher import Launcher
from d_engine.aio._blocks import AsyncDecorator
from d_engine.aio._opening import opening

PATIENCE = 60
"""How long to wait for a leader, in seconds. It is generous, for busy machines."""


class _Client(d_engine.Client):
    _ignores_environment = True


class _AsyncClient(aio.Client):
    _ignores_environment = True


class Server:
    """A local cluster of `nodes` nodes on free ports. It is ready once this returns, and `close` removes it.

    Nodes are numbered from 0, like `endpoints`. Any other number raises `IndexError`. The nodes and the clients ignore
    the process's variables `D_ENGINE_*`, `ETCD_*` and `CONFIG_PATH`, which are the application's. If a node rejects a
    setting, this raises `RuntimeError` with the node's log.

    The cluster ends with the process that has started it, and only that process can control the nodes.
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
        self._launcher = Launcher(_program(), nodes, self.settings)
        self.endpoints = list(self._launcher.endpoints)

    def client(self, *, call_timeout: d_engine.Duration | None = None, **options: Any) -> d_engine.Client:
        """A new client of the cluster, with the options of `d_engine.Client`. The caller closes it."""
        return _Client(self.endpoints, **self._options(call_timeout, options))

    def aio_client(self, *, call_timeout: d_engine.Duration | None = None, **options: Any) -> aio.Client:
        """The same as `client`, for asyncio."""
        return _AsyncClient(self.endpoints, **self._options(call_timeout, options))

    def _options(self, call_timeout: d_engine.Duration | None, options: dict[str, Any]) -> dict[str, Any]:
        return self.client_options | options | ({} if call_timeout is None else {"call_timeout": call_timeout})

    def leader(self) -> int:
        """Waits for a leader among the nodes that are neither stopped nor paused, and returns its number.

        It raises the client's error after a minute without one, and `RuntimeError` if a node has exited by itself.
        """
        states = zip(self._launcher.endpoints, self._launcher.states(), strict=True)
        running = [address for address, state in states if state == "running"]
        if not running:
            self._raise_if_a_node_has_failed()
            raise RuntimeError("the cluster cannot have a leader, because every node is stopped or paused")
        deadline = time.monotonic() + PATIENCE
        with _Client(running, **self.client_options) as client:
            while True:
                try:
                    # Only the leader serves a lease read. The timeout is short, so that an exit is noticed soon.
                    return client.get("d_engine.testing", consistency="lease", timeout=1).header.node_id - 1
                except d_engine.Error as error:
                    self._raise_if_a_node_has_failed()
                    if not error.retryable or time.monotonic() > deadline:
                        raise

    def _raise_if_a_node_has_failed(self) -> None:
        for node, state in enumerate(self._launcher.states()):
            if state == "failed":
                # From now on it counts as stopped, so that it is reported once.
                self.kill(node)
                raise RuntimeError(f"node {node} has exited:\n{self.log(node)}")

    def kill(self, node: int) -> None:
        """Kills a node with SIGKILL, as a crash would, and waits for its exit. It does nothing to a stopped node."""
        self._launcher.send(f"kill {self._checked(node)}")

    def stop(self, node: int) -> None:
        """Shuts a node down with SIGTERM, and waits for its exit. It does nothing to a stopped node."""
        self._launcher.send(f"stop {self._checked(node)}")

    def pause(self, node: int) -> None:
        """Freezes a node with SIGSTOP, as a hang would: its connections stay open, but it does not respond."""
        self._launcher.send(f"pause {self._checked(node)}")

    def resume(self, node: int) -> None:
        """Lets a paused node continue."""
        self._launcher.send(f"resume {self._checked(node)}")

    def restart(self, node: int) -> None:
        """Starts a node again with its data, without waiting for it. A running node is killed first."""
        self._launcher.restart(self._checked(node), self.settings)

    def log(self, node: int) -> str:
        """The log output of a node, or empty text after `close`."""
        return self._launcher.log(self._checked(node))

    def _checked(self, node: int) -> int:
        if node not in range(count := len(self._launcher.endpoints)):
            raise IndexError(f"the cluster has the nodes 0 to {count - 1}, not {node!r}")
        return int(node)

    def close(self) -> None:
        """Kills the nodes, and deletes their data."""
        self._launcher.close()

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
