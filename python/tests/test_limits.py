"""The storage for `limits`. tests/external/adapters has it under Flask-Limiter, in several processes."""

import subprocess
import sys
import time
from types import SimpleNamespace

import pytest
from addresses import free_addresses
from limits import parse, strategies
from limits.errors import ConfigurationError, StorageError
from patience import PATIENCE, wait_until

import d_engine
from d_engine.limits import DEngineStorage
from d_engine.testing import Server


@pytest.fixture
def storage(d_engine_server: Server, prefix: str) -> DEngineStorage:
    return DEngineStorage(f"d-engine://{d_engine_server.endpoints[0]}", key_prefix=f"{prefix}l/", call_timeout=PATIENCE)


def test_fixed_window_reports_its_end(storage: DEngineStorage) -> None:
    limiter, limit = strategies.FixedWindowRateLimiter(storage), parse("3/day")
    assert limiter.hit(limit, cost=2)
    assert limiter.get_window_stats(limit) == (pytest.approx(time.time() + 86400, abs=600), 1)
    assert not limiter.hit(limit, cost=2)
    limiter.clear(limit)
    assert limiter.get_window_stats(limit).remaining == 3


def test_hits_do_not_prolong_a_window(storage: DEngineStorage) -> None:
    storage.incr("key", 1)
    wait_until(lambda: storage.incr("key", 1) == 1)


def test_sliding_window_weighs_the_previous_one(storage: DEngineStorage, monkeypatch: pytest.MonkeyPatch) -> None:
    limiter, limit = strategies.SlidingWindowCounterRateLimiter(storage), parse("4/hour")
    for hour, allowed in [(10, 4), (11, 0), (11.5, 2), (13, 4)]:
        monkeypatch.setattr("d_engine.limits.time", SimpleNamespace(time=lambda hour=hour: hour * 3600))
        assert limiter.get_window_stats(limit).remaining == allowed
        assert sum(limiter.hit(limit) for _ in range(5)) == allowed


def test_reset_deletes_only_counters(storage: DEngineStorage, client: d_engine.Client) -> None:
    client.put("other", "stays")
    storage.incr("key", 3600)
    assert storage.reset() == 1
    assert client.get("other")


def test_unsupported_uses_are_rejected(storage: DEngineStorage) -> None:
    with pytest.raises(NotImplementedError, match="MovingWindow"):
        strategies.MovingWindowRateLimiter(storage)
    with pytest.raises(ConfigurationError, match="no path or query"):
        DEngineStorage("d-engine://?tls=true")
    with pytest.raises(ConfigurationError, match="every key"):
        DEngineStorage(key_prefix="")


def test_outage_is_reported(storage: DEngineStorage) -> None:
    assert storage.check()
    down = DEngineStorage(f"d-engine://{','.join(free_addresses(2))}", wrap_exceptions=True, call_timeout=0.05)
    assert not down.check()
    with pytest.raises(StorageError):
        down.incr("key", 1)


def test_requests_fail_at_once_until_the_cluster_is_back() -> None:
    with Server() as server:
        storage = DEngineStorage(f"d-engine://{server.endpoints[0]}", call_timeout=0.5)
        server.kill(0)
        assert not storage.check()
        with pytest.raises(d_engine.Unavailable, match="has not responded since"):
            storage.incr("key", 1)
        server.restart(0)
        wait_until(storage.check)


def test_window_of_years_limits(storage: DEngineStorage) -> None:
    for strategy in (strategies.FixedWindowRateLimiter, strategies.SlidingWindowCounterRateLimiter):
        assert [strategy(storage).hit(parse("1 per 20 years")) for _ in range(2)] == [True, False]


def test_storage_works_after_a_fork(prefix: str) -> None:
    program = f"""
import os, d_engine.limits
storage = d_engine.limits.DEngineStorage(key_prefix={prefix!r}, call_timeout={PATIENCE})
storage.incr("key", 3600)
if os.fork():
    os.wait()
print(storage.incr("key", 3600))
"""
    assert subprocess.check_output([sys.executable, "-c", program], timeout=PATIENCE).split() == [b"2", b"3"]
