# Made by python/generate from ../aio: change it there.
"""A run of a scheduled job that this process has won."""

from types import TracebackType
from typing import Literal, NoReturn, Self, cast

from d_engine import _native
from d_engine.blocking.held import LockGuard
from d_engine.answers import RunRecord
from d_engine.errors import Error
from d_engine.types import Duration


class JobRun(LockGuard):
    """A run that this process has won. It is held like a lock until it finishes.

    One `with` block does the work, and records on exit whether it raised an `Exception`. The block raises
    `LeaseNotFound` if the run was lost, and the error of `finish` if its success could not be recorded. A run that is
    interrupted, cancelled or released is abandoned, so that another replica can take it over.
    """

    _was_entered = False
    _is_finished = False

    def __bool__(self) -> Literal[True]:
        return True

    def __call__(self, function: object) -> NoReturn:
        """Rejects the use as a decorator, which would record a success without running the function."""
        self._abandon()
        raise TypeError("a run is for one scheduled time, so it is no decorator: call `once` inside the function")

    @property
    def record(self) -> RunRecord:
        """The record of this run as it started."""
        return cast("RunRecord", self._own.record)

    def finish(self, error: BaseException | str | None = None, *, timeout: Duration | None = None) -> None:
        """Records that the run has succeeded, or failed with `error`, and releases it. Only the first call records.

        It raises `LeaseNotFound` if the run was lost. After any error, the run is no longer held. After a timeout, the
        client keeps trying to record the result.
        """
        text = f"{type(error).__name__}: {error}" if isinstance(error, BaseException) else error
        failure = None if text is None else text.encode(errors="backslashreplace")
        # A run that was recorded while its client was closing still reports a loss.
        if not self._is_finished:
            self._release(timeout, _native.finish(self._own.handle, failure))
            self._is_finished = True

    def __enter__(self) -> Self:
        if self._was_entered or self.state == "released":
            raise RuntimeError("a run can be used only once: call `once` again for the next scheduled time")
        self._was_entered = True
        self._begin_work()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            if error is None or isinstance(error, Exception):
                self.finish(error)
            else:
                self.release()
        except Error:
            # If the block failed, its own error says more.
            if error is None:
                if loss := self._own.handle.block_error():
                    raise loss from None
                raise
