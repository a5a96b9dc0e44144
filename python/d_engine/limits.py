"""A storage for `limits`, the library behind Flask-Limiter and SlowAPI. Importing this registers `d-engine://`.

>>> import limits
>>> import d_engine.limits
>>> limiter = limits.strategies.FixedWindowRateLimiter(limits.storage.storage_from_string("d-engine://"))
>>> [limiter.hit(limits.parse("2/hour"), "alice") for _ in range(3)]
[True, True, False]
"""

import os
import threading
import time
import weakref
from collections.abc import Generator
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import Any
from urllib.parse import unquote, urlsplit

from limits.errors import ConfigurationError
from limits.storage.base import SlidingWindowCounterSupport, Storage, TimestampedSlidingWindow

from d_engine import Client, Error, LeaseNotFound, OutOfBounds, Unavailable, op
from d_engine._codes import OUTAGE

__all__ = ["DEngineStorage"]

_TTL_SECONDS_MAX = 365 * 86400
_PROBE_PAUSE_SECONDS = 0.1


class _CircuitBreaker:
    """After a request has timed out, fails the others at once until a probe in the background gets a response."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._open = threading.Lock()
        self._cause = ""

    @contextmanager
    def client(self) -> Generator[Client]:
        if self._open.locked():
            raise Unavailable(f"the cluster has not responded since this error: {self._cause}", outcome="not applied")
        try:
            yield self._client
        except OUTAGE as error:
            self._cause = str(error)
            if self._open.acquire(blocking=False):
                arguments = (self._client, self._open, weakref.ref(self))
                try:
                    threading.Thread(target=_probe, args=arguments, name="d-engine-probe", daemon=True).start()
                except RuntimeError:
                    self._open.release()
            raise


def _probe(client: Client, is_open: threading.Lock, breaker: weakref.ref[_CircuitBreaker]) -> None:
    # Any other error is a response too.
    with suppress(Exception):
        while breaker() is not None:
            with suppress(*OUTAGE):
                client.get("health", consistency="linearizable")
                break
            time.sleep(_PROBE_PAUSE_SECONDS)
    is_open.release()


class DEngineStorage(Storage, SlidingWindowCounterSupport, TimestampedSlidingWindow):
    """Keeps the counters of the strategies "fixed-window" and "sliding-window-counter" in a cluster.

    "moving-window" raises `NotImplementedError` when the limiter is created. A counter lasts at most a year.
    A failed request raises a `d_engine.Error`, or `StorageError` with `wrap_exceptions`. After a timeout, requests fail
    at once until the cluster responds again.
    """

    STORAGE_SCHEME: list[str] | None = ["d-engine"]  # noqa: RUF012 - The base class declares no class variable.

    def __init__(
        self, uri: str = "d-engine://", wrap_exceptions: bool = False, key_prefix: str = "limits/", **options: Any
    ) -> None:
        """Creates a storage for `d-engine://[USER:PASSWORD@][HOST:PORT,...]`. It may be used after a fork.

        `options` go to `d_engine.Client`, whose defaults apply to the parts that the URI omits. `reset` deletes every
        key under `key_prefix`.
        """
        super().__init__(uri, wrap_exceptions)
        # `urlsplit` rejects a list of IPv6 addresses.
        parts = urlsplit(uri.replace("[", "%5B").replace("]", "%5D"))
        if parts.path.strip("/") or parts.query or parts.fragment:
            raise ConfigurationError("a d-engine:// URI has no path or query: pass key_prefix and the like as options")
        if not key_prefix:
            raise ConfigurationError("key_prefix must not be empty, because reset() would delete every key")
        if parts.username:
            options |= {"user": unquote(parts.username), "password": unquote(parts.password or "")}
        endpoints = unquote(parts.netloc.rpartition("@")[2]).split()
        self._namespace = Client(*endpoints, **options).namespace(key_prefix)
        self._breakers: dict[int, _CircuitBreaker] = {}

    def _client(self) -> AbstractContextManager[Client]:
        # One for each process: no probe would close a breaker that was open at a fork.
        if (breaker := self._breakers.get(os.getpid())) is None:
            breaker = self._breakers.setdefault(os.getpid(), _CircuitBreaker(self._namespace))
        return breaker.client()

    @property
    def base_exceptions(self) -> type[Exception]:
        """The errors that `wrap_exceptions` wraps."""
        return Error

    def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        """Adds to a counter exactly once, and returns the new value. A new counter expires after `expiry` seconds."""
        with self._client() as client:
            return client.increment(key, amount, ttl=min(expiry, _TTL_SECONDS_MAX)).value

    def get(self, key: str) -> int:
        """Returns the value of a counter, or 0 if it does not exist."""
        with self._client() as client:
            return int(client.get(key).value or 0)

    def get_expiry(self, key: str) -> float:
        """Returns the Unix time at which a counter expires, or the current time if it does not exist."""
        with self._client() as client:
            counter = client.get(key).kv
        if counter is not None and counter.lease is not None:
            with suppress(LeaseNotFound), self._client() as client:
                return client.lease_time_to_live(counter.lease).remaining + time.time()
        return time.time()

    def check(self) -> bool:
        """Returns whether the cluster has a quorum and lets this client read the counters."""
        try:
            with self._client() as client:
                client.get("health", consistency="linearizable")
        except Error:
            return False
        return True

    def reset(self) -> int:
        """Deletes all counters, and returns their number."""
        with self._client() as client:
            return client.delete_range(all=True).deleted

    def clear(self, key: str) -> None:
        """Deletes a counter."""
        with self._client() as client:
            client.delete(key)

    def acquire_sliding_window_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        """Counts `amount` hits if they fit beside the weighted hits of the previous window."""
        now = time.time()
        previous, current = self.sliding_window_keys(key, expiry, now)
        weighted = int(self.get(previous) * (expiry - now % expiry) / expiry)
        try:
            with self._client() as client:
                client.increment(current, amount, max=limit - weighted, ttl=min(2 * expiry, _TTL_SECONDS_MAX))
        except OutOfBounds:
            return False
        return True

    def get_sliding_window(self, key: str, expiry: int) -> tuple[int, float, int, float]:
        """Returns the hits of the previous window and for how many seconds they count, then those of the current."""
        now = time.time()
        with self._client() as client:
            previous, current = client.get_many(self.sliding_window_keys(key, expiry, now)).values
        left = expiry - now % expiry
        return int(previous or 0), left if previous else 0, int(current or 0), left + expiry

    def clear_sliding_window(self, key: str, expiry: int) -> None:
        """Deletes the counters of both windows."""
        with self._client() as client:
            client.txn(then=[op.delete(window) for window in self.sliding_window_keys(key, expiry, time.time())])
