# Made by python/generate from ../aio: change it there.
"""Registrations: keys that the client keeps present."""

from collections.abc import Iterator
from contextlib import suppress
from types import TracebackType
from typing import Self

from d_engine import _native
from d_engine._calls import Opened
from d_engine._calls import Calls
from d_engine.errors import Closed, Error
from d_engine.types import Data, Duration, RegistrationState


class Registration:
    """Keeps a key present, and writes it again after an outage, a pause of the process or a deletion.

    It lasts until it or its client is closed, even if no variable refers to it. A `with` block closes it on exit, and
    does not fail if no node responds then.
    """

    def __init__(self, calls: Calls, opened: Opened, key: Data) -> None:
        self._key = key
        self._calls = calls
        self._handle = opened.handle
        self._handle.adopt()

    def __repr__(self) -> str:
        return f"<Registration {self._key!r} {self.state}>"

    @property
    def state(self) -> RegistrationState:
        """The current state. It sends no request."""
        return self._handle.registration_state()

    @property
    def error(self) -> Error | None:
        """Why the state is "superseded" or "failed". It is `None` in the other states."""
        return self._handle.hold_error()

    def states(self) -> Iterator[RegistrationState]:
        """Yields the current state and then each new one, ending with "closed". A brief state may be skipped."""
        state = self.state
        while state != "closed":
            yield state
            try:
                state = self._calls.call(_native.next_state(self._handle, state))
            except Closed:
                break
        yield "closed"

    def update(self, value: Data) -> None:
        """Sets a new value and returns at once, also during an outage. `wait_registered` waits for the write."""
        self._calls.call(_native.proclaim(self._handle, value))

    def wait_registered(self, *, timeout: Duration | None = None) -> None:
        """Waits until the key exists with the latest value. Without a `timeout`, it may wait forever.

        It raises `error` if the registration is superseded or has failed, and `Closed` if it is closed.
        """
        self._calls.call(_native.wait_registered(self._handle), timeout)

    def close(self, *, timeout: Duration | None = None) -> None:
        """Deletes the key, unless another client has taken it over, and waits up to `timeout` (default: 5 s) for that.

        Even after an error, the registration is closed, and the deletion continues in the background.
        """
        try:
            # Closing the client has closed the registration.
            with suppress(Closed):
                self._calls.call(_native.release(self._handle), timeout)
        finally:
            self._handle.forget()

    def __enter__(self) -> Self:
        if self.state == "closed":
            raise Closed("the registration was closed", outcome="not applied", remedy="Call `register` for each block.")
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        with suppress(Error):
            self.close()
