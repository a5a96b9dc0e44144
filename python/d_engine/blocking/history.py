# Made by python/generate from ../aio: change it there.
"""The history of keys."""

from collections import deque
from collections.abc import Callable
from typing import Self

from d_engine.answers import HistoryBegin, HistoryPage, KeyChange


class History:
    """An iterator over the changes of keys, newest first. It keeps one page in memory.

    After an error, iterating again continues where it stopped.
    """

    def __init__(self, read_page: Callable[[str], HistoryPage]) -> None:
        self._read_page = read_page
        self._cursor: str | None = ""
        self._changes: deque[KeyChange] = deque()
        self._begin: HistoryBegin | None = None

    def begin(self) -> HistoryBegin:
        """Returns where the history begins, even if it has no changes. It reads the first page if necessary.

        The oldest changes may be dropped during a long iteration, so ask after the loop.
        """
        return self._begin or self._advance("")

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> KeyChange:
        while not self._changes:
            if self._cursor is None:
                raise StopIteration
            self._advance(self._cursor)
        return self._changes.popleft()

    def _advance(self, cursor: str) -> HistoryBegin:
        page = self._read_page(cursor)
        # A concurrent caller may have read the same page meanwhile.
        if cursor == self._cursor:
            self._cursor, self._begin = page.cursor, page.begin
            self._changes.extend(page.changes)
        return page.begin
