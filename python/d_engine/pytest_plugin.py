"""The pytest plugin, which pytest loads automatically once this package is installed."""

from collections.abc import Iterator

import pytest

from d_engine.testing import Server


@pytest.fixture
def d_engine_server() -> Iterator[Server]:
    """A new single-node cluster for each test, so that no test sees the keys, leases or users of another."""
    with Server() as server:
        yield server
