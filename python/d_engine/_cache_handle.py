"""The handle of a cache, which opens again in a forked child."""

import os
import time
from contextlib import suppress
from typing import NamedTuple

from d_engine import _native
from d_engine._cache_snapshot import Snapshot
from d_engine._calls import Calls, Opened
from d_engine.errors import Closed, Error


class _Copy(NamedTuple):
    handle: _native.Handle
    reader: _native.CacheReader
    load_by: float | None
    """The `time.monotonic()` until which reads wait for the load. Only those of a forked child wait."""


class CacheHandle:
    """It needs no mutex, which a forked child could find locked."""

    def __init__(self, client: _native.Client, lazy_request: _native.Request[Opened], handle: _native.Handle) -> None:
        self._client = client
        self._lazy_request = lazy_request
        self._copy = _Copy(handle, _native.CacheReader(handle), None)
        self.kept_value = self._copy.reader.kept_value
        """The fast path of a read, in one native call. It finds nothing that a closed or inherited cache has kept."""
        self._snapshot: Snapshot | None = None
        # By process ID, so that racing threads agree on one.
        self._reopened: dict[int, _Copy] = {}
        self._is_closed = False
        handle.adopt()

    def get(self) -> _native.Handle:
        """The handle of this process. After a fork, it raises `Closed` if the cache or its client is closed."""
        if self._copy.handle.is_inherited():
            self._reopen()
        return self._copy.handle

    def if_open(self) -> _native.Handle | None:
        """The same, but `None` instead of `Closed`."""
        with suppress(Closed):
            return self.get()
        return None

    def reader(self) -> _native.CacheReader:
        """The reader of this process. After a fork, it waits for the load, because the parent's reads did not fail."""
        handle, load_by = self.get(), self._copy.load_by
        if load_by is not None and not handle.cache_is_loaded() and (left := load_by - time.monotonic()) > 0:
            # The read raises the error that fits.
            with suppress(Error):
                Calls(self._client).call(_native.reach(handle, 0), left)
        return self._copy.reader

    def snapshot(self) -> Snapshot:
        """The current contents. Callers share one snapshot while the cache does not change."""
        snapshot = self._snapshot
        if snapshot is None or not snapshot.is_current():
            self._snapshot = None
            snapshot = Snapshot(self.reader().snapshot())
            if snapshot.is_current():
                self._snapshot = snapshot
        return snapshot

    def _reopen(self) -> None:
        if self._is_closed:
            raise Closed("the cache was closed before the fork", outcome="not applied", remedy="Open another cache.")
        handle = self._client.call(self._lazy_request).handle
        handle.adopt()
        copy = _Copy(handle, _native.CacheReader(handle), time.monotonic() + self._client.call_timeout())
        self._copy = self._reopened.setdefault(os.getpid(), copy)
        self.kept_value = self._copy.reader.kept_value
        # Another thread may have closed the cache meanwhile.
        if self._is_closed:
            self.close()

    def close(self) -> None:
        """Closes the cache in this process and in its future children."""
        self._is_closed = True
        self._copy.handle.forget()
        self._copy.reader.clear()
        self._snapshot = None

    def describe(self) -> str:
        """The state, without opening the cache."""
        handle = self._copy.handle
        if self._is_closed:
            return "closed"
        if handle.is_inherited() or not handle.cache_is_loaded():
            return "not loaded"
        return f"{handle.cache_state()} at revision {handle.cache_revision()}"
