"""Several processes of each framework share a cluster, while processes and the cluster's leader are killed."""

import time
from collections.abc import Iterator
from contextlib import ExitStack

import pytest
from patience import wait_until
from processes import NODE, Command, Process, build_go, java, kill_leader, python

from d_engine.testing import Server

PERIOD: int = 10
"""The seconds between scheduled times, in every replica. It leaves time for a killed winner's TTL to pass."""

SKEWS: tuple[int, ...] = (1, 1, -4)
"""Two replicas race. The third fires long after the winner has finished, so a plain lock would let it run again."""


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def cluster(stack: ExitStack, monkeypatch: pytest.MonkeyPatch) -> Server:
    # Longer timeouts keep a busy machine from causing further elections. A killed leader is still replaced at once.
    monkeypatch.setenv("D_ENGINE__RAFT__READ_CONSISTENCY__LEASE_DURATION_MS", "1500")
    cluster = stack.enter_context(Server(3))
    stack.callback(lambda: print(*map(cluster.log, range(3)), sep="\n"))
    return cluster


@pytest.fixture(scope="module")
def gocron(tmp_path_factory: pytest.TempPathFactory) -> Command:
    return [build_go("./internal/replica", tmp_path_factory.mktemp("go") / "replica")]


class Replicas:
    """The replicas of a scheduler. Each prints `ready CLOCK`. Its job prints `run SCHEDULED` and waits for a line."""

    def __init__(self, command: Command, cluster: Server, stack: ExitStack) -> None:
        self.runs: list[int] = []
        self.winners_to_kill = 0
        started = [stack.enter_context(Process(command, cluster, skew, self._on_line)) for skew in SKEWS]
        for replica, skew in zip(started, SKEWS, strict=True):
            assert float(replica.expect("ready ")) <= time.time() + skew, "the clock is not skewed"

    def _on_line(self, replica: Process, line: str) -> None:
        if line.startswith("run "):
            self.runs.append(int(float(line.removeprefix("run "))))
            if self.winners_to_kill:
                replica.kill()
                self.winners_to_kill -= 1
            else:
                replica.proceed()


def test_every_scheduled_time_runs_exactly_once(gocron: Command, cluster: Server, stack: ExitStack) -> None:
    """The schedulers run side by side, because the test mostly waits."""
    commands: dict[str, Command] = {
        "ShedLock": java("dengine.shedlock.Replica"),
        "APScheduler": python("apscheduler_replica.py", "threads"),
        "APScheduler with asyncio": python("apscheduler_replica.py", "asyncio"),
        "Celery beat": python("celery_replica.py"),
        "node-cron": ["node", NODE / "replica.js", "cron"],
        "gocron": [*gocron, "cron"],
        "gocron with a duration": [*gocron, "duration"],
    }
    schedulers = {name: Replicas(command, cluster, stack) for name, command in commands.items()}
    stack.callback(lambda: print({name: replicas.runs for name, replicas in schedulers.items()}))

    def wait_for_runs(scheduled: int) -> None:
        wait_until(lambda: all(max(replicas.runs, default=0) >= scheduled for replicas in schedulers.values()))

    # The leader dies while the first replicas claim a time.
    first = (int(time.time() + max(SKEWS) + 1) // PERIOD + 1) * PERIOD
    wait_until(lambda: time.time() + max(SKEWS) > first - 0.05)
    kill_leader(cluster)
    wait_for_runs(first + PERIOD)
    # After two kills, every replica has had to win.
    for replicas in schedulers.values():
        replicas.winners_to_kill = 2
    wait_until(lambda: not any(replicas.winners_to_kill for replicas in schedulers.values()))
    last = max(max(replicas.runs) for replicas in schedulers.values()) + PERIOD
    wait_for_runs(last)

    ran = {name: [run for run in replicas.runs if first <= run <= last] for name, replicas in schedulers.items()}
    assert ran == {name: list(range(first, last + 1, PERIOD)) for name in schedulers}


def test_only_the_elected_gocron_runs_jobs(gocron: Command, d_engine_server: Server, stack: ExitStack) -> None:
    leader = stack.enter_context(Process([*gocron, "elector"], d_engine_server))
    leader.expect("leads")
    standby = stack.enter_context(Process([*gocron, "elector"], d_engine_server))
    standby.expect("ready")
    runs = len(leader.lines)
    wait_until(lambda: len(leader.lines) > runs + 5)
    assert not standby.printed("leads")
    leader.kill()
    standby.expect("leads")


def test_spring_leader_moves_when_its_process_dies(d_engine_server: Server, stack: ExitStack) -> None:
    leader = stack.enter_context(Process(java("dengine.spring.Replica"), d_engine_server))
    token = int(leader.expect("granted "))
    standby = stack.enter_context(Process(java("dengine.spring.Replica"), d_engine_server))
    standby.expect("waits")
    assert not standby.printed("granted")
    leader.kill()
    assert int(standby.expect("granted ")) > token


@pytest.mark.parametrize(
    "command",
    [
        python("flask_replica.py", "fixed-window"),
        python("flask_replica.py", "sliding-window-counter"),
        ["node", NODE / "replica.js", "limiter"],
    ],
    ids=["Flask-Limiter", "Flask-Limiter with a sliding window", "rate-limiter-flexible"],
)
def test_rate_limit_is_exact(command: Command, cluster: Server, stack: ExitStack) -> None:
    """For each line, a replica sends 50 concurrent requests against a limit of 275, and prints how many it allowed."""
    replicas = [stack.enter_context(Process(command, cluster)) for _ in range(3)]
    for replica in replicas:
        replica.proceed()
    wait_until(lambda: all(replica.lines for replica in replicas))
    replicas[0].kill()
    for replica in replicas[1:] * 2:
        replica.proceed()
    kill_leader(cluster)
    wait_until(lambda: all(len(replica.lines) == 3 for replica in replicas[1:]))
    assert sum(int(line) for replica in replicas for line in replica.lines) == 275
