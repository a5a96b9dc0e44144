"""How the adapters for schedulers and rate limiters deal with an unavailable cluster."""

import threading
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from datetime import datetime, timedelta

FAILOVER_SECONDS = 5
DELAYED = "delayed, because the claim is still waiting for the cluster"
"""The warning for a claim that outlasts a failover. Without it, wrong endpoints would show only when retries end."""


def claim_deadline(due: datetime, following: datetime) -> datetime:
    """When a claim must end, so that the scheduler is free for the following time."""
    return following - min((following - due) / 10, timedelta(seconds=1))


def claim_timeout(seconds_left: float) -> float | None:
    """The timeout of a claim. If too little time is left for a failover, the timeouts of its requests apply instead."""
    return seconds_left if seconds_left > FAILOVER_SECONDS else None


@contextmanager
def if_delayed(warn: Callable[[], object]) -> Generator[None]:
    """Calls `warn` in another thread if the block outlasts a failover."""
    timer = threading.Timer(FAILOVER_SECONDS, warn)
    timer.daemon = True
    # An interpreter that is exiting starts no thread.
    with suppress(RuntimeError):
        timer.start()
    try:
        yield
    finally:
        timer.cancel()
