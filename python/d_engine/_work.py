"""Runs the application's functions for `lead` and `update`; `d_engine.aio` has its own kind."""

import inspect
from collections.abc import Callable
from typing import TYPE_CHECKING

from d_engine._blocks import is_plain_function
from d_engine.answers import KeyValue
from d_engine.types import Change

if TYPE_CHECKING:
    from d_engine.blocking.election import Leadership


def decide(function: Callable[[KeyValue | None], Change], current: KeyValue | None) -> Change:
    """Runs the function of an update."""
    change = function(current)
    if inspect.iscoroutine(change):
        change.close()
        raise TypeError("`update` takes a plain function: for an async function, use d_engine.aio")
    return change


def check_work(work: object) -> None:
    """Rejects work that could never succeed."""
    if not is_plain_function(work):
        raise TypeError(f"`lead` takes a plain function, not {work!r}: for an async function, use d_engine.aio")


def run_work[T](work: Callable[[Leadership], T], leadership: Leadership) -> T:
    """Runs the work as a block of the leadership."""
    with leadership:
        return work(leadership)
