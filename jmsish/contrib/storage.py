"""The format of the tables, and the queries that the relay needs from each database library.

Times are milliseconds since the epoch, so that they do not depend on a database's time zone settings.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import NamedTuple, Protocol

from jmsish._logging import escape_controls
from jmsish.errors import IllegalStateError

FORMAT = 1
"""The version of the tables, of the message encoding and of the inbox key. See docs/reference/outbox-tables.md."""

_MAX_ERROR_LENGTH = 1000


def now_milliseconds() -> int:
    return int(time.time() * 1000)


class Row(NamedTuple):
    """A message that waits in the outbox."""

    id: int
    message_id: str
    destination: str
    message: bytes


class State(NamedTuple):
    """The only row of the state table. Without that row, the defaults apply."""

    format: int = FORMAT
    lease_until: int = 0

    def check_format(self) -> None:
        if self.format != FORMAT:
            raise IllegalStateError(
                f"the outbox tables have format {self.format}, but this jmsish reads format {FORMAT}: upgrade jmsish"
            )


class Backlog(NamedTuple):
    """The number of rows, how many of them are set aside, and when the oldest of the others was stored."""

    rows: int = 0
    set_aside: int = 0
    oldest: int | None = None


class Storage(Protocol):
    """The relay's access to the tables, from one thread. No transaction stays open between calls."""

    def has_tables(self) -> bool:
        """Return whether the tables exist. Raise if the database cannot be reached."""

    def read_state(self) -> State:
        """Return the state row, and create it if it is missing."""

    def take_lease(self, owner: str, until: int, others_from: int, others_to: int) -> bool:
        """Take or renew the lease, unless another owner has one that ends between the last two arguments."""

    def release_lease(self, owner: str) -> None:
        """End the lease if ``owner`` has it."""

    def read_size(self, limit: int) -> int | None:
        """Return the total size in bytes of the first waiting messages, or None if none waits."""

    def read_rows(self, limit: int) -> Sequence[Row]:
        """Return the waiting rows with the lowest IDs, in order."""

    def delete_rows(self, ids: Sequence[int]) -> None:
        """Delete exactly these rows. The IDs are in ascending order."""

    def set_aside(self, row_id: int, error: str) -> None:
        """Record an error in a row, which then no longer counts as waiting."""

    def read_backlog(self) -> Backlog:
        """Count the rows."""

    def expire_inbox(self, now: int, limit: int) -> int:
        """Delete up to ``limit`` expired inbox records, and return their number."""

    def disconnect(self) -> None:
        """Release this thread's connections. The next call connects again."""


def is_contiguous(ids: Sequence[int]) -> bool:
    """Return whether ascending IDs have no gap, so that their range cannot include a row that commits late."""
    return ids[-1] - ids[0] == len(ids) - 1


def describe_error(error: BaseException) -> str:
    """Return text that any database can store. Only the first line is used: later ones may quote SQL parameters."""
    line = str(error).strip().partition("\n")[0]
    return escape_controls(f"{type(error).__name__}: {line}").encode(errors="replace").decode()[:_MAX_ERROR_LENGTH]
