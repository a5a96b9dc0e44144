"""The errors of requests.

Every error is an `Error`. Its `outcome` says whether the request was applied, and its `remedy` what to do. Its text
includes both and is meant for humans. Where a built-in exception fits, the error is also an instance of it:
`TimeoutError`, `ConnectionError`, `PermissionError`, `ValueError`.

>>> import d_engine
>>> with d_engine.Client() as client:
...     try:
...         client.get("greeting", revision=2**40)
...     except d_engine.Error as error:
...         print(type(error).__name__, error.outcome)
FutureRevision not applied
"""

from typing import Literal

from d_engine.answers import CompareAndSwapResponse, GetResponse, RangeResponse, Skipped, TxnResponse, UpdateResponse
from d_engine.causes import ErrorCause

Outcome = Literal["not applied", "applied", "unknown"]
"""Whether a failed request took effect.

"not applied": it was not applied and never will be. "applied": it took effect, and only the response failed. "unknown":
either is possible.
"""


class Error(Exception):
    """Any failure of a request."""

    code: int = 101
    """The numeric error code, which is the same in every language."""

    cause: ErrorCause | None
    """What tells this error apart from others of its class, such as a full quota from a full disk. Most have none."""

    outcome: Outcome
    """Whether a write was applied. Failed reads are always "not applied"."""

    remedy: str
    """The suggested remedy."""

    revision: int | None
    """The oldest available revision for `Compacted`; the node's applied revision for `Behind` and `FutureRevision`."""

    retryable: bool
    """Whether the same request is safe to repeat, and may then succeed. The client has retried until its timeout."""

    retry_after: float | None
    """The seconds to wait before a retry, if the server has suggested a delay."""

    def __init__(
        self,
        message: str = "",
        *,
        outcome: Outcome = "unknown",
        remedy: str = "",
        revision: int | None = None,
        retryable: bool = False,
        retry_after: float | None = None,
        cause: ErrorCause | None = None,
    ) -> None:
        super().__init__(message)
        self.cause = cause
        self.outcome = outcome
        self.remedy = remedy
        self.revision = revision
        self.retryable = retryable
        self.retry_after = retry_after


class InvalidArgument(Error, ValueError):
    """The request is malformed or exceeds a fixed limit of the data model."""

    code = 1


class NotLeader(Error):
    """The request needs the leader, and this node is not the leader.

    The client finds the leader by itself.
    """

    code = 2


class Unavailable(Error, ConnectionError):
    """The cluster has no leader or no quorum, or the node is starting, stopping or unreachable."""

    code = 3


class DeadlineExceeded(Error, TimeoutError):
    """The request timed out before a response arrived."""

    code = 4


class ResourceExhausted(Error):
    """A limit or quota is exceeded, such as the request size or the storage quota; the message names it."""

    code = 5


class Compacted(Error):
    """The requested revision has been compacted."""

    code = 6


class FutureRevision(Error):
    """The requested revision is newer than the current revision."""

    code = 7


class Behind(Error):
    """The node did not reach the requested minimum revision before the deadline."""

    code = 8


class LeadershipLost(Error):
    """Leadership was lost after the write was accepted; the next leader may still commit it."""

    code = 9


class FailedPrecondition(Error):
    """Permission is denied, or the server's configuration or the cluster's state does not allow the request."""

    code = 10


class PermissionDenied(FailedPrecondition, PermissionError):
    """The user's roles, or the client's certificate, lack a permission that the request needs.

    It has the code of `FailedPrecondition`. Missing or invalid credentials raise `Unauthenticated` instead.
    """


class WrongCluster(Error):
    """The responding node belongs to another cluster or restore epoch, or is not the expected node."""

    code = 11


class Unsupported(Error):
    """The server does not implement the operation."""

    code = 12


class Internal(Error):
    """The node stopped because of an internal error, such as a disk failure, or the client library failed."""

    code = 13


class LeaseNotFound(Error):
    """The lease does not exist: it has expired, was revoked, or was never granted."""

    code = 14


class LeaseExists(Error):
    """A lease with this ID already exists."""

    code = 15


class SessionExpired(Error):
    """The session does not exist: it was idle for longer than its TTL, or was closed."""

    code = 16


class AlreadyAcknowledged(Error):
    """The request was already processed; its response was acknowledged or too large, and is no longer kept."""

    code = 17


class Cancelled(Error):
    """The caller cancelled the operation.

    It is the `__cause__` of the `CancelledError` or `KeyboardInterrupt` that cancelled the request.
    """

    code = 18


class Unauthenticated(Error, PermissionError):
    """Authentication is enabled and the request has no valid credentials."""

    code = 19


class NotANumber(Error):
    """The key to increment does not hold a signed 64-bit integer in decimal text."""

    code = 20


class CounterOverflow(Error):
    """The result of the increment does not fit in a signed 64-bit integer."""

    code = 21


class OutOfBounds(Error):
    """The result of the increment would be below its minimum or above its maximum."""

    code = 22


class Closed(Error):
    """The client or one of its resources was closed, or the client's runtime has shut down."""

    code = 100


class Unrecognized(Error):
    """The server sent an error code that this version of the client does not know.

    Its `code` is the number that the server sent.
    """

    code = 101


class QueueFull(Error):
    """The client's queue of operations is full.

    The limit is more than a hundred thousand requests per event loop.
    """

    code = 102


class UsedAfterFork(Error):
    """The client was created before the process forked, and the child process uses it.

    In Python, a client and its caches work in the child. Only the parent's locks, leaderships, leases, registrations
    and watches raise this error.
    """

    code = 103


class Locked(Error):
    """The lock is already held, and the request does not wait for it."""

    code = 104


class Mismatch(Error):
    """The condition of a write did not hold, so that write was not made."""

    code = 105


_CLASSES = {kind.code: kind for kind in Error.__subclasses__()}
_CAUSES = {cause.value: cause for cause in ErrorCause}


def make_error(
    code: int,
    message: str,
    outcome: Outcome,
    remedy: str,
    revision: int | None,
    permission_denied: bool = False,
    retryable: bool = False,
    retry_after: float | None = None,
    cause: int = 0,
) -> Error:
    """The exception for an error in a response."""
    kind = PermissionDenied if permission_denied else _CLASSES.get(code, Unrecognized)
    error = kind(
        message, outcome=outcome, remedy=remedy, revision=revision, retryable=retryable, retry_after=retry_after
    )
    error.code = code
    error.cause = _CAUSES.get(cause)
    return error


def _used_after_fork(parent: int, child: int) -> UsedAfterFork:  # pyright: ignore[reportUnusedFunction]
    """The native module calls it."""
    remedy = "Open another one in this process, with the same client."
    message = f"the lock, leadership, lease, registration or watch belongs to process {parent}, not to its fork {child}"
    return UsedAfterFork(f"{message}. {remedy}", outcome="not applied", remedy=remedy)


def cancelled_too_late(writes: bool, answer: object) -> Cancelled:
    """The outcome of a request that was cancelled after its response arrived. `writes`: whether it is a write."""
    if writes and _has_written(answer):
        return Cancelled(
            "the request was cancelled, but it had succeeded already", outcome="applied", remedy="Do not send it again."
        )
    return Cancelled(
        "the request was cancelled, and has changed nothing",
        outcome="not applied",
        remedy="No action is needed: the caller cancelled the request.",
    )


def _has_written(answer: object) -> bool:
    match answer:
        case CompareAndSwapResponse():
            return answer.succeeded
        case UpdateResponse():
            return answer.changed
        case TxnResponse():
            return any(_has_written(result) for result in answer.results)
        case GetResponse() | RangeResponse() | Skipped():
            return False
        case _:
            # Also a deletion that found nothing: the key does not exist now.
            return True
