"""Compares rate limiters on d-engine and on Redis: `compare.py SECONDS WORKER.mjs`. bench/README.md has the method.

A worker gets a URI and settings in JSON. It prints a line when it is ready, starts when it has read one, and then
prints the outcome of each request in order: `+` for allowed, `-` for rejected and `!` for an error.
"""

import json
import os
import socket
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from pathlib import Path

from d_engine.testing import Server

PROCESSES: int = 3
IN_FLIGHT: int = 16
LIMIT: int = 1000
REQUESTS_PER_KEY: int = 500
"""Each process moves to the next key after this many requests, so that all of them keep racing for a limit."""

Store = tuple[str, Callable[[], None]]
"""A URI, and a function that kills the server that accepts writes and restarts it at once."""


@contextmanager
def d_engine() -> Iterator[Store]:
    """Runs three members."""
    with Server(3) as cluster, cluster.client() as client:

        def crash() -> None:
            client.put("leader", "found")
            assert client.leader is not None
            node = client.leader.id - 1
            cluster.kill(node)
            cluster.restart(node)

        yield f"d-engine://{','.join(cluster.endpoints)}", crash


@contextmanager
def redis(*options: str) -> Iterator[Store]:
    """Runs one server."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    with tempfile.TemporaryDirectory() as directory, ExitStack() as running:

        def restart() -> None:
            running.close()
            command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--dir", directory, *options]
            server = running.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
            running.callback(server.kill)
            if not any("Ready to accept connections" in line for line in server.stdout or ()):
                sys.exit(f"{command} has exited")

        restart()
        yield f"redis://127.0.0.1:{port}", restart


def measure(worker: list[str], store: AbstractContextManager[Store], seconds: float, crashes: bool) -> tuple[int, str]:
    """Returns the decisions per second, and the cells for wrong decisions and errors."""
    settings = json.dumps({"seconds": seconds, "inFlight": IN_FLIGHT, "limit": LIMIT, "perKey": REQUESTS_PER_KEY})
    keys: defaultdict[int, Counter[str]] = defaultdict(Counter)
    with store as (uri, crash), ExitStack() as stack:
        command, pipe = [*worker, uri, settings], subprocess.PIPE
        workers = [stack.enter_context(subprocess.Popen(command, stdin=pipe, stdout=pipe)) for _ in range(PROCESSES)]
        for process in workers:
            stack.callback(process.kill)
            if not (process.stdout and process.stdout.readline()):
                sys.exit(f"{worker} did not start")
        for process in workers:
            assert process.stdin is not None
            os.write(process.stdin.fileno(), b"\n")
        if crashes:
            time.sleep(seconds / 2)
            crash()
        for process in workers:
            for index, outcome in enumerate(process.communicate()[0].decode().strip()):
                keys[index // REQUESTS_PER_KEY][outcome] += 1
            if process.returncode:
                sys.exit(f"{worker} has failed")
    total = sum(keys.values(), Counter[str]())
    too_many = sum(max(key["+"] - LIMIT, 0) for key in keys.values())
    # A request that failed may have been counted.
    too_few = sum(min(key["-"], max(LIMIT - key["+"] - key["!"], 0)) for key in keys.values())
    return round((total["+"] + total["-"]) / seconds), f"{too_many + too_few} | {total['!']}"


def main() -> None:
    """Prints a Markdown table."""
    seconds = float(sys.argv[1])
    workers = {
        "limits": [sys.executable, str(Path(__file__).with_name("worker.py"))],
        "rate-limiter-flexible": ["node", sys.argv[2]],
    }
    stores: dict[str, Callable[[], AbstractContextManager[Store]]] = {
        "d-engine, 3 members": d_engine,
        "Redis, defaults": redis,
        "Redis, `appendfsync always`": partial(redis, "--appendonly", "yes", "--appendfsync", "always"),
    }
    print("| Library | Store | Decisions/s | Wrong | Errors | Wrong, with a crash | Errors, with a crash |")
    print("| --- " * 7 + "|")
    for library, worker in workers.items():
        for name, store in stores.items():
            rate, steady = measure(worker, store(), seconds, crashes=False)
            _, crashed = measure(worker, store(), seconds, crashes=True)
            print(f"| {library} | {name} | {rate:,} | {steady} | {crashed} |", flush=True)
    version = subprocess.check_output(["redis-server", "--version"], text=True).partition(" sha")[0]
    print(f"\n{len(os.sched_getaffinity(0))} cores shared by clients and servers; {version}")


main()
