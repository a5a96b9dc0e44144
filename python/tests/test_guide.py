"""Type-checks every Python block of docs/guides/python.md, and runs it against a server."""

import os
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from addresses import free_addresses
from patience import PATIENCE

import d_engine
from d_engine.testing import Server, _program

PACKAGE = Path(__file__).parents[1]
SIGTERM = signal.SIGTERM
SECURE = "Install and connect 2"

GIVEN = {"jobs/1": "queued", "settings/theme": "dark", "seats/taken": "not a number"}
"""The keys that exist before the blocks run."""

STEPS: dict[str, list[str | signal.Signals | Callable[[d_engine.Client], object]]] = {
    "Install and connect 1": ["hello"],
    SECURE: [],
    "Read, write and list 1": ["admin", "None", "users/ada admin", "users/bob guest"],
    "Read, write and list 2": ["jobs/1", "None"],
    "Read the history of a key 1": ["None by None at None", "4 by None at None", r"complete after revision \d+"],
    "Change a value safely 1": ["ada is the owner", "bob is the owner", "1"],
    "Change a value safely 2": ["True"],
    "Change a value safely 3": ["saved", "changed since it was read"],
    "Follow changes 1": [
        "found jobs/1 queued",
        lambda client: client.put("jobs/1", "done"),
        "written jobs/1 done",
        lambda client: client.delete("jobs/1"),
        "deleted jobs/1",
        SIGTERM,
    ],
    "Follow changes 2": ["dark"],
    "Register a service 1": ["services/api/node1 is at 10.0.0.1:80"],
    "Hold a lock 1": ["writing, with the fencing token .+", "saved"],
    "Lead 1": ["sending, with the fencing token .+", SIGTERM],
    "Check readiness, locks and jobs 1": [".+", ".*full.* with 0 waiters"],
    "Handle errors 1": ["not booked, and safe to repeat: .+"],
    "Test your application 1": [],
    "Test your application 2": [],
    "asyncio 1": ["sending, with the fencing token .+", SIGTERM],
    "asyncio 2": ["writing, with the fencing token .+"],
    "gunicorn, Celery and gevent 1": ["sending the report"],
}
"""For each block, by heading and position: the patterns of the lines that it prints, and what the test does between."""

PRELUDE = f"""\
import signal, sys
import d_engine
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
client = d_engine.Client(call_timeout={PATIENCE})
"""
"""What the guide leaves out of a block that is no complete program."""


def programs() -> dict[str, str]:
    """The blocks of the guide as programs, with the keys of `STEPS`."""
    guide = (PACKAGE.parent / "docs/guides/python.md").read_text()
    found = {}
    for section in re.split(r"^##+ ", guide, flags=re.M):
        heading = section.partition("\n")[0]
        for position, code in enumerate(re.findall(r"^```python\n(.*?)^```", section, re.M | re.S), 1):
            if "@app.task" in code:  # Celery has no type annotations. A direct call needs no broker.
                code = f"# mypy: allow-untyped-decorators\n{code}send_report()\n"
            is_complete = "import d_engine" in code or "def test_" in code
            found[f"{heading} {position}"] = code if is_complete else PRELUDE + code
    return found


@contextmanager
def running(command: list[str], directory: Path, env: dict[str, str]) -> Iterator[subprocess.Popen[str]]:
    """A process that is killed at the end of the block, or if it hangs."""
    with subprocess.Popen(command, cwd=directory, env=env, stdout=subprocess.PIPE, text=True) as process:
        watchdog = threading.Timer(2 * PATIENCE, process.kill)
        watchdog.start()
        try:
            yield process
        finally:
            watchdog.cancel()
            process.kill()


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    """A server for the guide alone, whose keys have no prefix."""
    with Server() as server, server.client(call_timeout=PATIENCE) as client:
        for key, value in GIVEN.items():
            client.put(key, value)
        yield server


def test_every_block_has_steps() -> None:
    assert list(programs()) == list(STEPS)


def test_blocks_pass_strict_mypy(tmp_path: Path) -> None:
    files = {tmp_path / (re.sub(r"\W+", "_", name) + ".py"): code for name, code in programs().items()}
    for file, code in files.items():
        file.write_text(code)
    mypy = [sys.executable, "-m", "mypy", "--strict", f"--cache-dir={tmp_path}/cache"]
    subprocess.run([*mypy, *files], cwd=PACKAGE, check=True)


@pytest.mark.parametrize("name", [name for name in STEPS if name != SECURE])
def test_block_runs(name: str, server: Server, tmp_path: Path) -> None:
    code = programs()[name]
    (tmp_path / "block.py").write_text(code)
    runner = ["-m", "pytest", "-p", "d_engine.pytest_plugin"] if "def test_" in code else []
    env = os.environ | {"D_ENGINE_ENDPOINTS": server.endpoints[0], "PYTHONPATH": str(PACKAGE)}
    with (
        running([sys.executable, "-u", *runner, "block.py"], tmp_path, env) as process,
        server.client(call_timeout=PATIENCE) as client,
    ):
        assert process.stdout
        for step in STEPS[name]:
            if isinstance(step, str):
                assert re.fullmatch(step, process.stdout.readline().rstrip())
            elif isinstance(step, signal.Signals):
                process.send_signal(step)
            else:
                step(client)
        rest = process.stdout.read()
        assert process.wait() == 0, rest


def test_block_connects_with_tls_and_a_user(tmp_path: Path) -> None:
    [address] = free_addresses(1)
    env = os.environ | {"D_ENGINE_ENDPOINTS": address, "PYTHONPATH": str(PACKAGE), "BILLING_PASSWORD": "secret"}

    def cli(arguments: str) -> str:
        command = [_program(), *arguments.split()]
        return subprocess.check_output(command, cwd=tmp_path, env=env, input="secret", text=True)

    cli(f"init {address} --dir .")
    cli("cert client billing --dir .")
    cli("member new-cluster --data-dir n1/data")
    config = tmp_path / "n1/node.toml"
    config.write_text(config.read_text().partition("[monitoring]")[0])  # Its port may be taken.
    admin = f"--timeout {PATIENCE}s --tls-ca admin/peer-ca.pem --tls-cert admin/cert.pem --tls-key admin/key.pem"
    with running([_program(), "server", "--config", str(config)], tmp_path, env):
        cli(f"{admin} user add root --no-password --role root")
        cli(f"{admin} user add billing --new-password-file - --role root")
        cli(f"{admin} auth enable")
        code, replaced = re.subn(r"db1\.example\.org:9081", address, programs()[SECURE])
        assert replaced == 1
        subprocess.run([sys.executable, "-c", code], cwd=tmp_path, env=env, check=True, timeout=PATIENCE)
        assert "EUR" in cli(f"{admin} kv get billing/currency")
