"""Runs the work of a leader; `d_engine.aio` has its own kind."""

from collections.abc import Callable
from typing import TYPE_CHECKING, TypeVar

from d_engine._blocks import is_plain_function

if TYPE_CHECKING:
    from d_engine.blocking.election import Leadership

T = TypeVar("T")


def check_work(work: object) -> None:
    """Rejects work that could never succeed."""
    if not is_plain_function(work):
        raise TypeError(f"`lead` takes a plain function, not {work!r}: for an async function, use d_engine.aio")


def run_work(work: Callable[["Leadership"], T], leadership: "Leadership") -> T:
    """Runs the work as a block of the leadership."""
    with leadership:
        return work(leadership)
