"""The fixtures of the tests with several replicas."""

from collections.abc import Iterator
from contextlib import ExitStack

import pytest
from processes import Command, build_go

from d_engine.testing import Server


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def cluster(stack: ExitStack) -> Server:
    # Longer timeouts keep a busy machine from causing further elections. A killed leader is still replaced at once.
    cluster = stack.enter_context(Server(3, settings={"raft.read_consistency.lease_duration_ms": "1500"}))
    stack.callback(lambda: print(*map(cluster.log, range(3)), sep="\n"))
    return cluster


@pytest.fixture(scope="session")
def gocron(tmp_path_factory: pytest.TempPathFactory) -> Command:
    return [build_go("./internal/replica", tmp_path_factory.mktemp("go") / "replica")]
