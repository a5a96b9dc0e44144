"""Calls of event loops into the library, through a queue for each loop."""

import asyncio
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from datetime import timedelta
from threading import Thread
from typing import Any
from weakref import WeakKeyDictionary, finalize

from d_engine import _native
from d_engine._calls import outcome_of_cancelled, time_left
from d_engine.errors import DeadlineExceeded, Internal, cancelled_too_late
from d_engine.types import Duration

_NO_LIMIT = timedelta(days=365)

threaded_runs: dict[_native.Handle, asyncio.Future[Any]] = {}
"""The runs of scheduled jobs in threads. No shutdown can stop them, and the process cannot exit before they end."""

closed_inside: WeakKeyDictionary[asyncio.Task[Any], list[_native.Handle]] = WeakKeyDictionary()
"""For each task, the blocks inside which it has closed their client."""


class AsyncCalls:
    """The awaitable calls of a client, in any event loop."""

    def __init__(self, client: _native.Client) -> None:
        self._client = client
        self._queues: _Queues = WeakKeyDictionary()
        # The loop refers to its queue, and so keeps it alive until the queue has ended.
        finalize(self, _close, self._queues).atexit = False

    async def call[T](
        self, request: _native.Request[T], timeout: Duration | None = None, late: Callable[[T], None] | None = None
    ) -> T:
        """Makes a call and waits for its answer. If it succeeds although it was cancelled, `late` gets the answer."""
        queue, id, answer = self._submit(request, timeout)
        try:
            return await answer
        except asyncio.CancelledError as cancelled:
            raise cancelled from await queue.cancel(request, id, answer, late)

    def notify[T](self, request: _native.Request[T], ended: Callable[[], None]) -> None:
        """Makes a call without a task. The loop calls `ended` after it, whether it has succeeded or failed."""
        _, _, answer = self._submit(request, None)
        # asyncio would log an error that was never retrieved.
        answer.add_done_callback(lambda done: done.exception())
        answer.add_done_callback(lambda _: ended())

    def _submit[T](
        self, request: _native.Request[T], timeout: Duration | None
    ) -> tuple[_Queue, int, asyncio.Future[T]]:
        loop = asyncio.get_running_loop()
        queue = self._queues.get(loop)
        if queue is None or queue.native.is_inherited():
            queue = self._queues[loop] = _Queue(self._client.queue(), loop)
        id = queue.native.submit(request, timeout)
        answer = queue.waiting[id] = loop.create_future()
        queue.send_soon(loop)
        return queue, id, answer

    def lock_id[T](self, request: _native.Request[T]) -> tuple[int, bytes] | None:
        """Identifies the lock or the election that a request acquires; `None` for any other request."""
        return self._client.lock_id(request)

    async def close(self, timeout: Duration | None, inside: tuple[_native.Handle, ...]) -> bool:
        """Closes the client, as `Calls.close` does. The default timeout starts when its threaded runs have ended."""
        if task := asyncio.current_task():
            closed_inside.setdefault(task, []).extend(filter(self._client.owns, inside))
        loop = asyncio.get_running_loop()
        # For their tasks, the calls of this round of the loop are in flight already.
        if (queue := self._queues.get(loop)) and not queue.native.is_inherited():
            queue.send()
        runs = [
            done
            for handle, done in threaded_runs.copy().items()
            if self._client.owns(handle) and handle not in inside and done.get_loop() is loop
        ]
        if timeout is None and runs:
            # The second close shortens this timeout.
            self._start_closing(_NO_LIMIT, inside)
            await asyncio.wait(runs)
        # Unshielded, a cancellation before the thread has started would leave the client open, and its locks held.
        thread, closing = self._start_closing(timeout, inside)
        ended = await asyncio.shield(asyncio.wrap_future(closing))
        if thread.is_alive():
            # Its last step was to set the result.
            thread.join()
        _close(self._queues)
        return ended

    def _start_closing(
        self, timeout: Duration | None, inside: tuple[_native.Handle, ...]
    ) -> tuple[Thread, Future[bool]]:
        closing: Future[bool] = Future()

        def close() -> None:
            try:
                closing.set_result(self._client.close(timeout, inside))
            except BaseException as error:
                closing.set_exception(error)

        # Not the loop's executor: all of its threads may be waiting for requests that only closing ends. If the loop
        # stops, its blocks never end, so a wait without a limit must not keep the process from exiting.
        thread = Thread(target=close, name="d-engine-close", daemon=timeout is _NO_LIMIT)
        try:
            thread.start()
        except RuntimeError:
            # The interpreter is shutting down, or the process has reached its limit of threads.
            if timeout is not _NO_LIMIT:
                close()
        return thread, closing


class AsyncReader[T]:
    """Reads a stream of answers, such as the updates of a watch.

    The tasks of a loop take turns. A cancelled task keeps its turn until its call has ended, so that a late answer
    comes before all that follow it.
    """

    def __init__(self, calls: AsyncCalls) -> None:
        self._calls = calls
        # Answers that came after their call was cancelled.
        self._late: deque[T] = deque()
        # The task whose turn it is, and those that wait.
        self._turns: WeakKeyDictionary[asyncio.AbstractEventLoop, deque[asyncio.Future[None]]] = WeakKeyDictionary()

    async def next(self, request: _native.Request[T], timeout: Duration | None) -> T:
        """Returns a late answer, or else asks for the next one. `timeout` includes the wait for a turn."""
        loop = asyncio.get_running_loop()
        turns = self._turns.setdefault(loop, deque())
        turn: asyncio.Future[None] = loop.create_future()
        turns.append(turn)
        try:
            if turns[0] is not turn:
                timeout = await _wait_for_turn(turn, timeout)
            if self._late:
                return self._late.popleft()
            return await self._calls.call(request, timeout, self._late.append)
        finally:
            was_first = turns[0] is turn
            turns.remove(turn)
            if was_first and turns:
                turns[0].set_result(None)


async def _wait_for_turn(turn: asyncio.Future[None], timeout: Duration | None) -> float | None:
    """Waits for a turn, and returns the time that is left."""
    begun = time.monotonic()
    try:
        # A future that is awaited directly would be cancelled with the task.
        await asyncio.wait([turn], timeout=time_left(timeout, begun))
    except asyncio.CancelledError as cancelled:
        raise cancelled from cancelled_too_late(False, None)
    if not turn.done():
        raise DeadlineExceeded(
            "the wait timed out", outcome="not applied", remedy="Use a longer timeout.", retryable=True
        )
    return time_left(timeout, begun)


class _Queue:
    """The calls of one event loop. The loop refers to the queue, so the queue must not refer to the loop.

    A signal handler may raise something between any two steps, such as `SystemExit`. After that, the loop still runs
    until its tasks have ended. So an answer is kept until its call has it.
    """

    def __init__(self, native: _native.Queue, loop: asyncio.AbstractEventLoop) -> None:
        self.native = native
        self.waiting: dict[int, asyncio.Future[Any]] = {}
        # Answers from the library.
        self._answers: deque[tuple[int, Any]] = deque()
        # Answers of calls whose tasks were cancelled and have not yet asked for the outcome.
        self._late: dict[int, Any] = {}
        self._sends_soon = False
        loop.add_reader(native.fileno(), self._drain)

    def send_soon(self, loop: asyncio.AbstractEventLoop) -> None:
        """Sends the submitted calls, together with those that other tasks submit in this round of the loop."""
        if not self._sends_soon:
            self._sends_soon = True
            loop.call_soon(self.send)

    def send(self) -> None:
        """Sends the submitted calls now."""
        self._sends_soon = False
        self.native.send(self._answers)
        self._answer()

    def _drain(self) -> None:
        try:
            if not self.native.drain(self._answers):
                asyncio.get_running_loop().remove_reader(self.native.fileno())
        except Internal as error:
            # Nobody knows whose answers are lost. A watch would continue after a gap, so all calls fail.
            self.native.close()
            self._answers.extend([(id, Internal(str(error))) for id in self.waiting])
        finally:
            self._answer()

    def _answer(self) -> None:
        """Hands the answers to their calls."""
        answers = self._answers
        try:
            while answers:
                # The answer is removed last, since all other steps can be repeated.
                id, answer = answers[0]
                waiting = self.waiting.get(id)
                if waiting is not None and not waiting.done():
                    if isinstance(answer, BaseException):
                        waiting.set_exception(answer)
                    else:
                        waiting.set_result(answer)
                elif waiting is not None and waiting.cancelled():
                    self._late[id] = answer
                self.waiting.pop(id, None)
                answers.popleft()
        finally:
            if answers:
                asyncio.get_running_loop().call_soon(self._answer)

    async def cancel[T](
        self, request: _native.Request[T], id: int, answer: asyncio.Future[T], late: Callable[[T], None] | None
    ) -> BaseException:
        """Cancels a call, and waits until its outcome is known: about 100 ms at most."""
        if answer.cancelled():
            loop = asyncio.get_running_loop()
            answer = self.waiting[id] = loop.create_future()
            if id in self._late:
                self._answers.append((id, self._late.pop(id)))
                self._answer()
            else:
                self.native.cancel(id)
                self.send_soon(loop)
        while not answer.done():
            # The task may be cancelled again, by anyio even in each round of the loop. A future that is awaited
            # directly would be cancelled with it, and miss the answer.
            with suppress(asyncio.CancelledError):
                await asyncio.wait([answer])
        return outcome_of_cancelled(request, answer.exception() or answer.result(), late)


type _Queues = WeakKeyDictionary[asyncio.AbstractEventLoop, _Queue]


def _close(queues: _Queues) -> None:
    for queue in queues.values():
        queue.native.close()
