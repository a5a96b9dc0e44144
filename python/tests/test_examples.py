"""The examples, and those in the docstrings of the package, do what their pages say."""

import doctest
import importlib
import os
import pkgutil
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from fcntl import F_SETPIPE_SZ, fcntl
from pathlib import Path
from typing import Any

import psycopg
import pytest
from patience import PATIENCE, wait_until

import d_engine
from d_engine.testing import Server, _program

EXAMPLES = Path(__file__).parents[2] / "examples"


@pytest.mark.parametrize("module", [name for _, name, _ in pkgutil.walk_packages(d_engine.__path__, "d_engine.")])
def test_every_example_of_the_documentation_runs(module: str) -> None:
    failed, _ = doctest.testmod(importlib.import_module(module))
    assert failed == 0


@contextmanager
def in_time(*processes: subprocess.Popen[Any], progress: Callable[[], int] = lambda: 0) -> Iterator[None]:
    """Kills processes at the end, or once `progress` stops growing, so that no test waits for their output forever."""
    ended, hung = threading.Event(), threading.Event()

    def supervise() -> None:
        before = progress()
        while not ended.wait(PATIENCE):
            if progress() == before:
                hung.set()
                break
            before = progress()
        for process in processes:
            process.kill()

    supervisor = threading.Thread(target=supervise)
    supervisor.start()
    try:
        yield
    finally:
        ended.set()
        supervisor.join()
        # Otherwise it would look as if they had exited by themselves.
        assert not hung.is_set(), f"the test killed its processes after {PATIENCE} seconds without progress"


def discovery(cluster: Server, *arguments: str) -> subprocess.Popen[str]:
    """Starts the example of service discovery."""
    command = [sys.executable, str(EXAMPLES / "service-discovery-python/discovery.py"), *arguments]
    environment = os.environ | {"D_ENGINE_ENDPOINTS": ",".join(cluster.endpoints)}
    return subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment)


def test_service_discovery_survives_a_failover() -> None:
    registered: dict[str, str] = {}
    reached: list[dict[str, str]] = []

    def follow_until(expected: dict[str, str]) -> None:
        """Reads changes until the registry is as expected. On a slow machine, a lease may be lost and come back."""
        assert watcher.stdout is not None
        while registered != expected:
            match watcher.stdout.readline().split():
                case ["+", key, address]:
                    registered[key] = address
                case ["-", key]:
                    del registered[key]
                case other:
                    pytest.fail(f"{other} after {registered}")
        reached.append(expected)

    with Server(3) as cluster, ExitStack() as ends:
        watcher = discovery(cluster, "watch", "api")
        first = discovery(cluster, "register", "api", "node1", "10.0.0.1:80")
        ends.enter_context(in_time(watcher, first, progress=reached.__len__))
        follow_until({"services/api/node1": "10.0.0.1:80"})
        with cluster.client(call_timeout=PATIENCE) as client:
            # An election may be in progress.
            deadline = time.monotonic() + PATIENCE
            while (leader := client.members().leader) is None:
                assert time.monotonic() < deadline, "there is no leader"
        cluster.kill(leader.id - 1)
        second = discovery(cluster, "register", "api", "node2", "10.0.0.2:80")
        ends.enter_context(in_time(second, progress=reached.__len__))
        follow_until({"services/api/node1": "10.0.0.1:80", "services/api/node2": "10.0.0.2:80"})
        first.kill()
        follow_until({"services/api/node2": "10.0.0.2:80"})
        second.send_signal(signal.SIGINT)
        follow_until({})
        watcher.send_signal(signal.SIGINT)
        for process in (first, second, watcher):
            process.wait(PATIENCE)


def test_a_watcher_that_was_away_for_longer_than_the_history_tells_who_has_gone() -> None:
    with Server() as cluster, cluster.client(call_timeout=PATIENCE) as client:
        client.put("services/api/node1", "10.0.0.1:80")
        watcher = discovery(cluster, "watch", "api")
        assert watcher.stdout is not None
        with in_time(watcher):
            assert watcher.stdout.readline() == "+ services/api/node1 10.0.0.1:80\n"
            # The following changes must not reach it through its present connection.
            watcher.send_signal(signal.SIGSTOP)
            cluster.kill(0)
            cluster.restart(0)
            client.delete("services/api/node1")
            last = client.put("services/api/node2", "10.0.0.2:80").revision
            options = ["--timeout", f"{PATIENCE}s", "--endpoints", *cluster.endpoints]
            subprocess.run([_program(), "compact", str(last), *options], check=True)
            watcher.send_signal(signal.SIGCONT)
            assert watcher.stdout.readline() == "- services/api/node1\n"
            assert watcher.stdout.readline() == "+ services/api/node2 10.0.0.2:80\n"


@pytest.fixture
def database(tmp_path: Path) -> Iterator[str]:
    """A PostgreSQL server of its own."""
    programs = Path(subprocess.getoutput("pg_config --bindir 2>/dev/null"))
    # PostgreSQL refuses to run as root.
    user = "nobody" if os.getuid() == 0 else None
    for folder in (tmp_path, *list(tmp_path.parents)[:2]):
        folder.chmod(0o755)
    data = tmp_path / "data"
    data.mkdir()
    if user:
        shutil.chown(data, user)
    initdb = [programs / "initdb", "--no-sync", "-A", "trust", "-U", "test", data]
    subprocess.run(initdb, check=True, stdout=subprocess.DEVNULL, user=user)
    # On a busy disk, a thousand commits with fsync would take minutes.
    settings = ["-c", "listen_addresses=", "-c", "fsync=off"]
    server = subprocess.Popen([programs / "postgres", "-D", data, "-k", data, *settings], user=user)
    address = f"postgresql://test@/postgres?host={data}"

    def is_ready() -> bool:
        assert server.poll() is None
        return psycopg.pq.PGconn.ping(address.encode()) == psycopg.pq.Ping.OK

    try:
        wait_until(is_ready)
        yield address
    finally:
        server.send_signal(signal.SIGQUIT)
        server.wait(PATIENCE)


@pytest.mark.parametrize("end", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "asleep"])
def test_a_job_goes_on_with_another_worker(database: str, end: signal.Signals) -> None:
    steps = 1000
    command = [sys.executable, str(EXAMPLES / "worker-python/worker.py"), "job", str(steps)]
    reading, writing = os.pipe()
    # A worker blocks once it has filled the pipe, until this test reads.
    fcntl(reading, F_SETPIPE_SZ, 4096)
    # Unbuffered, a line and its end would be two writes, with output of the other worker in between.
    environment = os.environ | {"DATABASE": database, "PYTHONUNBUFFERED": ""}
    workers = [subprocess.Popen(command, stdout=writing, env=environment) for _ in range(2)]
    os.close(writing)
    said: list[list[str]] = []

    def steps_done() -> list[tuple[int, int]]:
        """The steps in their order, each with its worker."""
        return [(int(words[-1]), int(words[0])) for words in said if "step" in words]

    with in_time(*workers, progress=lambda: len(steps_done())), os.fdopen(reading) as lines:
        said.append(next(lines).split())
        (first,) = (worker for worker in workers if worker.pid == steps_done()[0][1])
        first.send_signal(end)
        while steps_done()[-1][1] == first.pid:
            said.append(next(lines).split())
        if end == signal.SIGSTOP:
            first.send_signal(signal.SIGCONT)
        else:
            # To the worker this looks like a restart of PostgreSQL.
            with psycopg.connect(database) as connection:
                others = "backend_type = 'client backend' AND pid <> pg_backend_pid()"
                connection.execute(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE {others}")
        for line in lines:
            said.append(line.split())
        for worker in workers:
            assert worker.wait(PATIENCE) == (-end if worker is first and end == signal.SIGKILL else 0)
    numbers = [step for step, _ in steps_done()]
    assert len(numbers) == len(set(numbers)), "a step was done twice"
    assert max(numbers) == steps
    with psycopg.connect(database) as connection:
        assert connection.execute("SELECT count(*) FROM results").fetchall() == [(steps,)], "a result is there twice"
    # A worker may also say so before it is killed, if the machine has stalled for longer than the TTL.
    assert end == signal.SIGKILL or [str(first.pid), "was", "replaced"] in said
