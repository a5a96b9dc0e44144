"""The results of requests.

A result is truthy if the request found or did what was asked. For example, `if client.compare_and_swap(…):` tests
whether the key was changed.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import datetime
from typing import Literal, NamedTuple, dataclass_transform


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def answer[T](kind: type[T]) -> type[T]:
    """A dataclass that is frozen for type checkers only: at run time, that would make each call noticeably slower."""
    return dataclass(slots=True, unsafe_hash=True)(kind)


@answer
class Header:
    """The response header: the responding node and the revision of the store."""

    cluster_id: int
    epoch: int
    """The restore epoch of the cluster: 0 at first, raised by each restore from a backup."""
    revision: int
    """The revision of a write, or the revision that a read reflects."""
    node_id: int
    term: int


@answer
class KeyValue:
    """A key and its value."""

    key: bytes
    value: bytes
    create_revision: int
    """The revision that created the key."""
    mod_revision: int
    """The revision that last changed it."""
    version: int
    """The number of changes since the key was created; 1 for a new key."""
    lease: int | None
    """The lease that the key is attached to."""

    @property
    def text(self) -> str:
        """The value, decoded as UTF-8. It raises `UnicodeDecodeError` for other data."""
        return self.value.decode()


@answer
class _Response:
    header: Header

    @property
    def revision(self) -> int:
        """The revision of the header."""
        return self.header.revision


@answer
class PutResponse(_Response):
    """The result of a put."""

    previous: KeyValue | None
    """The key with its previous value, if it existed and `return_previous` was set."""
    lease: int | None
    """The lease that the key is now attached to, including a lease created for `ttl`."""


@answer
class GetResponse(_Response):
    """The result of a get."""

    kv: KeyValue | None
    """`None` if the key does not exist."""

    @property
    def value(self) -> bytes | None:
        """The value of the key, or `None` if it does not exist."""
        return None if self.kv is None else self.kv.value

    @property
    def text(self) -> str | None:
        """The same as `value`, decoded as UTF-8. It raises `UnicodeDecodeError` for other data."""
        return None if self.kv is None else self.kv.text

    def __bool__(self) -> bool:
        return self.kv is not None


@answer
class GetManyResponse(_Response):
    """The result of a get of several keys."""

    kvs: list[KeyValue]
    """The keys that exist, in the order of the request. Missing keys are omitted."""
    values: list[bytes | None] = field(default_factory=list[bytes | None])
    """The value of each key that was asked for, in the same order, or `None` if the key does not exist."""

    @property
    def texts(self) -> list[str | None]:
        """The same as `values`, decoded as UTF-8. It raises `UnicodeDecodeError` for other data."""
        return [None if value is None else value.decode() for value in self.values]

    def __bool__(self) -> bool:
        return bool(self.kvs)


@answer
class RangeResponse(_Response):
    """The result of a range in a transaction."""

    _kvs: list[KeyValue] | Exception
    count: int | None
    """The number of keys, if only the count was requested."""
    more: bool
    """Whether the range has further keys."""
    next: bytes
    """Where the further keys begin, if the limit was reached."""

    @property
    def kvs(self) -> list[KeyValue]:
        """The keys. If they did not fit into the response, it raises `InvalidArgument` instead of returning a part."""
        if isinstance(self._kvs, Exception):
            raise self._kvs
        return self._kvs

    def __bool__(self) -> bool:
        return bool(self.kvs or self.count)


@answer
class RangePage(_Response):
    """One page of the keys in a range."""

    kvs: list[KeyValue]
    cursor: str | None
    """Where the next page begins, as opaque text that is safe in a URL. `None` if this page is the last."""

    def __bool__(self) -> bool:
        return bool(self.kvs)


@answer
class KeyChange:
    """One put or deletion of a key. Only a change that a history rule has kept has a time and an author."""

    key: bytes
    revision: int
    """The revision of the change, shared by all changes of a transaction."""
    kv: KeyValue | None
    """The version that a put wrote, or `None` for a deletion."""
    previous: KeyValue | None
    """The version before the change, or `None` if the key did not exist."""
    time: datetime | None
    """The leader's wall clock, in UTC. It never decreases from one revision to the next."""
    author: str | None
    """The user, or else the name in the client's certificate. `None` if there was neither, as for an expiry."""
    expired: bool
    """Whether a rule has kept the change, and it is a deletion by the expiry of a lease or a TTL."""

    @property
    def text(self) -> str | None:
        """The new value decoded as UTF-8, or `None` for a deletion. It raises `UnicodeDecodeError` for other data."""
        return None if self.kv is None else self.kv.text


@answer
class HistoryBegin:
    """Where the history of some keys begins. Older changes may be missing."""

    revision: int
    """No change after this revision is missing. 0 if none is missing at all."""
    time: datetime | None
    """No change after this time, in UTC, is missing. `None` unless history rules cover all of the keys."""


@answer
class HistoryPage(_Response):
    """One page of a history. Only the last page can be empty, and all pages have the same revision."""

    changes: list[KeyChange]
    """The changes, newest first."""
    begin: HistoryBegin
    """Where the history begins. That of the last page holds for all pages together."""
    cursor: str | None
    """Where the next page begins, as opaque text that is safe in a URL. `None` if this page is the last."""

    def __bool__(self) -> bool:
        return bool(self.changes)


@answer
class DeleteResponse(_Response):
    """The result of a deletion."""

    deleted: bool
    """Whether the key existed."""
    previous: KeyValue | None
    """The deleted key and value, if `return_previous` was set."""

    def __bool__(self) -> bool:
        return self.deleted


@answer
class DeleteRangeResponse(_Response):
    """The result of a deletion of several keys."""

    deleted: int
    """The number of deleted keys."""
    previous: list[KeyValue]
    """The deleted keys and values, if `return_previous` was set."""

    def __bool__(self) -> bool:
        return self.deleted > 0


@answer
class RevokeLeaseResponse(DeleteRangeResponse):
    """The result of revoking a lease, which may have had no keys."""

    def __bool__(self) -> bool:
        return True


@answer
class CompareAndSwapResponse(_Response):
    """The result of a compare-and-swap, or of a put or a deletion with a condition."""

    succeeded: bool
    """Whether the condition held, so that the write was applied."""
    current: KeyValue | None
    """On a mismatch, the key with its current value, or `None` if it does not exist."""

    def __bool__(self) -> bool:
        return self.succeeded


@answer
class UpdateResponse(_Response):
    """The result of `update`. Its revision is that of the write, or else of the read."""

    changed: bool
    """Whether the key was written or deleted. False for `KEEP`, and for `DELETE` of a key that did not exist."""
    kv: KeyValue | None
    """The key after the update, or `None` if it does not exist."""

    def __bool__(self) -> bool:
        return self.changed


@answer
class IncrementResponse(_Response):
    """The result of an increment."""

    value: int
    """The new value of the counter."""


type Result = (
    PutResponse | GetResponse | RangeResponse | DeleteResponse | DeleteRangeResponse | IncrementResponse | TxnResponse
)


@answer
class TxnResponse(_Response):
    """The result of a transaction."""

    succeeded: bool
    """Whether all conditions held."""
    results: list[Result]
    """One result for each applied operation, in order. Each has the transaction's header."""

    def __bool__(self) -> bool:
        return self.succeeded


@answer
class Lease(_Response):
    """A lease that was granted or renewed."""

    id: int
    ttl: float
    """The TTL in seconds: how long the lease lasts unless it is renewed."""

    def __index__(self) -> int:
        """The lease ID, so that a lease can be passed wherever a lease ID is expected."""
        return self.id


@answer
class LeaseStatus:
    """The status of a lease."""

    id: int
    ttl: float
    remaining: float
    """The remaining TTL in seconds."""
    key_count: int
    """The number of keys attached to it."""
    keys: list[bytes]
    """The attached keys, if they were requested."""


@answer
class Leader:
    """The leader of the cluster."""

    id: int
    client_address: str
    application_address: str
    term: int


@answer
class Member:
    """A member of the cluster."""

    id: int
    role: Literal["voter", "learner"]
    peer_address: str
    client_address: str
    application_address: str
    promotable: bool
    """Whether it is a learner that the leader promotes to a voter once it has caught up."""


@answer
class Members(_Response):
    """The members of the cluster."""

    members: list[Member]
    leader: Leader | None


@answer
class Status(_Response):
    """The status of a node."""

    role: Literal["leader", "follower", "candidate", "learner", "unknown"]
    leader: Leader | None
    """The leader as the node knows it."""
    last_log_index: int
    committed_index: int
    applied_index: int
    keys: int
    disk_bytes: int
    version: str
    ready: bool
    problem: str
    """Why the node is not ready. Empty if it is ready."""
    alarm: str
    """A problem that needs an operator's attention although the node is ready. Empty if there is none."""
    uptime: float
    """The node's uptime in seconds."""

    def __bool__(self) -> bool:
        return self.ready


@answer
class Readiness:
    """Whether the cluster can serve a client."""

    ready: bool
    reason: str
    """Why it cannot, in one line. Empty if it is ready."""

    def __bool__(self) -> bool:
        return self.ready


@answer
class Stats:
    """The counters of a client since it was created."""

    calls: int
    in_flight: int
    """Requests currently in flight."""
    abandoned: int
    """Requests whose caller stopped waiting for the result."""
    attempts: int
    """Attempts of all requests."""
    failures: int
    """Requests that finished with an error."""
    unknown_outcomes: int
    """Failed requests whose outcome is unknown."""
    retries: int
    """Attempts after the first one of a request."""
    repeats: int
    """Retries of writes that may already have been applied. Sessions deduplicate them."""
    sessions: int
    """Sessions registered."""
    redirects: int
    """`NotLeader` responses that redirected a request to another node."""
    budget_exhausted: int
    """Retries that were delayed because the retry budget was used up."""
    leader_changes: int
    refreshes: int
    """How often the client has refreshed its list of members."""
    watch_resumes: int
    """How often a watch resumed on a new stream."""


@answer
class Put:
    """A key was written."""

    kv: KeyValue
    previous: KeyValue | None
    """The key with its previous value, if it existed and the watch has `previous`."""


@answer
class Delete:
    """A key was deleted, or its lease ended."""

    key: bytes
    revision: int
    previous: KeyValue | None
    """The deleted key and value, if the watch has `previous`."""


Event = Put | Delete


@answer
class Update:
    """The changes of one or more complete revisions. Iterating over it yields the events."""

    revision: int
    """All changes up to this revision were delivered."""
    events: list[Event]
    """The changes, in order. Empty only if the watch has `progress` and only other keys have changed."""

    def __bool__(self) -> bool:
        return bool(self.events)

    def __iter__(self) -> Iterator[Event]:
        return iter(self.events)


class FencingToken(NamedTuple):
    """A fencing token. Each holder of a lock, or leader of an election, has a greater token than earlier ones.

    A process cannot be certain that it still holds a lock when its request reaches another system. Send the token with
    the request, so that the resource can remember the greatest token and reject smaller ones.

    Tokens compare by `revision` alone. `epoch` is the cluster's restore epoch, or 0 in a token parsed from one integer.
    """

    epoch: int
    revision: int

    @classmethod
    def parse(cls, text: str) -> FencingToken:
        """Reads the result of `str(token)`, and the form `epoch.revision` of releases up to 0.8.0.

        It raises `ValueError` for any other text.

        >>> FencingToken.parse("10") > FencingToken.parse("1.9")
        True
        """
        epoch, revision = text.split(".", 1) if "." in text else ("0", text)
        if not all(part.isascii() and part.isdigit() and int(part) < 2**64 for part in (epoch, revision)):
            raise ValueError(f"{text!r} is not a fencing token: expected an integer, such as 42")
        return cls(int(epoch), int(revision))

    def __str__(self) -> str:
        """The token as one integer, its revision, which fits a signed 64-bit column."""
        return str(self.revision)

    def __hash__(self) -> int:
        return hash(self.revision)

    def __eq__(self, other: object) -> bool:
        return self.revision == other.revision if isinstance(other, FencingToken) else NotImplemented

    def __ne__(self, other: object) -> bool:
        return self.revision != other.revision if isinstance(other, FencingToken) else NotImplemented

    def __lt__(self, other: object) -> bool:
        return self.revision < other.revision if isinstance(other, FencingToken) else NotImplemented

    def __le__(self, other: object) -> bool:
        return self.revision <= other.revision if isinstance(other, FencingToken) else NotImplemented

    def __gt__(self, other: object) -> bool:
        return self.revision > other.revision if isinstance(other, FencingToken) else NotImplemented

    def __ge__(self, other: object) -> bool:
        return self.revision >= other.revision if isinstance(other, FencingToken) else NotImplemented


@answer
class ElectionLeader:
    """The leader of an election."""

    value: bytes
    """The value that the leader published."""
    token: FencingToken

    @property
    def text(self) -> str:
        """The value, decoded as UTF-8. It raises `UnicodeDecodeError` for other data."""
        return self.value.decode()


@answer
class LockClaimant:
    """A holder or a waiter of a lock, a semaphore or an election."""

    key: bytes
    """Its key in the store."""
    lease: int | None
    """The lease of that key. Revoking it evicts the claimant."""
    token: FencingToken
    permits: int
    """The number of permits with which it asked: 1 for a lock or an election."""
    description: str
    """Its host, process ID and label, or the value that it has set. Bytes that are not UTF-8 are replaced."""


@answer
class LockStatus:
    """The holders and the waiters of a lock, a semaphore or an election. It is true if there is a holder."""

    holders: list[LockClaimant]
    """In the order of their requests. Only a semaphore has several."""
    waiters: list[LockClaimant]
    """In the order in which they will acquire it."""

    def __bool__(self) -> bool:
        return bool(self.holders)


@answer
class RunRecord:
    """The last run of a job. Its times are in UTC, and its start and end are measured by the cluster's clock."""

    scheduled: datetime
    """The time for which it was scheduled."""
    holder: str
    """The user, host, process and label of its winner."""
    token: FencingToken
    """The winner's fencing token."""
    attempt: int
    """1, plus the number of takeovers."""
    started: datetime
    """When this attempt started."""
    ended: datetime | None
    """When it finished, or `None` if it is running or was abandoned."""
    status: Literal["running", "succeeded", "failed", "abandoned"]
    """A run is abandoned if its winner died, lost its lease or released it without a result."""
    error: str
    """Why it failed, cut after 400 characters. Empty unless it failed."""
    warning: str = ""
    """The warning that `once` has logged: an earlier time was missed, or this one was skipped and has no success."""


@answer
class MissedRun:
    """A scheduled time of a job that has no result."""

    scheduled: datetime
    reason: Literal["abandoned", "blocked", "unclaimed"]
    """Its winner ended without a result, an earlier run was still in progress, or no caller claimed it."""


@answer
class Job:
    """A job that `once` has run. Its times are in UTC."""

    name: str
    last_run: RunRecord
    last_success: datetime | None
    """When a run last finished without an error, or `None` if none has."""
    missed: list[MissedRun]
    """Its latest ten scheduled times without a result, oldest first."""


@answer
class Skipped:
    """The result of `once` for a caller that must not run the job. It is false in a condition."""

    reason: Literal["taken", "superseded", "running"]
    """This time was already won, a later time was, or a run for an earlier time is in progress."""
    record: RunRecord
    """The job's last run, which names the winner."""

    def __bool__(self) -> Literal[False]:
        return False
