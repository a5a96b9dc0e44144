"""The client for asyncio. It has the same API as `d_engine`, except that requests are awaited."""

from d_engine.aio.cache import Cache
from d_engine.aio.client import Client, connect
from d_engine.aio.election import Election, Leadership, Observer
from d_engine.aio.held import KeptLease, LockGuard
from d_engine.aio.history import History
from d_engine.aio.once import JobRun
from d_engine.aio.registration import Registration
from d_engine.aio.watch import SnapshotWatch, Watch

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
