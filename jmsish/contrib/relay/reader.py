"""Chooses the rows of the next batch."""

from __future__ import annotations

from collections.abc import Sequence

from jmsish.contrib.delayed_rows import due_time
from jmsish.contrib.storage import Row, Selection, Storage, now_milliseconds

_UNLIMITED = 1 << 20


class BatchReader:
    """Reads the delayed rows that are due, and the ordinary rows with the lowest IDs.

    Each kind gets half of a batch. A sender drops the rest of its batch when its time is up or a row is refused, so the
    two kinds also take turns to go first.

    Attributes:
        next_due: When the first delayed row will be due, as of the last read. It is None if a row was due already.
            Such a row is either sent, which leads to another read, or blocked, which the sender retries every second.
    """

    def __init__(self, max_bytes: int) -> None:
        self.next_due: int | None = None
        self._max_bytes = max_bytes
        # To measure a message, MySQL reads it. So a read measures only about as many rows as the last one could take.
        self._max_rows = _UNLIMITED
        # The destinations whose due rows go second in their next turn. With order="group", destinations take turns
        # too, so one flag for all could give the same order to a destination every time.
        self._yielding: set[str] = set()
        self._due_destination: str | None = None  # that of the first due row of this turn

    def begin_turn(self) -> None:
        """Let the other kind of row go first. A sender may read several times in one turn."""
        if self._due_destination is not None:
            self._yielding ^= {self._due_destination}
            self._due_destination = None

    def read(self, selection: Selection, limit: int, storage: Storage) -> Sequence[Row]:
        first, now = storage.find_first_delayed(), now_milliseconds()
        has_due_rows = first is not None and due_time(first) <= now
        self.next_due = None if first is None or has_due_rows else due_time(first)
        due: Sequence[Row] = ()
        if has_due_rows:
            due = self._read_range(selection._replace(due_at=now), max(limit // 2, 1), storage)
        else:
            self._yielding.clear()
        ordinary = self._read_range(selection, max(limit - len(due), 1), storage)
        if due and selection.only is None:  # the retry of a blocked destination is not a turn
            self._due_destination = self._due_destination or due[0].destination
            if self._due_destination in self._yielding:
                return [*ordinary, *due][:limit]
        return [*due, *ordinary][:limit]

    def _read_range(self, selection: Selection, limit: int, storage: Storage) -> Sequence[Row]:
        max_rows = self._max_rows
        limit = min(limit, max_rows)
        self._max_rows = max(limit // 8, 1)  # this stays if the rows take too long to measure
        while (size := storage.read_size(limit, selection)) and size > self._max_bytes and limit > 1:
            limit = max_rows = max(min(limit // 2, limit * self._max_bytes // size), 1)
        has_room = size is not None and 2 * size <= self._max_bytes
        self._max_rows = min(2 * max_rows, _UNLIMITED) if has_room else max_rows
        return () if size is None else storage.read_rows(limit, selection)
