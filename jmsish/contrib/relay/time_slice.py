"""The rows that a ``GroupSender`` has in hand, and which of them may be sent next."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field

from jmsish.contrib.relay.refusals import SendError
from jmsish.contrib.rows import read_group
from jmsish.contrib.storage import Row
from jmsish.sync.producer import MessageProducer


@dataclass(slots=True)
class Group:
    """The unsent rows of one message group. It is busy while it is ready, or has an unconfirmed or refused row."""

    rows: deque[Row] = field(default_factory=deque)
    is_busy: bool = False


@dataclass
class DestinationState:
    """What a ``GroupSender`` knows about one destination."""

    retry_delay: float
    producer: MessageProducer | None = None
    unconfirmed: int = 0
    lacks_credit: bool = False
    error: SendError | None = None
    """Why it last refused a row, until it accepts a retry."""
    has_refused_retry: bool = False
    progressed_at: float = 0.0
    retry_at: float = 0.0
    yields_until: float = 0.0
    """Other destinations go first until this time, because the last time slice was too short for its rows."""
    unbatched_until: float = 0.0
    ready: deque[Group] = field(default_factory=deque)
    """During a time slice, the groups whose next row may be sent."""

    @property
    def is_blocked(self) -> bool:
        return bool(self.unconfirmed) or self.lacks_credit or self.error is not None

    @property
    def has_set_aside(self) -> bool:
        """Whether its last retry ended with the row being set aside, so that the next one need not wait."""
        return self.retry_delay == 0


class TimeSlice:
    """A short period of sending to some destinations. The rows that are unsent at its end are read again later.

    Attributes:
        states: The state of each of those destinations, by name.
        skipped: The destinations that were left out when the rows were read.
        open_rows: The identities of the rows that are in hand and have not been confirmed or set aside.
    """

    def __init__(self, states: dict[str, DestinationState], skipped: Sequence[str]) -> None:
        self.states = states
        self.skipped = skipped
        self.open_rows: set[object] = set()
        self._groups: dict[tuple[str, object], Group] = {}

    def add(self, rows: Sequence[Row]) -> bool:
        """Add the rows that are not in hand yet. Return False if some are for a destination that cannot take them."""
        has_all = True
        for row in rows:
            state = self.states.get(row.destination)
            if state is None or state.error is not None:
                has_all = False
            elif (identity := row.identity) not in self.open_rows:
                self.open_rows.add(identity)
                group_id = read_group(row)
                key = row.destination, identity if group_id is None else group_id
                if (group := self._groups.get(key)) is None:
                    group = self._groups[key] = Group()
                group.rows.append(row)
                if not group.is_busy:
                    group.is_busy = True
                    state.ready.append(group)
        return has_all

    def advance(self, row: Row, group: Group) -> None:
        """Record that a row has been confirmed or set aside, so that the next one of its group may be sent."""
        if row.identity not in self.open_rows:  # it was sent in an earlier time slice
            return
        self.open_rows.remove(row.identity)
        group.is_busy = bool(group.rows)
        if group.is_busy:  # a group sends one row in each round trip, so it must not wait behind new groups too
            self.states[row.destination].ready.appendleft(group)

    def find_groups_above(self, size: int) -> set[str]:
        """Return the destinations that have a group of more than ``size`` rows."""
        return {destination for (destination, _), group in self._groups.items() if len(group.rows) > size}

    def remove(self, destination: str) -> None:
        """Drop a destination whose rows have been sent in another way."""
        ready = self.states.pop(destination).ready
        while ready:
            rows = ready.pop().rows
            self.open_rows.difference_update(row.identity for row in rows)
            rows.clear()

    def end(self, yield_until: float) -> None:
        """Drop the unsent rows. Their destinations then let the others go first."""
        for (destination, _), group in self._groups.items():
            if group.rows:
                self.states[destination].yields_until = yield_until
        for state in self.states.values():
            state.ready.clear()
