"""Passes the library's log records to `logging`, in a daemon thread that ends with its client."""

import atexit
import inspect
import logging
import select
import signal
import threading
from collections.abc import Generator, Iterator
from contextlib import contextmanager, suppress

from d_engine import _native
from d_engine.errors import UsedAfterFork

_LAST_RECORDS_SECONDS = 5
"""How long closing a client waits for a slow log handler."""


def _name_source(record: logging.LogRecord) -> bool:
    record.msg = f"d-engine: {record.msg}"
    return True


def named_logger(name: str) -> logging.Logger:
    """A logger whose messages name d-engine. Python's default format, and Celery's, omit the name of the logger."""
    logger = logging.getLogger(name)
    logger.addFilter(_name_source)
    return logger


logger = named_logger("d_engine")


def _signals_to_block() -> set[signal.Signals]:
    """The signals that a new thread must leave to the application's threads, whose waits they have to end."""
    # Windows has no signal masks. Under gevent the new thread is a greenlet, which shares its mask with all others.
    if not hasattr(signal, "pthread_sigmask") or not inspect.isbuiltin(threading.get_ident):
        return set()
    return signal.valid_signals() - signal.pthread_sigmask(signal.SIG_BLOCK, ())


@contextmanager
def _masking(signals: set[signal.Signals], *, blocked: bool) -> Generator[None]:
    """Blocks or unblocks signals in this thread, and does the opposite at the end."""
    if not signals:
        yield
        return
    try:
        signal.pthread_sigmask(signal.SIG_BLOCK if blocked else signal.SIG_UNBLOCK, signals)
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_UNBLOCK if blocked else signal.SIG_BLOCK, signals)


def _wait_until_readable(descriptor: int) -> None:
    """Lets other greenlets run if gevent has patched `select`. It opens no descriptor, which a fork would close."""
    if hasattr(select, "poll"):
        poll = select.poll()
        poll.register(descriptor, select.POLLIN)
        poll.poll()
    else:
        select.select([descriptor], [], [])


class _NoGreenlet:
    """What gevent's fork hook gets as the handle of a real thread, which Python itself marks as ended in the child."""

    def _set_done(self, enter_hub: bool = True) -> None:
        pass


class _Forwarder(threading.Thread):
    def __init__(self, log: _native.Log, blocked_signals: set[signal.Signals]) -> None:
        super().__init__(name="d-engine-log", daemon=True)
        self.log = log
        self._blocked_signals = blocked_signals
        self._is_logging = threading.Lock()
        self._is_stopped = False
        if inspect.isbuiltin(threading.get_ident):
            # The hook of gevent 26.9 fails on the handle of a thread that is older than its patch. It prefers this one.
            vars(self)["_DummyThread__ghandle"] = _NoGreenlet()

    def run(self) -> None:
        # A greenlet, unlike a thread, goes on in a forked child.
        with suppress(UsedAfterFork):
            while True:
                has_ended = self.log.has_ended()
                with self._is_logging:
                    self._flush(self._blocked_signals)
                if has_ended:
                    break
                _wait_until_readable(self.log.fileno())
        # gevent changes the ID of a thread that is older than its patch, and a fork unlists a greenlet that goes on.
        # `threading` would fail to unlist the thread.
        if threading.get_ident() != self.ident or self not in threading.enumerate():
            active = vars(threading)["_active"]
            active[threading.get_ident()] = active.pop(self.ident, self)

    def stop(self) -> None:
        """Logs the pending records, and keeps the thread from ever logging again."""
        if self._is_logging.acquire(timeout=1):
            self._is_stopped = True
            self._flush(set())

    def finish(self) -> None:
        """Returns once the last records of a closed client are logged."""
        if self._is_stopped:
            self._flush(set())
        else:
            self.join(_LAST_RECORDS_SECONDS)

    def _flush(self, blocked_signals: set[signal.Signals]) -> None:
        for is_warning, text in self.log.take():
            level = logging.WARNING if is_warning else logging.INFO
            # A failing filter or handler must not end all logging.
            with suppress(Exception):
                if logger.isEnabledFor(level):
                    # A process that a handler starts would keep the mask for its whole life.
                    with _masking(blocked_signals, blocked=False):
                        logger.log(level, "%s", text)


def _forwarders() -> Iterator[tuple[_Forwarder, bool]]:
    """The threads of this process, each with whether its client has ended."""
    for thread in threading.enumerate():
        # A server that forks in C, such as uWSGI, may leave the parent's threads in the list.
        with suppress(UsedAfterFork):
            if isinstance(thread, _Forwarder):
                yield thread, thread.log.has_ended()


def forward(log: _native.Log) -> None:
    """Logs the records of a new client from now on."""
    signals = _signals_to_block()
    # The thread inherits the mask. An interpreter that is exiting starts no thread.
    with _masking(signals, blocked=True), suppress(RuntimeError):
        _Forwarder(log, signals).start()


def join_closed() -> None:
    """Waits until the threads of closed clients have logged their last records and ended."""
    for forwarder, has_ended in _forwarders():
        # Neither the thread itself nor gevent's hub can wait.
        with suppress(RuntimeError, AssertionError):
            if has_ended:
                forwarder.finish()


@atexit.register
def stop() -> None:
    """Stops the threads, because Python aborts at exit if a daemon thread is writing to standard error."""
    for forwarder, _ in _forwarders():
        forwarder.stop()
