"""Generated from proto/vocabulary.toml by `make generate`; change it there."""

from d_engine import errors

OUTAGE: tuple[type[errors.Error], ...] = (
    errors.NotLeader,
    errors.Unavailable,
    errors.DeadlineExceeded,
    errors.Behind,
    errors.LeadershipLost,
)
"""The errors of a request that was retried until its timeout."""
