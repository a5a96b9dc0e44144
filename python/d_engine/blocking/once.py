# Made by python/generate from ../aio: change it there.
"""A run of a scheduled job that this process has won."""

from typing import Literal, cast

from d_engine import _native
from d_engine._calls import describe_failure
from d_engine.blocking.held import LockGuard
from d_engine.answers import RunRecord
from d_engine.types import Duration


class JobRun(LockGuard):
    """A run that this process has won. It is held like a lock until it finishes.

    One `with` block does the work, and records on exit whether it raised an `Exception`. If the work calls `sys.exit`,
    the exit code decides. The block raises `LeaseNotFound` if the run was lost, and the error of `finish` if its
    success could not be recorded. A run that is cancelled, released or interrupted, also by a signal handler that
    exits, is abandoned, so that another replica can take it over.
    """

    _USE_ONCE = "call `once` for each scheduled time, inside the function that does the work"
    _is_finished = False

    def __bool__(self) -> Literal[True]:
        return True

    @property
    def record(self) -> RunRecord:
        """The record of this run as it started."""
        return cast("RunRecord", self._opened.record)

    def finish(self, error: BaseException | str | None = None, *, timeout: Duration | None = None) -> None:
        """Records that the run has succeeded, or failed with `error`, and releases it. Only the first call records.

        It raises `LeaseNotFound` if the run was lost. After any error, the run is no longer held. After a timeout, the
        client keeps trying to record the result.
        """
        # A run that was recorded while its client was closing still reports a loss.
        if not self._is_finished:
            self._release(timeout, _native.finish(self._opened.handle, describe_failure(error)))
            self._is_finished = True
