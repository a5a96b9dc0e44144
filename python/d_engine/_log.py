"""Passes the library's log records to `logging`, in a daemon thread that ends with its client."""

import atexit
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


@contextmanager
def _signals_blocked() -> Generator[None, None, None]:
    # Windows has no signal masks.
    if not hasattr(signal, "pthread_sigmask"):
        yield
        return
    before = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        yield
    finally:
        # Not `SIG_SETMASK`: greenlets share one mask, and may leave this block in any order.
        signal.pthread_sigmask(signal.SIG_UNBLOCK, signal.valid_signals() - before)


def _wait_until_readable(descriptor: int) -> None:
    """Lets other greenlets run if gevent has patched `select`. It opens no descriptor, which a fork would close."""
    if hasattr(select, "poll"):
        poll = select.poll()
        poll.register(descriptor, select.POLLIN)
        poll.poll()
    else:
        select.select([descriptor], [], [])


class _Forwarder(threading.Thread):
    def __init__(self, log: _native.Log) -> None:
        super().__init__(name="d-engine-log", daemon=True)
        self.log = log
        self.is_logging = threading.Lock()

    def run(self) -> None:
        # A greenlet, unlike a thread, goes on in a forked child.
        with suppress(UsedAfterFork):
            while True:
                has_ended = self.log.has_ended()
                with self.is_logging:
                    self.flush()
                if has_ended:
                    break
                _wait_until_readable(self.log.fileno())
        # gevent changes the ID of a thread that is older than its patch. `threading` would fail to unlist the thread.
        if threading.get_ident() != self.ident:
            active = vars(threading)["_active"]
            active[threading.get_ident()] = active.pop(self.ident, self)

    def flush(self) -> None:
        for is_warning, text in self.log.take():
            # A failing filter or handler must not end all logging.
            with suppress(Exception):
                logger.log(logging.WARNING if is_warning else logging.INFO, "%s", text)


def _forwarders() -> Iterator[tuple[_Forwarder, bool]]:
    """The threads of this process, each with whether its client has ended."""
    for thread in threading.enumerate():
        # A server that forks in C, such as uWSGI, may leave the parent's threads in the list.
        with suppress(UsedAfterFork):
            if isinstance(thread, _Forwarder):
                yield thread, thread.log.has_ended()


def forward(log: _native.Log) -> None:
    """Logs the records of a new client from now on."""
    # The thread inherits the mask. A signal that it received would not wake the main thread.
    # An interpreter that is exiting starts no thread.
    with _signals_blocked(), suppress(RuntimeError):
        _Forwarder(log).start()


def join_closed() -> None:
    """Waits until the threads of closed clients have logged their last records and ended."""
    for forwarder, has_ended in _forwarders():
        # Neither the thread itself nor gevent's hub can wait.
        with suppress(RuntimeError, AssertionError):
            if has_ended:
                forwarder.join(_LAST_RECORDS_SECONDS)


@atexit.register
def stop() -> None:
    """Stops the threads, because Python aborts at exit if a daemon thread is writing to standard error."""
    for forwarder, _ in _forwarders():
        if forwarder.is_logging.acquire(timeout=1):
            forwarder.flush()
