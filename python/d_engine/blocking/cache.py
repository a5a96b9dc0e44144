# Made by python/generate from ../aio: change it there.
"""Local copies of keys."""

from collections.abc import ItemsView, Iterator, Mapping, ValuesView
from types import TracebackType
from typing import Literal, Self, TypeVar, overload

from d_engine import _native
from d_engine._calls import Opened
from d_engine._calls import Calls
from d_engine.blocking.watch import SnapshotWatch
from d_engine.answers import KeyValue
from d_engine.errors import Error
from d_engine.types import Data, Duration

T = TypeVar("T")


class Cache(Mapping[bytes, bytes]):
    """A local copy of some keys, kept up to date: a mapping of keys to values, in byte order.

    The cache shows a committed state, which lags behind the cluster only by the time that changes take to arrive. Copy
    it with `dict(cache.items())`: `dict(cache)` looks up the keys one by one, and raises a `KeyError` if one is deleted
    meanwhile.

    During an outage the cache keeps returning the last known values. An error such as a revoked permission stops the
    updates until its cause is gone. Meanwhile, every read raises that error.
    """

    def __init__(self, calls: Calls, opened: Opened) -> None:
        self._calls = calls
        self._handle = opened.handle
        self._handle.adopt()

    def kv(self, key: Data) -> KeyValue | None:
        """Returns a key with its revisions and lease, or `None` if it does not exist."""
        return self._handle.cache_get(key)

    def kvs(self) -> list[KeyValue]:
        """All keys as of one revision."""
        return self._handle.cache_all()

    def __getitem__(self, key: Data) -> bytes:
        found = self.kv(key)
        if found is None:
            raise KeyError(key)
        return found.value

    @overload
    def get(self, key: Data, /) -> bytes | None: ...
    @overload
    def get(self, key: Data, default: bytes, /) -> bytes: ...
    @overload
    def get(self, key: Data, default: T, /) -> bytes | T: ...
    def get(self, key: Data, default: object = None, /) -> object:
        """Returns the value of a key, or `default` if it does not exist."""
        found = self.kv(key)
        return default if found is None else found.value

    def __contains__(self, key: object) -> bool:
        return isinstance(key, Data) and self.kv(key) is not None

    def __iter__(self) -> Iterator[bytes]:
        return (kv.key for kv in self.kvs())

    # The inherited methods would look up one key after the other, and fail if one is deleted meanwhile.

    def items(self) -> ItemsView[bytes, bytes]:
        """All keys and their values, as of one revision."""
        return {kv.key: kv.value for kv in self.kvs()}.items()

    def values(self) -> ValuesView[bytes]:
        """The values of all keys, as of one revision."""
        return {kv.key: kv.value for kv in self.kvs()}.values()

    def __len__(self) -> int:
        return self._handle.cache_len()

    @property
    def revision(self) -> int:
        """The revision of the cache, which includes all changes up to that revision."""
        return self._handle.cache_revision()

    @property
    def state(self) -> Literal["fresh", "stale", "ended"]:
        """Whether the cache is receiving changes ("fresh"), is disconnected ("stale"), or has stopped ("ended")."""
        return self._handle.cache_state()

    @property
    def error(self) -> Error | None:
        """The error that has ended the cache. There is none during an outage, or after it or its client was closed."""
        return self._handle.cache_error()

    def wait_for(self, revision: int, *, timeout: Duration | None = None) -> None:
        """Waits until the cache has all changes up to `revision`, such as that of your own write."""
        self._calls.call(_native.reach(self._handle, revision), timeout)

    def watch(self) -> SnapshotWatch:
        """Returns the current keys, as `kvs`, and a watch of the cache's later changes. Events have previous values.

        It sends no request. After a compaction or a restore, or if its reader falls far behind, the watch delivers the
        difference to the new contents. Once the cache has ended, the watch raises its `error`, or else `Closed`.
        """
        return SnapshotWatch(self._calls, self._calls.call(_native.watch_cache(self._handle)), progress=False)

    def close(self) -> None:
        """Closes the cache, which is empty afterwards."""
        self._handle.forget()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
