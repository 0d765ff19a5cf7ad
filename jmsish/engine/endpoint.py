"""The life cycle shared by connections, sessions and links.

Each side opens once and closes once, independently of the other. State names follow Part 2, 2.4.6 and 2.5.5.
OPEN_CLOSED means opened and closed locally before the peer responded. CLOSE_PIPED means that the peer opened and closed
before the local side responded; the local side then still opens and closes, so that each of the peer's frames gets a
response.
"""

from __future__ import annotations

from jmsish.codec.conditions import EngineStateError

UNMAPPED, OPEN_SENT, OPEN_RCVD, OPENED, OPEN_CLOSED, CLOSE_PIPED, CLOSE_SENT, CLOSE_RCVD, ENDED = range(9)

STATE_NAMES = (
    "UNMAPPED", "OPEN_SENT", "OPEN_RCVD", "OPENED", "OPEN_CLOSED", "CLOSE_PIPED", "CLOSE_SENT", "CLOSE_RCVD", "ENDED",
)  # fmt: skip

LOCAL_OPEN, REMOTE_OPEN, LOCAL_CLOSE, REMOTE_CLOSE = range(4)

# The next state for each state (row) and step (column), or None if the step is invalid.
TRANSITIONS: tuple[tuple[int | None, int | None, int | None, int | None], ...] = (
    # local_open  remote_open  local_close  remote_close
    (OPEN_SENT, OPEN_RCVD, None, None),  # UNMAPPED
    (None, OPENED, OPEN_CLOSED, None),  # OPEN_SENT
    (OPENED, None, None, CLOSE_PIPED),  # OPEN_RCVD
    (None, None, CLOSE_SENT, CLOSE_RCVD),  # OPENED
    (None, CLOSE_SENT, None, None),  # OPEN_CLOSED
    (CLOSE_RCVD, None, None, None),  # CLOSE_PIPED
    (None, None, None, ENDED),  # CLOSE_SENT
    (None, None, ENDED, None),  # CLOSE_RCVD
    (None, None, None, None),  # ENDED
)

_LOCALLY_OPEN = frozenset({OPEN_SENT, OPENED, CLOSE_RCVD})
REMOTELY_OPEN = frozenset({OPEN_RCVD, OPENED, CLOSE_SENT})
_LOCALLY_CLOSED = frozenset({OPEN_CLOSED, CLOSE_SENT, ENDED})
_REMOTELY_CLOSED = frozenset({CLOSE_PIPED, CLOSE_RCVD, ENDED})


class Endpoint:
    """The local and remote state of a connection, session or link."""

    __slots__ = ("state",)

    def __init__(self) -> None:
        self.state = UNMAPPED

    def allows(self, step: int) -> bool:
        """Return whether ``step``, such as ``LOCAL_OPEN``, is valid in the current state."""
        return TRANSITIONS[self.state][step] is not None

    def advance(self, step: int) -> None:
        """Apply ``step``, or raise EngineStateError if it is not valid."""
        after = TRANSITIONS[self.state][step]
        if after is None:
            verb = ("open", "accept a remote open", "close", "accept a remote close")[step]
            raise EngineStateError(f"cannot {verb} in the state {STATE_NAMES[self.state]}")
        self.state = after

    @property
    def local_open(self) -> bool:
        """Whether this end is open: opened and not closed since."""
        return self.state in _LOCALLY_OPEN

    @property
    def remote_open(self) -> bool:
        """Whether the peer's end is open."""
        return self.state in REMOTELY_OPEN

    @property
    def local_closed(self) -> bool:
        """Whether this end was opened and closed."""
        return self.state in _LOCALLY_CLOSED

    @property
    def remote_closed(self) -> bool:
        """Whether the peer's end was opened and closed."""
        return self.state in _REMOTELY_CLOSED
