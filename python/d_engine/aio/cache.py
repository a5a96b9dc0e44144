"""Local copies of keys."""

from collections.abc import ItemsView, Iterator, KeysView, Mapping, ValuesView
from types import TracebackType
from typing import Literal, Self, overload

from d_engine import _native
from d_engine._cache_handle import CacheHandle
from d_engine.aio._calls import AsyncCalls
from d_engine.aio._opening import opening
from d_engine.aio.watch import SnapshotWatch
from d_engine.answers import KeyValue
from d_engine.errors import Error
from d_engine.types import Data, Duration


class _Keys(KeysView[bytes]):
    """A live view. The inherited `__iter__` would pass each key through a generator, at five times the cost."""

    def __init__(self, cache: Mapping[bytes, bytes]) -> None:
        super().__init__(cache)
        self._cache = cache

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._cache)


class Cache(Mapping[bytes, bytes]):
    """A local copy of some keys, kept up to date: a mapping of keys to values, in byte order.

    The cache shows a committed state, which lags behind the cluster only by the time that changes take to arrive. Copy
    it with `dict(cache.items())`: `dict(cache)` looks up the keys one by one, and raises a `KeyError` if one is deleted
    meanwhile.

    During an outage the cache keeps returning the last known values. An error such as a revoked permission stops the
    updates until its cause is gone. Meanwhile, every read raises that error.

    No read passes a key off as absent: it raises `Unavailable` until the cache has loaded, `InvalidArgument` for a key
    outside the cached range, and `Closed` once the cache or its client is closed.

    In a forked child, the cache loads again at its first use. Reads then wait for that, up to the client's
    `call_timeout` in total, and would block an event loop: call `wait_loaded` first there.
    """

    def __init__(self, calls: AsyncCalls, handle: CacheHandle, keys: str) -> None:
        self._calls = calls
        self._handle = handle
        self._keys = keys

    def __repr__(self) -> str:
        return f"<Cache {self._keys} {self._handle.describe()}>"

    def kv(self, key: Data) -> KeyValue | None:
        """Returns a key with its revisions and lease, or `None` if it does not exist."""
        return self._handle.reader().kv(key)

    def kvs(self) -> list[KeyValue]:
        """All keys as of one revision."""
        return self._handle.snapshot().kvs()

    def __getitem__(self, key: Data) -> bytes:
        # Repeats `get`, because one more call would be a large part of the time of a read.
        if (value := self._handle.kept_value(key)) is False:
            value = self._handle.reader().value(key)
        if value is None:
            raise KeyError(key)
        return value

    @overload
    def get(self, key: Data, /) -> bytes | None: ...
    @overload
    def get(self, key: Data, default: bytes, /) -> bytes: ...
    @overload
    def get[T](self, key: Data, default: T, /) -> bytes | T: ...
    def get(self, key: Data, default: object = None, /) -> object:
        """Returns the value of a key, or `default` if it does not exist."""
        if (value := self._handle.kept_value(key)) is False:
            value = self._handle.reader().value(key)
        return default if value is None else value

    @overload
    def text(self, key: Data, /) -> str | None: ...
    @overload
    def text[T](self, key: Data, default: T, /) -> str | T: ...
    def text(self, key: Data, default: object = None, /) -> object:
        """Like `get`, but decodes the value as UTF-8, which may raise `UnicodeDecodeError`."""
        value = self.get(key)
        return default if value is None else value.decode()

    def __contains__(self, key: object) -> bool:
        return isinstance(key, Data) and self.get(key) is not None

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._handle.snapshot())

    def keys(self) -> KeysView[bytes]:
        """A view of the current keys. Each loop over it shows one revision."""
        return _Keys(self)

    # The inherited methods would look up one key after the other, and fail if one is deleted meanwhile.

    def items(self) -> ItemsView[bytes, bytes]:
        """All keys and their values, as of one revision."""
        return self._handle.snapshot().mapping().items()

    def values(self) -> ValuesView[bytes]:
        """The values of all keys, as of one revision."""
        return self._handle.snapshot().mapping().values()

    def __len__(self) -> int:
        return self._handle.reader().count()

    @property
    def revision(self) -> int:
        """The revision of the cache, which includes all changes up to that revision."""
        return handle.cache_revision() if (handle := self._handle.if_open()) else 0

    @property
    def state(self) -> Literal["fresh", "stale", "ended"]:
        """Whether the cache is receiving changes ("fresh"), is disconnected or loading ("stale"), or has "ended"."""
        return handle.cache_state() if (handle := self._handle.if_open()) else "ended"

    @property
    def error(self) -> Error | None:
        """The error that stops the updates. There is none in an outage, or once the cache or its client is closed."""
        return handle.cache_error() if (handle := self._handle.if_open()) else None

    @property
    def is_loaded(self) -> bool:
        """Whether the cache has its keys. It never waits. Only a lazy cache, or one after a fork, begins without."""
        return handle.cache_is_loaded() if (handle := self._handle.if_open()) else False

    async def wait_loaded(self, *, timeout: Duration | None = None) -> None:
        """Waits until the cache has loaded, forever unless `timeout` is set.

        It raises an error that needs an operator, such as `PermissionDenied`. The cache then keeps trying.
        """
        await self.wait_for(0, timeout=timeout)

    async def wait_for(self, revision: int, *, timeout: Duration | None = None) -> None:
        """Waits until the cache has all changes up to `revision`, such as that of your own write."""
        await self._calls.call(_native.reach(self._handle.get(), revision), timeout)

    @opening
    async def watch(self) -> SnapshotWatch:
        """Returns the current keys, as `kvs`, and a watch of the cache's later changes. Events have previous values.

        It sends no request, but waits until the cache has loaded. After a compaction or a restore, or if its reader
        falls far behind, the watch delivers the difference to the new contents. The same goes for a cache that
        recovers from an `error`. The watch raises `Closed` once the cache or its client is closed.
        """
        opened = await self._calls.call(_native.watch_cache(self._handle.get()))
        return SnapshotWatch(self._calls, opened, self._keys, progress=False)

    def close(self) -> None:
        """Closes the cache. Its reads then raise `Closed`."""
        self._handle.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
