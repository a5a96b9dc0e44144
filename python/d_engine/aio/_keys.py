"""The client's reads and writes of keys."""

import operator
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from types import EllipsisType
from typing import Literal, overload

from d_engine import _native
from d_engine.aio._calls import AsyncCalls
from d_engine.aio._work import decide
from d_engine.aio.history import History
from d_engine.answers import (
    CompareAndSwapResponse,
    DeleteRangeResponse,
    DeleteResponse,
    GetManyResponse,
    GetResponse,
    HistoryPage,
    IncrementResponse,
    KeyValue,
    PutResponse,
    RangePage,
    TxnResponse,
    UpdateResponse,
)
from d_engine.op import Condition, Operation
from d_engine.types import Action, Between, Change, Consistency, Data, Duration, LeaseId

_NO_PREVIOUS = "a conditional write takes no return_previous: after a mismatch, its result has the key as `current`"


class KeyRequests:
    """The part of `Client` that reads and writes keys."""

    _calls: AsyncCalls

    @overload
    async def put(
        self,
        key: Data,
        value: Data,
        *,
        lease: LeaseId | None = None,
        ttl: Duration | None = None,
        return_previous: bool = False,
        timeout: Duration | None = None,
    ) -> PutResponse: ...

    @overload
    async def put(
        self,
        key: Data,
        value: Data,
        *,
        if_revision: int,
        lease: LeaseId | None = None,
        ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> CompareAndSwapResponse: ...

    @overload
    async def put(
        self,
        key: Data,
        value: Data,
        *,
        if_absent: Literal[True],
        lease: LeaseId | None = None,
        ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> CompareAndSwapResponse: ...

    async def put(
        self,
        key: Data,
        value: Data,
        *,
        if_revision: int | EllipsisType = ...,
        if_absent: bool = False,
        lease: LeaseId | None = None,
        ttl: Duration | None = None,
        return_previous: bool = False,
        timeout: Duration | None = None,
    ) -> PutResponse | CompareAndSwapResponse:
        """Writes a key, and returns once the write is durable.

        The key is deleted when `lease` ends, or after `ttl` (100 ms to one year), unless it is overwritten first.

        With `if_revision`, it writes only if that is the key's `mod_revision`, where 0 stands for a missing key. With
        `if_absent`, it writes only if the key does not exist. The result is then that of `compare_and_swap`, which is
        false after a mismatch. After a success, its `revision` is the key's new `mod_revision`. An `if_revision` of
        `None`, such as that of a missing header, raises `TypeError`.
        """
        if if_revision is ... and not if_absent:
            return await self._calls.call(_native.put(key, value, lease, ttl, return_previous), timeout)
        if return_previous:
            raise TypeError(_NO_PREVIOUS)
        # Rejects `None`, which the library would take for no condition.
        revision = None if if_revision is ... else operator.index(if_revision)
        return await self._calls.call(_native.put_if(key, value, lease, ttl, revision, if_absent), timeout)

    async def get(
        self,
        key: Data,
        *,
        consistency: Consistency | None = None,
        min_revision: int | None = None,
        revision: int | None = None,
        timeout: Duration | None = None,
    ) -> GetResponse:
        """Reads a key. If it does not exist, its value is `None`."""
        return await self._calls.call(_native.get(key, (consistency, min_revision, revision)), timeout)

    async def get_many(
        self,
        keys: Iterable[Data],
        *,
        consistency: Consistency | None = None,
        min_revision: int | None = None,
        revision: int | None = None,
        timeout: Duration | None = None,
    ) -> GetManyResponse:
        """Reads up to 1024 keys at one revision. The result's `values` has an entry for each, even if it is missing."""
        return await self._calls.call(_native.get_many(keys, (consistency, min_revision, revision)), timeout)

    async def range(
        self,
        *,
        prefix: Data | None = None,
        between: Between | None = None,
        limit: int | None = None,
        descending: bool = False,
        keys_only: bool = False,
        through_compaction: bool = False,
        consistency: Consistency | None = None,
        min_revision: int | None = None,
        revision: int | None = None,
        timeout: Duration | None = None,
    ) -> AsyncIterator[KeyValue]:
        """Reads keys in byte order, all as of one revision. Without `prefix` and `between`, it reads every key.

        Iteration fetches pages of about a megabyte on demand, and `timeout` applies to each page. Servers keep past
        revisions for ten minutes by default. An iteration that takes longer fails with `Compacted`. With
        `through_compaction`, it instead resumes after the last key and reads the remaining keys at the current
        revision.
        """
        read = (consistency, min_revision, revision)
        request = _native.range((None, prefix, between), read, limit, descending, keys_only, False)
        # Servers take a limit of 0 for no limit.
        cursor = None if limit == 0 else ""
        while cursor is not None:
            page = await self._calls.call(_native.range_page(request, cursor, False, through_compaction), timeout)
            for kv in page.kvs:
                yield kv
            cursor = page.cursor

    async def range_page(
        self,
        *,
        prefix: Data | None = None,
        between: Between | None = None,
        cursor: str | None = None,
        limit: int | None = None,
        descending: bool = False,
        keys_only: bool = False,
        consistency: Consistency | None = None,
        min_revision: int | None = None,
        revision: int | None = None,
        timeout: Duration | None = None,
    ) -> RangePage:
        """Reads one page of a range: up to `limit` keys, and about a megabyte at most.

        For the next page, pass the same arguments and the `cursor` of this one. All pages have the revision of the
        first, so a cursor fails with `Compacted` after ten minutes by default. A malformed cursor, or one outside the
        range, raises `InvalidArgument`.
        """
        if limit == 0:
            raise ValueError("a page needs a limit of 1 or more: for as many keys as fit, pass None")
        read = (consistency, min_revision, revision)
        request = _native.range((None, prefix, between), read, limit, descending, keys_only, False)
        page = await self._calls.call(_native.range_page(request, cursor or "", True, False), timeout)
        return RangePage(page.header, page.kvs, page.cursor)

    def history(
        self,
        key: Data | None = None,
        *,
        prefix: Data | None = None,
        between: Between | None = None,
        after_revision: int | None = None,
        limit: int | None = None,
        consistency: Consistency | None = None,
        min_revision: int | None = None,
        revision: int | None = None,
        timeout: Duration | None = None,
    ) -> History:
        """Reads the puts and deletions of a key or a range, newest first, including keys that no longer exist.

        If a history rule covers a key, its changes outlast compaction and have a time and an author. Otherwise its
        history is what compaction has left. The result's `begin` says where the history begins.

        It returns only the changes after `after_revision` and up to `revision`, both of which may have been compacted.
        Iteration fetches pages on demand, and `timeout` applies to each page.
        """
        keys, read = (key, prefix, between), (consistency, min_revision, revision)

        async def read_page(cursor: str) -> HistoryPage:
            request = _native.history_page(keys, read, after_revision, limit, cursor, False)
            return await self._calls.call(request, timeout)

        return History(read_page)

    async def history_page(
        self,
        key: Data | None = None,
        *,
        prefix: Data | None = None,
        between: Between | None = None,
        cursor: str | None = None,
        after_revision: int | None = None,
        limit: int | None = None,
        consistency: Consistency | None = None,
        min_revision: int | None = None,
        revision: int | None = None,
        timeout: Duration | None = None,
    ) -> HistoryPage:
        """Reads one page of what `history` reads: up to `limit` changes, and at most 1000 and about a megabyte.

        For the next page, pass the same arguments and the `cursor` of this one. A malformed cursor raises
        `InvalidArgument`.
        """
        keys, read = (key, prefix, between), (consistency, min_revision, revision)
        request = _native.history_page(keys, read, after_revision, limit, cursor or "", True)
        return await self._calls.call(request, timeout)

    async def count(
        self,
        *,
        prefix: Data | None = None,
        between: Between | None = None,
        consistency: Consistency | None = None,
        min_revision: int | None = None,
        revision: int | None = None,
        timeout: Duration | None = None,
    ) -> int:
        """Counts keys."""
        read = (consistency, min_revision, revision)
        request = _native.range((None, prefix, between), read, None, False, False, True)
        return (await self._calls.call(request, timeout)).count or 0

    @overload
    async def delete(
        self, key: Data, *, return_previous: bool = False, timeout: Duration | None = None
    ) -> DeleteResponse: ...

    @overload
    async def delete(
        self, key: Data, *, if_revision: int, timeout: Duration | None = None
    ) -> CompareAndSwapResponse: ...

    async def delete(
        self,
        key: Data,
        *,
        if_revision: int | EllipsisType = ...,
        return_previous: bool = False,
        timeout: Duration | None = None,
    ) -> DeleteResponse | CompareAndSwapResponse:
        """Deletes a key. It is not an error if the key does not exist.

        `if_revision` makes the deletion conditional, with the same rules and the same result as for `put`.
        """
        if if_revision is ...:
            return await self._calls.call(_native.delete(key, return_previous), timeout)
        if return_previous:
            raise TypeError(_NO_PREVIOUS)
        return await self._calls.call(_native.delete_if(key, if_revision), timeout)

    async def delete_range(
        self,
        *,
        prefix: Data | None = None,
        between: Between | None = None,
        from_key: Data | None = None,
        all: bool = False,
        return_previous: bool = False,
        timeout: Duration | None = None,
    ) -> DeleteRangeResponse:
        """Deletes a range of keys atomically, or with `all=True` every key of the store or the namespace.

        `from_key` deletes from that key to the last one. An empty prefix, start or end, such as that of an unset
        variable, raises `InvalidArgument`, and so does an end of `None`.
        """
        return await self._calls.call(_native.delete_range(prefix, between, from_key, all, return_previous), timeout)

    async def compare_and_swap(
        self,
        key: Data,
        expected: Data | None,
        value: Data,
        *,
        lease: LeaseId | None = None,
        ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> CompareAndSwapResponse:
        """Sets `key` to `value` if its current value is `expected`.

        An `expected` of `None` requires that the key does not exist. A mismatch is not an error. `lease` and `ttl` are
        as for `put`.
        """
        return await self._calls.call(_native.compare_and_swap(key, expected, value, lease, ttl), timeout)

    async def update(
        self,
        key: Data,
        function: Callable[[KeyValue | None], Change | Awaitable[Change]],
        *,
        ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> UpdateResponse:
        """Reads a key, and atomically replaces it with what `function` makes of it.

        `function` gets the key, or `None` if it does not exist, and returns the new value, `d_engine.DELETE` or
        `d_engine.KEEP`. In asyncio, it may be a coroutine function. If the key changes meanwhile, `function` runs
        again, so it must have no side effects. Its exception passes through, and nothing is written.

        The key keeps its lease, or the rest of its TTL. `ttl` applies only if this update creates the key.

        The client's updates of one key take turns, so `function` must not update that key. `timeout` covers the wait
        for the turn, all attempts and `function`, which it never interrupts. After an error, even one with an unknown
        outcome, `function` does not run again.
        """
        opened = await self._calls.call(_native.begin_update(key, ttl), timeout)
        try:
            current = opened.kvs[0] if opened.kvs else None
            while True:
                attempt = await self._calls.call(_commit(opened.handle, await decide(function, current)))
                if isinstance(attempt, UpdateResponse):
                    return attempt
                current = attempt.kv
        finally:
            opened.handle.forget()

    async def increment(
        self,
        key: Data,
        delta: int = 1,
        *,
        min: int | None = None,
        max: int | None = None,
        ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> IncrementResponse:
        """Atomically adds `delta`, which may be negative, to a counter. The result has the new `value`.

        The increment is applied exactly once, even if the client retries it. A missing key counts as 0, and the value
        is stored as decimal text. `min` and `max` are inclusive bounds on the new value. `ttl` applies only if this
        increment creates the key.

        Nothing changes if it raises `OutOfBounds`, `NotANumber` or `CounterOverflow`.
        """
        return await self._calls.call(_native.increment(key, delta, min, max, ttl), timeout)

    async def txn(
        self,
        *,
        when: Sequence[Condition] = (),
        then: Sequence[Operation] = (),
        otherwise: Sequence[Operation] = (),
        consistency: Consistency | None = None,
        min_revision: int | None = None,
        revision: int | None = None,
        timeout: Duration | None = None,
    ) -> TxnResponse:
        """Applies `then` if all conditions hold, `otherwise` if not, atomically and at one revision.

        Conditions and operations come from `d_engine.op`. Each operation sees the writes of earlier operations. The
        read options apply only to a transaction without writes, which is served as a read.

        A branch that reads a range and then deletes an overlapping one raises `InvalidArgument`, because the read might
        return only a part. Use `op.delete_range(..., return_previous=True)` instead.
        """
        read = (consistency, min_revision, revision)
        return await self._calls.call(_native.txn(when, then, otherwise, read), timeout)


def _commit(update: _native.Handle, change: Change | None) -> _native.Request[UpdateResponse | GetResponse]:
    """One attempt of an update. If the key has changed meanwhile, its result is a read of the key."""
    if change is None:
        # A forgotten `return` must not delete the key.
        raise TypeError("the function of `update` returned None: return a value, d_engine.DELETE or d_engine.KEEP")
    if isinstance(change, Action):
        return _native.commit_update(update, None, change is Action.DELETE)
    return _native.commit_update(update, change, False)
