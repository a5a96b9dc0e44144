"""Watches."""

import time
from types import TracebackType
from typing import Self

from d_engine import _native
from d_engine._calls import Opened, time_left
from d_engine.aio._calls import AsyncCalls, AsyncReader
from d_engine.answers import KeyValue, Update
from d_engine.errors import Error
from d_engine.types import Duration


class Watch:
    """Delivers every change of the watched keys exactly once, in order, in batches of complete revisions.

    The watch survives the loss of its node, of the leader and of the whole cluster, however long that lasts. Only an
    error ends it: `Compacted` if the next changes were compacted, `WrongCluster`, or `Closed`. A slow reader does not
    delay other watches or requests.
    """

    revision: int
    """The revision up to which all changes were delivered. To resume later, start a watch at the next revision.

    It also advances while `next` waits and other keys change. A watch that resumes from here therefore rarely fails
    with `Compacted`, even if its own keys rarely change.
    """

    def __init__(self, calls: AsyncCalls, opened: Opened, keys: str, progress: bool) -> None:
        self._keys = keys
        self._updates: AsyncReader[Update] = AsyncReader(calls)
        self._handle = opened.handle
        self._progress = progress
        self._closed = False
        self.revision = opened.revision

    def __repr__(self) -> str:
        return (
            f"<{type(self).__name__} {self._keys} {'closed' if self._closed else 'open'} at revision {self.revision}>"
        )

    async def next(self, *, timeout: Duration | None = None) -> Update:
        """Waits for the next changes, forever unless `timeout` is set.

        An interrupted wait loses no change: the next call returns any update that arrived at that moment.
        """
        begun, left = time.monotonic(), timeout
        while True:
            update = await self._updates.next(_native.next_update(self._handle), left)
            self.revision = update.revision
            if update.events or self._progress:
                return update
            left = time_left(timeout, begun)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Update:
        try:
            return await self.next()
        except Error:
            if self._closed:
                raise StopAsyncIteration from None
            raise

    def close(self) -> None:
        """Closes the watch, which ends all loops over it."""
        self._closed = True
        self._handle.forget()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


class SnapshotWatch(Watch):
    """A watch that begins with a snapshot of its keys."""

    kvs: list[KeyValue]
    """All keys as of the revision where the watch begins, in byte order."""

    def __init__(self, calls: AsyncCalls, opened: Opened, keys: str, progress: bool) -> None:
        super().__init__(calls, opened, keys, progress)
        self.kvs = opened.kvs
