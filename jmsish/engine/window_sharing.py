"""Keeps large messages from filling a session window that small messages also need.

A window counts frames, whatever their size. A narrow window slows small messages, a wide one lets too much of a large
message pile up unread at the receiver, and closing the window stalls the whole session. Peers that both set
:data:`SHARED_WINDOWS` therefore follow two rules, which are compatible with Part 2, 2.5.6:

- The sender has at most :data:`MAX_LARGE_FRAMES` frames of large (multi-frame) messages in flight, that is, not yet
  covered by the next-incoming-id of the peer's flow. Messages on other links overtake one that waits for this reason.
- The receiver sends a flow after half that many frames. To pause only the large messages, it advertises at most half
  of the widest window that it has advertised so far.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from jmsish.codec.frames import serial_difference
from jmsish.types import Symbol

SHARED_WINDOWS: Final = Symbol("shared-windows")
"""The connection property that requests window sharing."""

MAX_LARGE_FRAMES: Final = 24
"""Most large-message frames in flight per session. At a router's frame size this is 384 KiB, which keeps its input
and output buffers together under 1 MB.
"""


class WindowShare:
    """The large-message frames in flight in one session, in both directions."""

    __slots__ = ("received", "is_narrow", "sent_narrow", "in_flight", "widest")

    def __init__(self, window: int = 0) -> None:
        self.in_flight: deque[int] = deque()  # Ids of large-message frames sent but not yet covered by a peer's flow.
        self.widest = window  # The largest window that the peer has advertised.
        self.is_narrow = False  # The peer has halved its window to pause large messages.
        # Large-message frames received since our last flow, and whether that flow paused them.
        self.received = 0
        self.sent_narrow = False

    @property
    def is_exhausted(self) -> bool:
        """Whether another frame of a large message has to wait."""
        return self.is_narrow or len(self.in_flight) >= MAX_LARGE_FRAMES

    @property
    def needs_flow(self) -> bool:
        """Whether the peer needs a flow to continue sending large messages."""
        return self.sent_narrow or self.received >= MAX_LARGE_FRAMES // 2

    def on_flow_received(self, next_id: int, window: int) -> None:
        """Record the next-incoming-id and incoming-window of the peer's flow."""
        in_flight = self.in_flight
        while in_flight and serial_difference(next_id, in_flight[0]) > 0:
            in_flight.popleft()
        self.widest = max(self.widest, window)
        self.is_narrow = 2 * window <= self.widest

    def on_flow_sent(self, narrow: bool) -> None:
        self.received = 0
        self.sent_narrow = narrow
