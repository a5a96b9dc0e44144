"""Passes the library's log records to `logging`, in one daemon thread for each process."""

import atexit
import logging
import os
import selectors
import signal
import threading
from collections.abc import Generator
from contextlib import contextmanager, suppress

from d_engine import _native


@contextmanager
def _signals_blocked() -> Generator[None, None, None]:
    # Windows has no signal masks.
    if not hasattr(signal, "pthread_sigmask"):
        yield
        return
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


class _Forwarder:
    def __init__(self) -> None:
        self.native = _native.Log()
        self.is_logging = threading.Lock()
        # A wait in the library would block the whole process if gevent has replaced its threads.
        self._ready = selectors.DefaultSelector()
        self._ready.register(self.native, selectors.EVENT_READ)

    def start(self) -> None:
        # The thread inherits the mask. A signal that it received would not wake the main thread.
        # An interpreter that is exiting starts no thread.
        with _signals_blocked(), suppress(RuntimeError):
            threading.Thread(target=self._run, name="d-engine-log", daemon=True).start()

    def _run(self) -> None:
        while _forwarders.get(os.getpid()) is self:
            with self.is_logging:
                flush()
            self._ready.select()


_forwarders: dict[int, _Forwarder] = {}
"""By process ID: a forked child leaves the forwarder of its parent alone."""


def followed(client: _native.Client) -> _native.Client:
    """Logs the records of a new client from now on."""
    if os.getpid() not in _forwarders and _forwarders.setdefault(os.getpid(), new := _Forwarder()) is new:
        new.start()
    _forwarders[os.getpid()].native.follow(client)
    return client


def flush() -> None:
    """Logs the pending records in this thread."""
    for is_warning, text in _forwarders[os.getpid()].native.take():
        # A failing filter or handler must not end all logging.
        with suppress(Exception):
            logging.getLogger("d_engine").log(logging.WARNING if is_warning else logging.INFO, "%s", text)


@atexit.register
def stop() -> None:
    """Stops the thread, because Python aborts at exit if a daemon thread is writing to standard error."""
    if (forwarder := _forwarders.get(os.getpid())) and forwarder.is_logging.acquire(timeout=1):
        flush()
