"""Works around a bug of `asyncio.TaskGroup` before Python 3.13.

A group cancels its parent task when a child fails. If the parent already waits at the end of the group, the group never
takes that back. `Task.cancelling` then stays too high, as if the application had cancelled the task. Only the caller of
`Task.cancel` tells the two apart.
"""

import asyncio
import inspect
import sys
import weakref
from contextlib import suppress
from functools import partial
from types import FrameType
from typing import Any

from d_engine._entered import callers


def keep_count_exact(task: asyncio.Task[Any]) -> None:
    """From now on, the task does not count a cancellation that a group would leave behind."""
    if sys.version_info < (3, 13):
        # Another implementation of tasks may have no attributes of its own.
        with suppress(AttributeError):
            # The reference is weak, so that the task is freed without the garbage collector.
            setattr(task, "cancel", partial(_cancel, weakref.ref(task)))  # noqa: B010 - type checkers reject `=`.


def _cancel(reference: "weakref.ref[asyncio.Task[Any]]", msg: object = None) -> bool:
    task = reference()
    if task is None or not type(task).cancel(task, msg):
        return False
    if _is_exiting_group(next(callers(inspect.currentframe()), None), task):
        # Before Python 3.13, the task still gets its `CancelledError`.
        task.uncancel()
    return True


def _is_exiting_group(caller: FrameType | None, parent: asyncio.Task[Any]) -> bool:
    if caller is None or caller.f_code.co_qualname != "TaskGroup._on_task_done":
        return False
    group = caller.f_locals.get("self")
    return getattr(group, "_exiting", False) and getattr(group, "_parent_task", None) is parent
