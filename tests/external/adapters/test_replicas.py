"""Several processes of each framework share a cluster, while processes and the cluster's leader are killed."""

from contextlib import ExitStack

import pytest
from patience import wait_until
from processes import NODE, Command, Process, java, kill_leader, python

from d_engine.testing import Server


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
