"""How the adapters for schedulers and rate limiters deal with an unavailable cluster."""

from datetime import datetime, timedelta

from d_engine.errors import Behind, DeadlineExceeded, Error, LeadershipLost, NotLeader, Unavailable

OUTAGE: tuple[type[Error], ...] = (Unavailable, DeadlineExceeded, NotLeader, LeadershipLost, Behind)
"""The errors of a request that was retried until its timeout."""

_FAILOVER_SECONDS = 5


def claim_deadline(due: datetime, following: datetime) -> datetime:
    """When a claim must end, so that the scheduler is free for the following time."""
    return following - min((following - due) / 10, timedelta(seconds=1))


def claim_timeout(seconds_left: float) -> float | None:
    """The timeout of a claim. If too little time is left for a failover, the timeouts of its requests apply instead."""
    return seconds_left if seconds_left > _FAILOVER_SECONDS else None
