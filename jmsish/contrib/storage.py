"""The format of the tables, and the queries that the relay needs from each database library.

Times are milliseconds since the epoch, so that they do not depend on a database's time zone settings.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple, Protocol

from jmsish._util.harness import read_outbox_time
from jmsish._util.logging import escape_controls
from jmsish.contrib.delayed_rows import due_time
from jmsish.errors import IllegalStateError

FORMAT = 1
"""The version of the tables, of the message encoding and of the inbox key. See docs/reference/outbox-tables.md."""

_MAX_ERROR_LENGTH = 1000


def now_milliseconds() -> int:
    """Return the time for messages, which is virtual while a test harness runs."""
    return int(read_outbox_time() * 1000)


def real_milliseconds() -> int:
    """Return the time for leases and inbox records, which may outlast a test."""
    return int(time.time() * 1000)


class Row(NamedTuple):
    """A message that waits in the outbox."""

    id: int
    message_id: str
    destination: str
    message: bytes
    created_at: int

    @property
    def identity(self) -> tuple[int, str, int]:
        """What tells this row from any other. After a failover or a restore, a database issues its IDs again."""
        return self.id, self.message_id, self.created_at


class Selection(NamedTuple):
    """Which waiting rows to read: those of ``only`` one destination, or all but those of the ``skipped`` ones."""

    only: str | None = None
    skipped: Sequence[str] = ()
    due_at: int | None = None
    """If set, the delayed rows that are due at this time are read instead of the ordinary ones."""


class Deadlines(NamedTuple):
    """The seconds after which the database server gives up on a relay."""

    statement: float
    idle: float
    """For a transaction whose next statement does not arrive. Ending it frees the locks of a relay that has died."""


class Identities(NamedTuple):
    """The parts of the identities of some rows. A row must match in all three to be deleted."""

    ids: Sequence[int]
    """In ascending order."""
    message_ids: Sequence[str]
    times: Sequence[int]

    @property
    def is_contiguous(self) -> bool:
        """Whether the IDs have no gap, so that their range cannot include a row that commits late."""
        return self.ids[-1] - self.ids[0] == len(self.ids) - 1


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
    """The number of rows that are not delayed, how many of them are set aside, and since when the rest have waited."""

    rows: int = 0
    set_aside: int = 0
    oldest: int | None = None

    def add_due(self, rows: int, set_aside: int, first_id: int | None) -> Backlog:
        """Add the delayed rows that are due. They have waited only since their delivery time."""
        times = self.oldest, None if first_id is None else due_time(first_id)
        oldest = min((each for each in times if each is not None), default=None)
        return Backlog(self.rows + rows, self.set_aside + set_aside, oldest)


class Expired(NamedTuple):
    """How many inbox records a batch has deleted, and the expiry time up to which it has looked."""

    records: int
    until: int


class Storage(Protocol):
    """One connection to the tables, outside the application's pool. It belongs to the thread that calls ``connect``.

    The queries work only inside ``run``, and see only committed rows. No transaction stays open between calls.
    """

    name: str
    """Tells this outbox from others in the process."""

    def connect(self, deadlines: Deadlines) -> None:
        """Log in, and prepare the connection."""

    def run[T](self, queries: Callable[[], T]) -> T:
        """Call ``queries``. After an error, only ``disconnect`` may follow."""

    def has_tables(self) -> bool:
        """Return whether the tables exist."""

    def find_table_without_transactions(self) -> str | None:
        """Return a description of a table that ignores a rollback, if there is one."""

    def read_state(self) -> State:
        """Return the state row, and create it if it is missing. This must be the last query of its call."""

    def take_lease(self, owner: str, until: int, others_from: int, others_to: int) -> bool:
        """Take or renew the lease, unless another owner has one that ends between the last two arguments.

        This also fails if the state row is missing or has another format.
        """

    def release_lease(self, owner: str) -> None:
        """End the lease if ``owner`` has it."""

    def read_size(self, limit: int, selection: Selection) -> int | None:
        """Return the total size in bytes of the first waiting messages, or None if none waits."""

    def read_rows(self, limit: int, selection: Selection) -> Sequence[Row]:
        """Return the waiting rows with the lowest IDs, in order."""

    def delete_rows(self, rows: Sequence[Row]) -> int:
        """Delete the rows with these identities, and return how many there were."""

    def set_aside(self, row: Row, error: str) -> bool:
        """Record an error in the row with this identity, which then no longer waits. Return whether it was there."""

    def delay_rows(self, rows: Sequence[Row], new_ids: Mapping[int, int]) -> None:
        """Mark the rows with these identities as delayed, and give each the new ID that goes with its old one."""

    def find_first_delayed(self) -> int | None:
        """Return the lowest ID of the delayed rows that are not set aside."""

    def find_misplaced(self, now: int, limit: int) -> Sequence[tuple[Row, str]]:
        """Return the rows, without their messages, whose ID and ``error`` disagree about a delay, and those errors."""

    def read_backlog(self, limit: int | None) -> Backlog:
        """Count the first ``limit`` ordinary rows and as many due ones, or all."""

    def expire_inbox(self, since: int, now: int, limit: int) -> Expired:
        """Delete the first ``limit`` inbox records that have expired at or after ``since``."""

    def disconnect(self) -> None:
        """Restore the connection's settings, and close it."""


def split_identities(rows: Sequence[Row], vendor: str) -> Iterator[Identities]:
    """Yield the identities of the rows, in parts that fit into one statement."""
    size = 300 if vendor == "sqlite" else 1000  # before 3.32, SQLite allows 999 parameters
    for start in range(0, len(rows), size):
        ids, message_ids, _, _, times = zip(*rows[start : start + size], strict=True)
        yield Identities(sorted(set(ids)), list(message_ids), list(set(times)))


def describe_error(error: BaseException) -> str:
    """Return text that any database can store. Only the first line is used: later ones may quote SQL parameters."""
    line = str(error).strip().partition("\n")[0]
    return escape_controls(f"{type(error).__name__}: {line}").encode(errors="replace").decode()[:_MAX_ERROR_LENGTH]
