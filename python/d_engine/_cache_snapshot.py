"""The contents of a cache at one revision, decoded only as far as they are read."""

from collections.abc import Iterator, Mapping

from d_engine import _native
from d_engine.answers import KeyValue

_FIRST_KEYS = 16


class Snapshot:
    """It keeps each form that it has decoded. A form is complete before it is assigned, so threads need no mutex."""

    def __init__(self, native: _native.CacheSnapshot) -> None:
        self._native = native
        self.is_current = native.is_current
        self._keys: list[bytes] | None = None
        self._values: Mapping[bytes, bytes] | None = None
        self._kvs: list[KeyValue] | None = None

    def __iter__(self) -> Iterator[bytes]:
        return self._decode_keys() if self._keys is None else iter(self._keys)

    def _decode_keys(self) -> Iterator[bytes]:
        """Decodes batches of growing size, so that a loop that ends early takes time only for the keys it has seen."""
        keys: list[bytes] = []
        while batch := self._native.keys(keys[-1] if keys else None, len(keys) + _FIRST_KEYS):
            keys += batch
            yield from batch
        self._keys = keys

    def mapping(self) -> Mapping[bytes, bytes]:
        """The values by key. All callers share it, so the application may only get views of it."""
        if self._values is None:
            self._values = self._native.to_dict()
        return self._values

    def kvs(self) -> list[KeyValue]:
        """New objects for each caller, because a `KeyValue` is mutable at run time."""
        if self._kvs is None:
            if not self.is_current():
                return self._native.kvs()
            self._kvs = self._native.kvs()
        return [
            KeyValue(kv.key, kv.value, kv.create_revision, kv.mod_revision, kv.version, kv.lease) for kv in self._kvs
        ]
