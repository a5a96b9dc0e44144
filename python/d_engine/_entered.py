"""Matches the end of a block with its beginning, for an object that several threads or tasks enter at once."""

from contextvars import ContextVar
from typing import Generic, TypeVar

from d_engine import _native

T = TypeVar("T")

enclosing_blocks: ContextVar[tuple[_native.Handle, ...]] = ContextVar("enclosing_blocks", default=())
"""The blocks that the caller is in, or that have started its task. They may be waiting for it, so `close` must not."""


class Entered(Generic[T]):
    """The open blocks of an object, each with its owner (a thread or a task) and the resource that it uses.

    It needs no mutex, which a signal handler or a forked child could find locked: each step is one operation of a dict.
    """

    def __init__(self) -> None:
        self._blocks: dict[object, tuple[object, T]] = {}

    def add(self, owner: object, resource: T) -> None:
        """Begins a block."""
        self._blocks[object()] = (owner, resource)

    def innermost(self, owner: object) -> T | None:
        """The resource of the owner's innermost block."""
        return next((resource for other, resource in reversed(self._blocks.copy().values()) if other is owner), None)

    def pop(self, owner: object) -> T | None:
        """Ends the owner's innermost block, or else the oldest: frameworks may end a block in another thread."""
        while blocks := self._blocks.copy():
            key = next((key for key in reversed(blocks) if blocks[key][0] is owner), next(iter(blocks)))
            if block := self._blocks.pop(key, None):
                return block[1]
        return None
