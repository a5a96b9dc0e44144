"""The process `d-engine test-cluster`, which runs the nodes of `testing.Server`.

docs/internals/clients.md has its protocol.
"""

import json
import os
import shutil
import tempfile
import threading
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from subprocess import PIPE, Popen
from typing import IO, cast


class Launcher:
    """A cluster whose nodes are all ready once this returns."""

    def __init__(self, program: str, nodes: int, settings: Mapping[str, str]) -> None:
        options = [f"--setting={key}={os.fsdecode(value)}" for key, value in settings.items()]
        self._owner = os.getpid()
        self._states = ["running"] * nodes
        self._is_closed = False
        # Held from a command until its response. Reentrant, because a signal handler may close the cluster.
        self._turn = threading.RLock()
        # More than one after an exception, such as KeyboardInterrupt, has interrupted the wait for a response.
        self._responses_due = 0
        self._directory = Path(tempfile.mkdtemp(prefix="d-engine-testing-"))
        command = [program, "test-cluster", f"--directory={self._directory}", f"--nodes={nodes}", *options]
        try:
            self._process = Popen(command, bufsize=0, stdin=PIPE, stdout=PIPE, stderr=PIPE)
        except BaseException:
            self._directory.rmdir()
            raise
        self._input = cast("IO[bytes]", self._process.stdin)
        self._output = cast("IO[bytes]", self._process.stdout)
        try:
            self.endpoints = self._read_endpoints(program)
        except BaseException:
            self.close()
            raise

    def _read_endpoints(self, program: str) -> list[str]:
        first = self._output.readline()
        if first.startswith(b"ready "):
            return first.decode().split()[2].split(",")
        rest, errors = self._process.communicate()
        if first == b"failed\n":
            raise RuntimeError(f"the cluster did not start: {rest.decode(errors='replace')}")
        printed = (first + rest + errors).decode(errors="replace")
        raise RuntimeError(
            f"{program} did not start a test cluster, which needs d-engine 0.10.0 or later. It printed:\n{printed}"
        )

    def states(self) -> list[str]:
        """The state of each node. A forked child gets those from the time of the fork."""
        if os.getpid() == self._owner:
            self.send("status")
        return ["stopped"] * len(self._states) if self._is_closed else self._states

    def restart(self, node: int, settings: Mapping[str, str]) -> None:
        if self._is_closed:
            raise RuntimeError("the test cluster was closed")
        self.send(f"restart {node} {json.dumps({key: os.fsdecode(value) for key, value in settings.items()})}")

    def send(self, command: str) -> None:
        """Runs a command. After `close`, it does nothing."""
        if os.getpid() != self._owner:
            raise RuntimeError("only the process that has started a test cluster can control its nodes")
        with self._turn:
            if self._is_closed:
                return
            self._write(command)
            self._responses_due += 1
            response = b""
            while self._responses_due:
                response = self._output.readline()
                self._responses_due -= 1
            word, _, rest = response.decode().strip().partition(" ")
            if word == "ok":
                self._states = rest.split()
            elif not self._is_closed:
                raise RuntimeError(rest or "the test cluster has ended")

    def _write(self, command: str) -> None:
        # The pipe is broken or closed once the process has ended, which the next read shows.
        with suppress(BrokenPipeError, ValueError):
            self._input.write(f"{command}\n".encode())

    def log(self, node: int) -> str:
        try:
            return (self._directory / f"node-{node + 1}.log").read_text(errors="replace")
        except FileNotFoundError:
            return ""

    def close(self) -> None:
        """Ends the nodes and deletes their data. A forked child leaves the cluster to its parent."""
        if os.getpid() != self._owner:
            return
        self._is_closed = True
        # This also ends a command that another thread waits for.
        self._write("close")
        with self._turn, self._process:
            self._process.wait()
        shutil.rmtree(self._directory, ignore_errors=True)
