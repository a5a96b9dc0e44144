"""The client."""

import inspect
from collections.abc import AsyncIterator, Callable, Iterable
from datetime import datetime
from functools import partial
from os import PathLike, fsdecode
from types import TracebackType
from typing import Literal, Self, cast

from d_engine import _log, _native
from d_engine._cache_handle import CacheHandle
from d_engine._calls import Opened, describe_keys, unix_ms
from d_engine._entered import enclosing_blocks
from d_engine.aio._blocks import AsyncDecorator
from d_engine.aio._calls import AsyncCalls
from d_engine.aio._keys import KeyRequests
from d_engine.aio._opening import Opening, opening
from d_engine.aio.cache import Cache
from d_engine.aio.election import Election
from d_engine.aio.held import KeptLease, LockGuard
from d_engine.aio.once import JobRun
from d_engine.aio.registration import Registration
from d_engine.aio.watch import SnapshotWatch, Watch
from d_engine.answers import (
    Job,
    Leader,
    Lease,
    LeaseStatus,
    LockStatus,
    Members,
    Readiness,
    RevokeLeaseResponse,
    Skipped,
    Stats,
    Status,
)
from d_engine.errors import Closed, Error, Locked
from d_engine.types import Between, Consistency, Data, Duration, LeaseId, Tls, addresses, tls_options


class Client(KeyRequests):
    """A client for a d-engine cluster.

    All requests share the client's connections and cluster metadata, so an application needs only one client. Creating
    a client does not wait for a connection; the first request does.

    In a forked child, the client opens again at its first use, with connections and a session of its own. So it may be
    created when a module is imported.

    Common request options:

    - `timeout`: the timeout of the request, including retries. Default: the client's `call_timeout`.
    - `consistency`: the consistency level of a read. Default: the client's `consistency`.
    - `min_revision`: read only from a node that has applied this revision. Pass the highest revision seen so far to
      make eventual reads monotonic.
    - `revision`: read as of this past revision.
    - `prefix`, `between`: select the keys that begin with a prefix, or the range from a start key (inclusive) to an end
      key (exclusive).
    - `cancel_on_loss`, only in asyncio: whether losing a lock, a leadership, a lease or a run cancels its block.

    If the application uses OpenTelemetry, each request carries the current span to the servers.

    >>> import asyncio, d_engine.aio
    >>> async def greet() -> None:
    ...     async with d_engine.aio.Client() as client:
    ...         await client.put("greeting", "hello")
    ...         print((await client.get("greeting")).value)
    >>> asyncio.run(greet())
    b'hello'
    """

    _ignores_environment = False

    def __init__(
        self,
        *endpoints: str | Iterable[str],
        only_endpoints: bool = False,
        call_timeout: Duration | None = None,
        connect_timeout: Duration | None = None,
        consistency: Consistency | None = None,
        monotonic_reads: bool = False,
        sessions: bool = True,
        calls_in_flight_max: int | None = None,
        bytes_in_flight_max: int | None = None,
        tls: Tls | None = None,
        user: str = "",
        password: str = "",
        password_file: str | PathLike[str] | None = None,
        follow_restore: bool = False,
    ) -> None:
        """Creates a client.

        `endpoints` are the nodes for the initial connection, each "host:port", as separate arguments or in a list. One
        reachable node is enough. The default is the comma-separated list in `D_ENGINE_ENDPOINTS`, or else
        127.0.0.1:9081.

        - `only_endpoints`: connect only to the endpoints, never to discovered addresses. Use it behind a tunnel, a
          forwarded port or a load balancer. If false, `D_ENGINE_ONLY_ENDPOINTS` applies.
        - `call_timeout`: the timeout of requests that have no `timeout` of their own. Default: 5 s.
        - `connect_timeout`: the timeout of one connection attempt. Default: 20 s.
        - `consistency`: the default consistency of reads. If unset, the servers' configuration applies.
        - `monotonic_reads`: never read older state than the client has already seen, whichever node responds.
        - `sessions`: deduplicate writes, so that a write without a response can be retried safely. Without sessions,
          the outcome of such a write is unknown.
        - `user`, `password`: the credentials to use when authentication is enabled. Default: `D_ENGINE_USER`, and the
          password in the file `D_ENGINE_PASSWORD_FILE` or in `D_ENGINE_PASSWORD`.
        - `password_file`: a file with the password, in place of `password`. It is read at each authentication.
        - `calls_in_flight_max`, `bytes_in_flight_max`: requests beyond these limits wait. Default: 65536 and 64 MiB.
        - `follow_restore`: continue on a cluster that was restored from a backup, with registrations, caches and new
          requests. Locks and leases are still lost, and plain watches and requests in flight raise `WrongCluster`.
        """
        nodes = addresses(endpoints)
        native = _native.Client(
            endpoints=nodes,
            only_endpoints=only_endpoints,
            call_timeout=call_timeout,
            connect_timeout=connect_timeout,
            **tls_options(tls),
            user=user,
            password=password,
            password_file=None if password_file is None else fsdecode(password_file),
            consistency=consistency,
            sessions=sessions,
            monotonic_reads=monotonic_reads,
            follow_restore=follow_restore,
            calls_in_flight_max=calls_in_flight_max,
            bytes_in_flight_max=bytes_in_flight_max,
            ignore_environment=self._ignores_environment,
        )
        self._use(native, nodes)
        self._is_namespace = False

    def _use(self, native: _native.Client, endpoints: list[str]) -> None:
        self._native = native
        self._endpoints = endpoints
        self._calls = AsyncCalls(native)

    def __repr__(self) -> str:
        endpoints = ",".join(self._endpoints) or "of the default endpoints"
        prefix = self._native.prefix().decode(errors="backslashreplace")
        namespace = f" namespace={prefix!r}" if prefix else ""
        return f"<Client {endpoints}{namespace} {'closed' if self._native.is_closed() else 'open'}>"

    def namespace(self, prefix: Data) -> Client:
        """Returns a client confined to the keys under this prefix, which it adds and strips automatically.

        It is a view of this client, and needs no closing: its `close` and the end of its `with` block do nothing.
        """
        client = Client.__new__(Client)
        client._use(self._native.namespace(prefix), self._endpoints)
        client._is_namespace = True
        return client

    @property
    def leader(self) -> Leader | None:
        """The last leader known to the client. No request is sent."""
        return self._native.leader()

    def stats(self) -> Stats:
        """The client's counters, such as requests, retries and leader changes."""
        return self._native.stats()

    async def close(self, *, timeout: Duration | None = None) -> bool:
        """Closes the client, and with it all of its namespaces. On a namespace, it does nothing and returns false.

        1. Registered keys are deleted.
        2. Everything that the client holds reports a loss, which tells its `with` block to stop, and cancels it in
           asyncio. It is in fact still held, so a block that is not cancelled and returns normally succeeds.
        3. Those blocks, and then the requests in flight, get `timeout` to finish. The default is 5 s, after the jobs
           that an `AsyncOnceExecutor` runs in threads have ended. Blocks that the caller is in are not waited for.
        4. Locks and leaderships are released. A block that still runs releases its own when it ends. They expire
           instead if an interrupted write may still be applied. The keys of a kept lease stay until its TTL has passed.

        Releasing may take up to 5 s, even with a shorter `timeout`. Returns whether everything finished in time.
        Closing the client in a forked child does not affect the parent.
        """
        if self._is_namespace:
            return False
        ended = await self._calls.close(timeout, enclosing_blocks())
        _log.join_closed()
        return ended

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    # Watches.

    @opening
    async def watch(
        self,
        key: Data | None = None,
        *,
        prefix: Data | None = None,
        between: Between | None = None,
        start: int | None = None,
        previous: bool = False,
        only: Literal["puts", "deletes"] | None = None,
        keys_only: bool = False,
        progress: bool = False,
        timeout: Duration | None = None,
    ) -> Watch:
        """Watches a key or a range, starting at revision `start` or, by default, at the next change.

        To continue from a read, pass its revision plus one as `start`. With `previous`, events include the previous
        values. With `progress`, the watch also delivers updates without events when only other keys have changed.
        `timeout` applies only to opening the watch.
        """
        request = _native.watch((key, prefix, between), start, previous, only, keys_only, False)
        opened = await self._calls.call(request, timeout)
        return Watch(self._calls, opened, describe_keys(key, prefix, between), progress)

    @opening
    async def watch_from_snapshot(
        self,
        *,
        prefix: Data | None = None,
        between: Between | None = None,
        previous: bool = False,
        progress: bool = False,
        timeout: Duration | None = None,
    ) -> SnapshotWatch:
        """Reads keys at one revision, as `kvs`, and watches them from the next one on, so that no change is missed."""
        request = _native.watch((None, prefix, between), None, previous, None, False, True)
        opened = await self._calls.call(request, timeout)
        return SnapshotWatch(self._calls, opened, describe_keys(None, prefix, between), progress)

    @opening
    async def cache(
        self,
        *,
        prefix: Data | None = None,
        between: Between | None = None,
        lazy: bool = False,
        timeout: Duration | None = None,
    ) -> Cache:
        """Returns a local copy of keys that is kept up to date. Reading it sends no request.

        With `lazy`, it returns at once, even if the cluster is down, and `timeout` does not apply. The cache loads in
        the background, and its reads raise `Unavailable` until then: see `Cache.is_loaded` and `Cache.wait_loaded`.
        """
        keys = (None, prefix, between)
        opened = await self._calls.call(_native.cache(keys, lazy), timeout)
        handle = CacheHandle(self._native, _native.cache(keys, True), opened.handle)
        return Cache(self._calls, handle, describe_keys(*keys))

    # Registrations, leases, locks, elections.

    @opening
    async def register(
        self, key: Data, value: Data, *, ttl: Duration | None = None, timeout: Duration | None = None
    ) -> Registration:
        """Writes a key, and keeps it present until the `with` block ends. It takes over an existing key.

        If this process dies, the key is deleted after `ttl` (default: 10 s). Without a `timeout`, the first write waits
        through an outage of any length. An error that needs an operator, such as `PermissionDenied`, is raised at once.
        """
        return Registration(self._calls, await self._calls.call(_native.register(key, value, ttl), timeout), key)

    async def grant_lease(self, ttl: Duration, *, id: int | None = None, timeout: Duration | None = None) -> Lease:
        """Grants a lease that expires after `ttl` (100 ms to one year) unless it is renewed. It never expires early."""
        return await self._calls.call(_native.grant_lease(ttl, id), timeout)

    async def renew_lease(self, id: LeaseId, *, timeout: Duration | None = None) -> Lease:
        """Renews a lease once, which resets its TTL."""
        return await self._calls.call(_native.renew_lease(id), timeout)

    async def revoke_lease(self, id: LeaseId, *, timeout: Duration | None = None) -> RevokeLeaseResponse:
        """Revokes a lease and atomically deletes its keys."""
        return await self._calls.call(_native.revoke_lease(id), timeout)

    async def lease_time_to_live(
        self,
        id: LeaseId,
        *,
        keys: bool = False,
        consistency: Consistency | None = None,
        timeout: Duration | None = None,
    ) -> LeaseStatus:
        """Returns the remaining TTL of a lease and, with `keys`, the keys attached to it."""
        return await self._calls.call(_native.lease_time_to_live(id, keys, (consistency, None, None)), timeout)

    async def leases(
        self, *, consistency: Consistency | None = None, timeout: Duration | None = None
    ) -> AsyncIterator[LeaseStatus]:
        """Lists all leases, ordered by ID."""
        cursor: str | None = ""
        while cursor is not None:
            page = await self._calls.call(_native.lease_page(cursor, (consistency, None, None)), timeout)
            for lease in page.leases:
                yield lease
            cursor = page.cursor

    @opening
    async def keep_lease(
        self, ttl: Duration, *, id: int | None = None, timeout: Duration | None = None, cancel_on_loss: bool = True
    ) -> KeptLease:
        """Grants a lease and keeps it alive until the `with` block ends."""
        return await KeptLease.open(self._calls, _native.keep_lease(ttl, id), timeout, cancel_on_loss)

    @opening
    async def lock(
        self,
        name: Data,
        *,
        ttl: Duration | None = None,
        value: Data | None = None,
        label: str = "",
        permits: int = 1,
        timeout: Duration | None = None,
        cancel_on_loss: bool = True,
    ) -> LockGuard:
        """Acquires a lock, and holds it until the `with` block ends. Without a `timeout`, it may wait forever.

        If this process dies, the lock is freed after `ttl` (default: 10 s). With `timeout=0`, it acquires a free lock
        and raises `DeadlineExceeded` if the lock is held. More than one of `permits` makes the lock a `semaphore`.

        Other clients can see the holder's host, process ID and `label` (up to 256 bytes), or else a `value` of your
        own. Passing both raises `InvalidArgument`.

        The result is one acquisition, for one block: call `lock` for each block, or use `locked`. Locks are not
        reentrant. Waiting without a `timeout` inside a `with` statement that holds the same lock raises `RuntimeError`.
        In an asyncio task, which may be cancelled, it logs a warning and waits.
        """
        request = _native.lock(name, value, ttl, False, permits, label)
        return await LockGuard.open(self._calls, request, timeout, cancel_on_loss)

    def locked(
        self,
        name: Data,
        *,
        ttl: Duration | None = None,
        value: Data | None = None,
        label: str = "",
        permits: int = 1,
        timeout: Duration | None = None,
        cancel_on_loss: bool = True,
    ) -> AsyncDecorator:
        """Returns a decorator that holds a lock during each call of a function. It has the options of `lock`.

        Defining the function sends no request.
        """
        # Rejects invalid arguments now, such as the function itself in `@client.locked` without a name.
        _native.lock(name, value, ttl, False, permits, label)
        lock = partial(self.lock, name, ttl=ttl, value=value, label=label, permits=permits, timeout=timeout)
        lock = partial(lock, cancel_on_loss=cancel_on_loss)  # Only in asyncio.
        return AsyncDecorator(lock)

    @opening
    async def lock_now(
        self,
        name: Data,
        *,
        ttl: Duration | None = None,
        value: Data | None = None,
        label: str = "",
        permits: int = 1,
        timeout: Duration | None = None,
        cancel_on_loss: bool = True,
    ) -> LockGuard:
        """Acquires a lock if it is free, and otherwise raises `Locked`, whose message names the holder."""
        request = _native.lock(name, value, ttl, True, permits, label)
        return await LockGuard.open(self._calls, request, timeout, cancel_on_loss)

    async def try_lock(
        self,
        name: Data,
        *,
        ttl: Duration | None = None,
        value: Data | None = None,
        label: str = "",
        permits: int = 1,
        timeout: Duration | None = None,
        cancel_on_loss: bool = True,
    ) -> LockGuard | None:
        """Like `lock_now`, but returns `None` if another client holds the lock. Always check the result."""
        request = _native.lock(name, value, ttl, True, permits, label)
        try:
            return await LockGuard.open(self._calls, request, timeout, cancel_on_loss)
        except Locked:
            return None

    @opening
    async def semaphore(
        self,
        name: Data,
        permits: int,
        *,
        ttl: Duration | None = None,
        label: str = "",
        timeout: Duration | None = None,
        cancel_on_loss: bool = True,
    ) -> LockGuard:
        """Acquires one of the `permits` (1 to 1000) of a semaphore, and holds it until the `with` block ends.

        Waiters are served in arrival order. It raises `FailedPrecondition` if the current holders use another number of
        permits. In all else it is like `lock`. To avoid waiting, pass `permits` to `lock_now` or `try_lock`.
        """
        request = _native.lock(name, None, ttl, False, permits, label)
        return await LockGuard.open(self._calls, request, timeout, cancel_on_loss)

    async def lock_status(self, name: Data, *, timeout: Duration | None = None) -> LockStatus:
        """Reads who holds a lock, a semaphore or an election, and who waits for it, as of one revision."""
        return await self._calls.call(_native.lock_status(name), timeout)

    async def once(
        self,
        name: str,
        scheduled: datetime | float,
        *,
        ttl: Duration | None = None,
        label: str = "",
        overlap: bool = False,
        takeover: bool = False,
        manual: bool = False,
        next_time: datetime | float | None = None,
        retention: Duration | None = None,
        timeout: Duration | None = None,
        cancel_on_loss: bool = True,
    ) -> JobRun | Skipped:
        """Claims a job for the time for which it was `scheduled`: a datetime with a time zone, or Unix time in seconds.

        One caller wins that time, and no caller wins an earlier one afterwards. All replicas must pass the same time,
        to the millisecond: take it from the schedule, not from the clock.

        - `ttl`, `label`: as for `lock`.
        - `overlap`: start even while a run for an earlier time is in progress.
        - `takeover`: wait while the winner of this time is running, and take over if it ends without a result.
        - `manual`: a user has started this run outside the schedule, so it waits for its turn instead of being skipped.
        - `next_time`: the job's next scheduled time, which is recorded as missed if no caller claims it.
        - `retention`: the TTL of the keys of a job that does not recur. After that, its time can be won again.
        - `timeout`: for how long the claim may wait and retry. By default, only its requests have timeouts.

        It raises `FailedPrecondition` if the time is more than a minute ahead of the cluster's clock. After a
        cancellation or an unknown outcome, the time may have been won, and that run is abandoned.
        """
        times = (unix_ms(scheduled), 0 if next_time is None else unix_ms(next_time))
        request = _native.once(name, times, ttl, retention, label, (overlap, takeover, manual))
        opened = await self._calls.call(request, timeout)
        if isinstance(opened, Skipped):
            return opened
        return JobRun(self._calls, cast("_native.Request[Opened]", request), opened, cancel_on_loss)

    async def jobs(self, prefix: str = "", *, timeout: Duration | None = None) -> list[Job]:
        """Reads the last runs of the jobs of `once` whose names begin with `prefix`, ordered by name."""
        return await self._calls.call(_native.jobs(prefix), timeout)

    def election(self, name: Data) -> Election:
        """The election with this name. No request is sent yet."""
        return Election(self._calls, name)

    # The cluster.

    async def readiness(self, *, timeout: Duration | None = None) -> Readiness:
        """Asks whether the cluster can serve this client now, for a readiness probe. The result is true if it can.

        Ready means that a quorum has confirmed a read with this client's credentials. That needs no permission. A
        failure is not raised, but becomes the result's `reason`. The default `timeout` is 0.8 s, which is below the
        second that a Kubernetes probe waits.
        """
        try:
            return await self._calls.call(_native.readiness(), timeout)
        except Error as error:
            return Readiness(False, "the client was closed" if isinstance(error, Closed) else str(error))

    async def members(self, *, timeout: Duration | None = None) -> Members:
        """The members of the cluster, and the leader."""
        return await self._calls.call(_native.members(), timeout)

    async def status(self, address: str | None = None, *, timeout: Duration | None = None) -> Status:
        """Returns the status of the node at `address` ("host:port"), without retries, or else of any reachable node."""
        return await self._calls.call(_native.status(address), timeout)


def _connecting[**P](make: Callable[P, Client]) -> Callable[P, Opening[Client]]:
    async def connect(*endpoints: P.args, **options: P.kwargs) -> Client:
        """Creates a client with the options of `Client`, and waits up to `call_timeout` for a node to respond.

        >>> import asyncio, d_engine.aio
        >>> async def greet() -> None:
        ...     async with d_engine.aio.connect() as client:
        ...         print(len((await client.members()).members))
        >>> asyncio.run(greet())
        1
        """
        client = make(*endpoints, **options)
        try:
            await client.members()
        except BaseException:
            await client.close(timeout=0)
            raise
        return client

    # For `help`, which would show `P.args`.
    vars(connect)["__signature__"] = inspect.signature(make).replace(return_annotation=Client)
    connect.__qualname__ = connect.__name__
    return opening(connect)


connect = _connecting(Client)
