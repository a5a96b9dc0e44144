"""The conditions and operations of transactions.

>>> import d_engine
>>> from d_engine import op
>>> with d_engine.Client() as client:
...     taken = client.txn(when=[op.missing("owner")], then=[op.put("owner", "me")], otherwise=[op.get("owner")])
>>> taken.succeeded
True
"""

from collections.abc import Sequence
from typing import Any, Literal

from d_engine import _native
from d_engine.answers import (
    DeleteRangeResponse,
    DeleteResponse,
    GetResponse,
    IncrementResponse,
    PutResponse,
    RangeResponse,
    TxnResponse,
)
from d_engine.types import Between, Data, Duration, LeaseId

Condition = _native.Condition
type Operation = _native.Request[Any]
Relation = Literal["==", "!=", "<", ">"]


def exists(key: Data) -> Condition:
    """The key exists."""
    return version(key, ">", 0)


def missing(key: Data) -> Condition:
    """The key does not exist."""
    return version(key, "==", 0)


def value(key: Data, relation: Relation, operand: Data) -> Condition:
    """Compares the value of the key, byte by byte. For a key that does not exist, only "!=" is true."""
    return _native.compare(key, "value", relation, operand)


def version(key: Data, relation: Relation, operand: int) -> Condition:
    """Compares the number of changes since the key was created, or 0 if it does not exist."""
    return _native.compare(key, "version", relation, operand)


def create_revision(key: Data, relation: Relation, operand: int) -> Condition:
    """Compares the revision that created the key, or 0 if it does not exist."""
    return _native.compare(key, "create_revision", relation, operand)


def mod_revision(key: Data, relation: Relation, operand: int) -> Condition:
    """Compares the revision that last changed the key, or 0 if it does not exist."""
    return _native.compare(key, "mod_revision", relation, operand)


def lease(key: Data, relation: Relation, operand: LeaseId) -> Condition:
    """Compares the lease that the key is attached to, or 0 if there is none."""
    return _native.compare(key, "lease", relation, operand)


def put(
    key: Data,
    value: Data,
    *,
    lease: LeaseId | None = None,
    ttl: Duration | None = None,
    return_previous: bool = False,
) -> _native.Request[PutResponse]:
    """Writes a key."""
    return _native.put(key, value, lease, ttl, return_previous)


def get(key: Data) -> _native.Request[GetResponse]:
    """Reads a key."""
    return _native.get(key, (None, None, None))


def range(
    *,
    prefix: Data | None = None,
    between: Between | None = None,
    limit: int | None = None,
    descending: bool = False,
    keys_only: bool = False,
) -> _native.Request[RangeResponse]:
    """Reads a range of keys, up to `limit` if it is not 0.

    If they do not fit into the response, about a megabyte, reading the `kvs` of the result raises an error.
    """
    return _native.range((None, prefix, between), (None, None, None), limit, descending, keys_only, False)


def delete(key: Data, *, return_previous: bool = False) -> _native.Request[DeleteResponse]:
    """Deletes a key."""
    return _native.delete(key, return_previous)


def delete_range(
    *,
    prefix: Data | None = None,
    between: Between | None = None,
    from_key: Data | None = None,
    all: bool = False,
    return_previous: bool = False,
) -> _native.Request[DeleteRangeResponse]:
    """Deletes a range of keys, or with `all=True` every key, as `Client.delete_range` does."""
    return _native.delete_range(prefix, between, from_key, all, return_previous)


def increment(
    key: Data, delta: int = 1, *, min: int | None = None, max: int | None = None, ttl: Duration | None = None
) -> _native.Request[IncrementResponse]:
    """Adds to a counter, as `Client.increment` does. If the increment fails, the whole transaction fails."""
    return _native.increment(key, delta, min, max, ttl)


def txn(
    *, when: Sequence[Condition] = (), then: Sequence[Operation] = (), otherwise: Sequence[Operation] = ()
) -> _native.Request[TxnResponse]:
    """A nested transaction, up to eight levels deep."""
    return _native.txn(when, then, otherwise, (None, None, None))
