"""Starts the applications of the tests, which talk in lines on standard input and output."""

import os
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Self

from patience import wait_until

from d_engine.testing import Server

ROOT: Path = Path(__file__).parents[3]
# The stages of the clients have compiled into these directories.
NODE: Path = ROOT / "node/target"
CLASSPATH: str = ":".join(f"{ROOT}/kotlin/target/stage/{part}" for part in ("test-classes", "classes", "dependency/*"))
GO_MODULE: Path = ROOT / "go/denginecron"

Command = Sequence[str | Path]


def python(name: str, *arguments: str) -> Command:
    return [sys.executable, Path(__file__).parent / "replicas" / name, *arguments]


def java(main: str, classes: str = CLASSPATH) -> Command:
    return ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", classes, main]


def build_go(source: str | Path, binary: Path) -> Path:
    subprocess.run(["go", "build", "-buildvcs=false", "-ldflags=-w", "-o", binary, source], cwd=GO_MODULE, check=True)
    return binary


def kill_leader(cluster: Server) -> None:
    cluster.kill(cluster.leader())


@contextmanager
def paused(cluster: Server) -> Iterator[None]:
    """Pauses all members, which recover faster from that than from a restart."""
    members = range(len(cluster.endpoints))
    try:
        for member in members:
            cluster.pause(member)
        yield
    finally:
        for member in members:
            cluster.resume(member)


@cache
def _libfaketime() -> str:
    # The command `faketime` fails if a killed process with the same ID has left its shared memory behind.
    found = [path for lib in ("lib*", "lib/*") for path in Path("/usr").glob(f"{lib}/faketime/libfaketimeMT.so.1")]
    assert found, "faketime is not installed: run `make setup`"
    return str(found[0])


class Process:
    """An application whose wall clock is `skew` seconds ahead. It is killed at the end of a `with` block."""

    def __init__(
        self, command: Command, cluster: Server, skew: int = 0, on_line: Callable[[Process, str], None] | None = None
    ) -> None:
        environment = os.environ | {"D_ENGINE_ENDPOINTS": ",".join(cluster.endpoints), "PYTHONUNBUFFERED": "1"}
        if skew:
            environment |= {"LD_PRELOAD": _libfaketime(), "FAKETIME": f"{skew:+}"}
            environment |= {"FAKETIME_DONT_FAKE_MONOTONIC": "1", "FAKETIME_FORCE_MONOTONIC_FIX": "0"}
        self._is_skewed = skew != 0
        self.lines: list[str] = []
        self._log = tempfile.TemporaryFile()  # noqa: SIM115 - `__exit__` closes it.
        pipe = subprocess.PIPE
        self._process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=self._log, env=environment)
        self._reader = threading.Thread(target=self._read, args=[on_line])
        self._reader.start()

    def _read(self, on_line: Callable[[Process, str], None] | None) -> None:
        for line in self._process.stdout or ():
            self.lines.append(line.decode().strip())
            if on_line:
                on_line(self, self.lines[-1])

    def printed(self, start: str) -> list[str]:
        """The rest of each line that begins with `start`."""
        return [line.removeprefix(start) for line in self.lines if line.startswith(start)]

    def expect(self, start: str) -> str:
        """Waits for a line that begins with `start`, and returns its rest."""
        wait_until(lambda: bool(self.printed(start)) or not self._reader.is_alive())
        assert self.printed(start), f"{self._process.args!r} has exited after {self.lines}"
        return self.printed(start)[0]

    def log(self) -> str:
        """The start of its standard error."""
        return os.pread(self._log.fileno(), 1 << 20, 0).decode(errors="replace")

    def proceed(self) -> None:
        """Sends an empty line."""
        assert self._process.stdin is not None
        os.write(self._process.stdin.fileno(), b"\n")

    def kill(self) -> None:
        """Sends SIGKILL."""
        self._process.kill()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with self._process, self._log:
            self.kill()
            self._reader.join()
            sys.stderr.write(self.log())
            if self._is_skewed:
                for name in ("faketime_shm", "sem.faketime_sem"):
                    Path(f"/dev/shm/{name}_{self._process.pid}").unlink(missing_ok=True)
