"""A worker of compare.py with `limits`."""

import itertools
import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import limits

import d_engine.limits  # noqa: F401

settings: dict[str, int] = json.loads(sys.argv[2])
storage = limits.storage.storage_from_string(sys.argv[1], wrap_exceptions=True)
limiter, limit = limits.strategies.FixedWindowRateLimiter(storage), limits.RateLimitItemPerHour(settings["limit"])
indexes = itertools.count()
outcomes: dict[int, str] = {}


def decide(until: float) -> None:
    """Sends one request after another."""
    while time.monotonic() < until:
        index = next(indexes)
        try:
            outcomes[index] = "+" if limiter.hit(limit, str(index // settings["perKey"])) else "-"
        except limits.errors.StorageError:
            outcomes[index] = "!"


limiter.hit(limit, "connect")
input("ready\n")
with ThreadPoolExecutor(settings["inFlight"]) as pool:
    list(pool.map(decide, [time.monotonic() + settings["seconds"]] * settings["inFlight"]))
print("".join(outcomes[index] for index in range(len(outcomes))))
