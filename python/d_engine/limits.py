"""A storage for `limits`, the library behind Flask-Limiter and SlowAPI. Importing this registers `d-engine://`.

>>> import limits
>>> import d_engine.limits
>>> limiter = limits.strategies.FixedWindowRateLimiter(limits.storage.storage_from_string("d-engine://"))
>>> [limiter.hit(limits.parse("2/hour"), "alice") for _ in range(3)]
[True, True, False]
"""

import os
import time
from contextlib import suppress
from functools import partial
from typing import Any
from urllib.parse import unquote, urlsplit

from limits.errors import ConfigurationError
from limits.storage.base import SlidingWindowCounterSupport, Storage, TimestampedSlidingWindow

from d_engine import Client, Error, LeaseNotFound, OutOfBounds, op

__all__ = ["DEngineStorage"]


class DEngineStorage(Storage, SlidingWindowCounterSupport, TimestampedSlidingWindow):
    """Keeps the counters of the strategies "fixed-window" and "sliding-window-counter" in a cluster.

    "moving-window" raises `NotImplementedError` when the limiter is created. A window may last up to a year, and a
    sliding window half a year. A failed request raises a `d_engine.Error`, or `StorageError` with `wrap_exceptions`.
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
        self._connect = partial(Client, *endpoints, **options)
        self._key_prefix = key_prefix
        self._open()

    def _open(self) -> None:
        self._opened = self._connect().namespace(self._key_prefix)
        self._process = os.getpid()

    @property
    def _client(self) -> Client:
        # Servers such as gunicorn may fork after the application has created its limiter.
        if self._process != os.getpid():
            self._open()
        return self._opened

    @property
    def base_exceptions(self) -> type[Exception]:
        """The errors that `wrap_exceptions` wraps."""
        return Error

    def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        """Adds to a counter exactly once, and returns the new value. A new counter expires after `expiry` seconds."""
        return self._client.increment(key, amount, ttl=expiry).value

    def get(self, key: str) -> int:
        """Returns the value of a counter, or 0 if it does not exist."""
        return int(self._client.get(key).value or 0)

    def get_expiry(self, key: str) -> float:
        """Returns the Unix time at which a counter expires, or the current time if it does not exist."""
        counter = self._client.get(key).kv
        if counter is not None and counter.lease is not None:
            with suppress(LeaseNotFound):
                return self._client.lease_time_to_live(counter.lease).remaining + time.time()
        return time.time()

    def check(self) -> bool:
        """Returns whether the cluster has a quorum and lets this client read the counters."""
        try:
            self._client.get("health", consistency="linearizable")
        except Error:
            return False
        return True

    def reset(self) -> int:
        """Deletes all counters, and returns their number."""
        return self._client.delete_range(prefix="").deleted

    def clear(self, key: str) -> None:
        """Deletes a counter."""
        self._client.delete(key)

    def acquire_sliding_window_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        """Counts `amount` hits if they fit beside the weighted hits of the previous window."""
        now = time.time()
        previous, current = self.sliding_window_keys(key, expiry, now)
        weighted = int(self.get(previous) * (expiry - now % expiry) / expiry)
        try:
            self._client.increment(current, amount, max=limit - weighted, ttl=2 * expiry)
        except OutOfBounds:
            return False
        return True

    def get_sliding_window(self, key: str, expiry: int) -> tuple[int, float, int, float]:
        """Returns the hits of the previous window and for how many seconds they count, then those of the current."""
        now = time.time()
        previous, current = self._client.get_many(self.sliding_window_keys(key, expiry, now)).values
        left = expiry - now % expiry
        return int(previous or 0), left if previous else 0, int(current or 0), left + expiry

    def clear_sliding_window(self, key: str, expiry: int) -> None:
        """Deletes the counters of both windows."""
        self._client.txn(then=[op.delete(window) for window in self.sliding_window_keys(key, expiry, time.time())])
