"""Blocking calls that let other greenlets run. It is imported only once gevent has patched the process."""

# gevent has no type annotations.
# pyright: basic

import atexit
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from typing import Any
from weakref import WeakKeyDictionary

import gevent
from gevent.event import AsyncResult
from gevent.util import wrap_errors

from d_engine import _native
from d_engine._calls import outcome_of_cancelled
from d_engine.errors import Error
from d_engine.types import Duration

_READABLE = 1

# `close` needs the pool, which cannot be imported once the interpreter is exiting.
with suppress(RuntimeError):
    import_module("gevent.threadpool")


def can_wait() -> bool:
    """False in the hub, where a signal handler may run."""
    return gevent.getcurrent() is not gevent.get_hub()


class CooperativeCalls:
    """The calls of a client, through a queue for each thread's hub."""

    def __init__(self, client: _native.Client) -> None:
        self._client = client
        self._queues: WeakKeyDictionary[object, _Queue] = WeakKeyDictionary()

    def call[T](self, request: _native.Request[T], timeout: Duration | None, late: Callable[[T], None] | None) -> T:
        """Makes a call. `gevent.Timeout` and `kill` cancel it, and get its outcome as their `__cause__`."""
        if not can_wait():
            return self._client.call(request, timeout, late)
        hub = gevent.get_hub()
        queue = self._queues.get(hub)
        if queue is None or queue.native.is_inherited():
            queue = self._queues[hub] = _Queue(self._client.queue())
        return queue.call(request, timeout, late)

    def close(self, timeout: Duration | None, inside: tuple[_native.Handle, ...]) -> bool:
        """Closes the client in a real thread, so that the blocks that it waits for can end."""
        # The pool would print the traceback of an error.
        close = wrap_errors((Exception,), self._client.close)
        try:
            closing = gevent.get_hub().threadpool.spawn(close, timeout, inside)
        except RuntimeError:
            # In an exit handler, there may be no pool or no new thread.
            return self._client.close(timeout, inside)
        if not can_wait():
            # No block could end while the hub waits. If the signal handler exits next, they end during the exit.
            atexit.register(closing.wait)
            return False
        ended: object = closing.get()
        if isinstance(ended, Exception):
            raise ended
        return bool(ended)


class _Queue:
    """The calls of one hub. It refers to the hub only while a call waits, so an idle client keeps no hub running."""

    def __init__(self, native: _native.Queue) -> None:
        self.native = native
        self._waiting: dict[int, Any] = {}
        self._answers: deque[tuple[int, Any]] = deque()
        self._watcher: Any = None

    def call[T](self, request: _native.Request[T], timeout: Duration | None, late: Callable[[T], None] | None) -> T:
        id = self.native.submit(request, timeout)
        answer: Any = AsyncResult()
        self._waiting[id] = answer
        try:
            self._send()
            given: T | BaseException = answer.get()
        except BaseException as interrupt:
            if self.native.is_inherited():
                raise
            raise self._cancel(id, interrupt) from outcome_of_cancelled(request, answer.get(), late)
        finally:
            del self._waiting[id]
            if not self._waiting and self._watcher is not None:
                watcher, self._watcher = self._watcher, None
                watcher.stop()
                watcher.close()
        if isinstance(given, BaseException):
            raise given
        return given

    def _cancel(self, id: int, interrupt: BaseException) -> BaseException:
        """Waits for the answer of a cancelled call, which may have won a lock. Returns the latest interrupt."""
        self.native.cancel(id)
        self._send()
        while not self._waiting[id].ready():
            try:
                self._waiting[id].wait()
            except BaseException as another:
                interrupt = another
        return interrupt

    def _send(self) -> None:
        if self._watcher is None:
            watcher = gevent.get_hub().loop.io(self.native.fileno(), _READABLE)
            watcher.start(self._drain)
            self._watcher = watcher
        self.native.send(self._answers)
        self._answer()

    def _drain(self) -> None:
        try:
            self.native.drain(self._answers)
        except Error as error:
            # The answers cannot be read, or belong to the parent. A watch would go on after a gap, so all calls fail.
            self.native.close()
            self._answers.extend([(id, error) for id in self._waiting])
        finally:
            self._answer()

    def _answer(self) -> None:
        while self._answers:
            # The answer is removed last, since a signal handler may raise something between any two steps.
            id, answer = self._answers[0]
            if (waiting := self._waiting.get(id)) is not None and not waiting.ready():
                waiting.set(answer)
            self._answers.popleft()
