"""The example `web-python` goes through a deployment's ordinary life under gunicorn and Celery."""

import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest
from patience import PATIENCE, wait_until

import d_engine
from d_engine.testing import Server

EXAMPLE = Path(__file__).parents[2] / "examples/web-python"
# Longer than the test, so only a release lets a successor in.
TTL = 3600


class Service:
    """A master process and its workers. Whatever is left of them is killed when `stack` ends."""

    def __init__(self, stack: ExitStack, name: str, *command: str, descriptors: tuple[int, ...] = ()) -> None:
        self._log = Path(f"{name}.log")
        with self._log.open("wb") as log:
            self.master = subprocess.Popen(
                [sys.executable, "-m", *command], stdout=log, stderr=log, pass_fds=descriptors, start_new_session=True
            )
        stack.callback(self._kill)

    def _kill(self) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self.master.pid, signal.SIGKILL)
        self.master.wait()
        print(f"{self._log}:\n{self.log()}")

    def log(self) -> str:
        """The output of all its processes."""
        return self._log.read_text()

    def expect_clean_exit(self) -> None:
        """A master exits with 0 even if a worker has failed, but it logs that as an error."""
        assert self.master.wait(PATIENCE) == 0
        assert [line for line in self.log().splitlines() if "Traceback" in line or "ERROR" in line] == []


class Web(Service):
    """gunicorn, on a socket that accepts connections from the start."""

    def __init__(self, stack: ExitStack, name: str, workers: int) -> None:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self._address = listener.getsockname()
            options = [f"--bind=fd://{listener.fileno()}", f"--workers={workers}", "--no-control-socket"]
            options += [f"--timeout={TTL}", f"--graceful-timeout={TTL}"]
            super().__init__(stack, name, "gunicorn", "--preload", *options, descriptors=(listener.fileno(),))

    def visit(self) -> str:
        """The status and the text of the page."""
        with closing(HTTPConnection(*self._address, timeout=PATIENCE)) as connection:
            connection.request("GET", "/")
            response = connection.getresponse()
            return f"{response.status} {response.read().decode()}"

    def workers(self) -> set[int]:
        """The IDs of its worker processes."""
        return set(map(int, subprocess.getoutput(f"pgrep --parent {self.master.pid}").split()))


@contextmanager
def stopped(cluster: Server) -> Iterator[None]:
    for node in range(len(cluster.endpoints)):
        cluster.kill(node)
    yield
    for node in range(len(cluster.endpoints)):
        cluster.restart(node)


def candidates(client: d_engine.Client) -> set[int]:
    return {int(kv.value) for kv in client.range(prefix="scheduler/")}


def leader(client: d_engine.Client) -> int | None:
    elected = client.election("scheduler").leader()
    return None if elected is None else int(elected.value)


def expect_work(client: d_engine.Client, web: Web, greeting: str) -> None:
    """A new setting reaches the page, and a report that the leader schedules from now on."""
    client.put("settings/greeting", greeting)
    wait_until(lambda: web.visit().startswith(f"200 {greeting}, visitor "))
    wait_until(lambda: client.get("report").text == f"{greeting}: {client.increment('visits', 0).value} visits")


def test_application_survives_an_outage_a_reload_a_failover_and_sigterm(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(shutil.copytree(EXAMPLE, tmp_path / "example", ignore=shutil.ignore_patterns("tasks.db*")))
    with Server(3) as cluster, cluster.client(call_timeout=PATIENCE) as client, ExitStack() as stack:
        monkeypatch.setenv("D_ENGINE_ENDPOINTS", ",".join(cluster.endpoints))
        monkeypatch.setenv("TTL", str(TTL))
        client.put("settings/report_seconds", "0.5")

        with stopped(cluster):
            celery = Service(stack, "celery", "celery", "--app=app:tasks", "worker", "--concurrency=2", "-l", "INFO")
            first = Web(stack, "first", workers=2)
            assert first.visit().startswith("503 ")
            wait_until(lambda: " ready." in celery.log())
        wait_until(lambda: len(candidates(client)) == 2)
        expect_work(client, first, "started")

        replaced = candidates(client)
        first.master.send_signal(signal.SIGHUP)
        wait_until(lambda: len(now := candidates(client)) == 2 and now.isdisjoint(replaced))
        expect_work(client, first, "reloaded")

        second = Web(stack, "second", workers=1)
        wait_until(lambda: len(candidates(client)) == 3)
        before = leader(client)
        assert before in first.workers()
        cluster.kill(cluster.leader())
        expect_work(client, first, "failed over")
        assert leader(client) == before

        first.master.terminate()
        first.expect_clean_exit()
        wait_until(lambda: candidates(client) == second.workers())
        expect_work(client, second, "handed over")

        # Both workers are inside a task when Celery gets SIGTERM.
        with client.lock("reporting", ttl=TTL):
            wait_until(lambda: client.count(prefix="reporting/") == 3)
            client.delete("report")
            celery.master.terminate()
            wait_until(lambda: "Warm shutdown" in celery.log())
            assert not client.get("report")
        celery.expect_clean_exit()
        assert client.get("report")

        client.put("settings/report_seconds", "often")
        wait_until(lambda: "ignoring the setting report_seconds" in second.log())
        assert second.visit().startswith("200 handed over, ")
        second.master.terminate()
        second.expect_clean_exit()
        wait_until(lambda: client.count(prefix="scheduler/") + client.count(prefix="reporting/") == 0)
