"""Replicas with an adapter together run what one healthy process of the stock framework runs.

A replica prints `loaded`, waits for a line, starts its scheduler and prints `ready CLOCK`. Its jobs fire together, and
print `run JOB CLOCK`. Job 0 then waits for a line. The argument `stock` omits the adapter.
"""

import json
import os
import subprocess
import time
from contextlib import ExitStack
from datetime import datetime

from patience import wait_until
from processes import NODE, Command, Process, java, kill_leader, paused, python
from replicas.work import JOBS, PERIOD

from d_engine.testing import Server


class Replicas:
    """Processes of one framework, and the periods and jobs that they have run."""

    def __init__(self, command: Command, skews: list[int], cluster: Server, stack: ExitStack) -> None:
        self.runs: list[tuple[int, int]] = []
        self.hangs_in: int | None = None
        self.hung: list[Process] = []
        self.processes = [stack.enter_context(Process(command, cluster, skew, self._on_line)) for skew in skews]
        for process in self.processes:
            process.expect("loaded")

    def _on_line(self, process: Process, line: str) -> None:
        if line.startswith("run "):
            _, job, clock = line.split()
            # A timer can fire a moment early.
            period = int(float(clock) + 0.1) // PERIOD
            if (period, job) == (self.hangs_in, "0"):
                self.hung.append(process)
            elif job == "0":
                process.proceed()
            self.runs.append((period, int(job)))

    def between(self, first: int, last: int) -> list[tuple[int, int]]:
        """The runs in these periods, in order."""
        return sorted(run for run in self.runs if first <= run[0] <= last)


def start(processes: list[Process]) -> None:
    for process in processes:
        process.proceed()
    for process in processes:
        process.expect("ready ")


def reach(period: int, second: float) -> None:
    wait_until(lambda: time.time() > period * PERIOD + second)


def test_replicas_run_what_the_stock_scheduler_runs(gocron: Command, cluster: Server, stack: ExitStack) -> None:
    """The schedulers run side by side, because the test mostly waits."""
    commands: dict[str, Command] = {
        "shedlock": java("dengine.shedlock.Replica"),
        "threads": python("apscheduler_replica.py", "threads"),
        "asyncio": python("apscheduler_replica.py", "asyncio"),
        "celery": python("celery_replica.py"),
        "node-cron": ["node", NODE / "replica.js", "cron"],
        "cron": [*gocron, "cron"],
        "duration": [*gocron, "duration"],
    }
    # The two old replicas race. Of the two new ones, one is so late that a plain lock would let it repeat the runs.
    ours = {name: Replicas(command, [0, 0, 0, -3], cluster, stack) for name, command in commands.items()}
    stock = {name: Replicas([*command, "stock"], [0], cluster, stack) for name, command in commands.items()}
    old = [process for replicas in ours.values() for process in replicas.processes[:2]]
    new = [process for replicas in ours.values() for process in replicas.processes[2:]]

    def expect_runs(period: int, of: dict[str, Replicas] = ours) -> None:
        def lacking() -> list[str]:
            return [name for name, replicas in of.items() if len(replicas.between(period, period)) < len(JOBS)]

        wait_until(lambda: not lacking() or time.time() > (period + 2) * PERIOD)
        assert not lacking()

    # A stock interval counts from here, which must not be near the end of a period.
    wait_until(lambda: 1 < time.time() % PERIOD < PERIOD - 6)
    start(old + [replicas.processes[0] for replicas in stock.values()])
    first = int(time.time() + 2) // PERIOD + 1
    outage, failover, crash, last = range(first, first + 4)

    reach(outage, -1)
    with paused(cluster):
        # Requests time out after 5 s.
        reach(outage, 6)
        wait_until(lambda: all("delayed" in process.log() for process in old))
    expect_runs(outage)

    reach(failover, -0.05)
    kill_leader(cluster)
    expect_runs(failover)

    # A rolling deployment. The old replicas first record their results, so that their leases block no run.
    start(new)
    deployed = time.time()
    reach(failover, PERIOD - 3)
    for process in old:
        process.kill()

    for replicas in ours.values():
        replicas.hangs_in = crash
    expect_runs(crash)
    for replicas in ours.values():
        assert float(replicas.processes[3].printed("ready ")[0]) < deployed - 3, "the clock is not skewed"
        replicas.hung[0].kill()
    expect_runs(last)
    expect_runs(last, stock)

    for name, replicas in ours.items():
        assert replicas.between(first, last) == stock[name].between(first, last), name
        wait_until(lambda replicas=replicas: any("abandoned" in process.log() for process in replicas.processes[2:]))
    program = [os.environ["D_ENGINE_PROGRAM"], "--endpoints", ",".join(cluster.endpoints), "--timeout", "60s"]
    listed = json.loads(subprocess.check_output([*program, "--output", "json", "jobs", "--succeeded-within", "1h"]))
    missed = {
        (job["name"], datetime.fromisoformat(miss["scheduled"]).timestamp() / PERIOD, miss["reason"])
        for job in listed
        for miss in job["missed"]
    }
    assert missed >= {(f"{name}/0", crash, "abandoned") for name in ours.keys() - {"shedlock"}}
    assert {reason for _, _, reason in missed} == {"abandoned"}
