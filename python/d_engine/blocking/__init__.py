# Made by python/generate from ../aio: change it there.
"""The client that blocks."""

from d_engine.blocking.cache import Cache
from d_engine.blocking.client import Client, connect
from d_engine.blocking.election import Election, Leadership, Observer
from d_engine.blocking.held import KeptLease, LockGuard
from d_engine.blocking.history import History
from d_engine.blocking.once import JobRun
from d_engine.blocking.registration import Registration
from d_engine.blocking.watch import SnapshotWatch, Watch

__all__ = [
    "Cache",
    "Client",
    "Election",
    "History",
    "JobRun",
    "KeptLease",
    "Leadership",
    "LockGuard",
    "Observer",
    "Registration",
    "SnapshotWatch",
    "Watch",
    "connect",
]
