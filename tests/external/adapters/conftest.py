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
    environment = {"D_ENGINE__RAFT__READ_CONSISTENCY__LEASE_DURATION_MS": "1500"}
    cluster = stack.enter_context(Server(3, environment=environment))
    stack.callback(lambda: print(*map(cluster.log, range(3)), sep="\n"))
    return cluster


@pytest.fixture(scope="session")
def gocron(tmp_path_factory: pytest.TempPathFactory) -> Command:
    return [build_go("./internal/replica", tmp_path_factory.mktemp("go") / "replica")]
