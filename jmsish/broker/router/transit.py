"""The messages of a link-routed link that are inside the router.

A message is *in transit* from its first incoming frame until its last outgoing frame. It can skip any of these stages:

    stage       where it is               credit used on    may still be arriving
    arriving    the incoming link         incoming link     yes
    waiting     `Transit.waiting`         incoming link     yes
    streaming   `Egress.streaming`        both links        yes
    unwritten   the outgoing session      both links        no

Credit, a drain, a discharge, a detach and an end must not overtake a message in transit. They all ask `Transit`.
The exception is a discharge, which passes a message that is still arriving on another session.
"""

from __future__ import annotations

from collections import deque

lazy from jmsish.broker.router.egress import Egress
lazy from jmsish.broker.router.forwarding import ForwardedMessage
lazy from jmsish.codec.states import DeliveryState
lazy from jmsish.engine.delivery import Delivery
lazy from jmsish.engine.link import ReceiverLink


class Transit:
    """Counts the messages between an incoming link and its outgoing link."""

    __slots__ = ("_link", "out", "waiting")

    def __init__(self, link: ReceiverLink) -> None:
        self._link = link
        self.out: Egress | None = None
        """The outgoing link, or None until it exists."""
        self.waiting: deque[ForwardedMessage] = deque()

    @property
    def credit_needed(self) -> int:
        """The number of messages that have used credit on the incoming link, but not yet on the outgoing link.

        The engine reads a whole batch of input at once, so this lacks the messages whose events are still unhandled.
        """
        current = self._link.current
        is_arriving = current is not None and not (current.partial_reported or current.oversize)
        return len(self.waiting) + is_arriving

    @property
    def lacks_credit(self) -> bool:
        """Whether the receiver has revoked credit that the sender had already used."""
        return self.out is not None and self.out.link.credit < len(self.waiting)

    @property
    def is_written(self) -> bool:
        """Whether no message is waiting, streaming or unwritten."""
        out = self.out
        return not self.waiting and (out is None or (out.streaming is None and not out.unwritten()))

    @property
    def has_complete(self) -> bool:
        """Whether a message has arrived completely, but is not completely written."""
        return bool(self._complete_messages())

    @property
    def is_only_arriving(self) -> bool:
        """Whether a message is still arriving, and all complete messages are written."""
        return self._link.current is not None and not self.has_complete

    def count_unconfirmed(self) -> int:
        """Count the pre-settled messages outside transactions. Their sender would never learn of their loss."""
        return sum(settled and state is None for settled, state in self._complete_messages())

    def states(self, *, with_incomplete: bool) -> list[DeliveryState | None]:
        """Return the state with which each message was sent, which names its transaction."""
        states = [state for _, state in self._complete_messages()]
        current = self._link.current
        if with_incomplete and current is not None and not current.oversize:
            states.append(current.remote_state)
        return states

    def _complete_messages(self) -> list[tuple[bool, DeliveryState | None]]:
        """Return the settled flag and the state of each message that has arrived completely."""
        incoming = [message.delivery for message in self.waiting]
        outgoing: list[Delivery] = []
        if (out := self.out) is not None:
            outgoing = [*out.unwritten(), *out.link.unsent]
            if out.streaming is not None and not out.streaming.message.finished:
                incoming.append(out.streaming.message.delivery)
                outgoing = [each for each in outgoing if each is not out.streaming.delivery]
        return [
            *((each.remote_settled, each.remote_state) for each in incoming if each.complete and not each.aborted),
            *((each.settled, each.state) for each in outgoing if not each.aborted),
        ]

    def reclaim_credit(self) -> None:
        """Let the messages use the credit that the receiver has revoked since they were sent.

        Without the router, they would have crossed that flow frame on the wire (AMQP 1.0, 2.6.7 and 2.6.10).
        """
        if self.out is not None and self.lacks_credit:
            link = self.out.link
            link.session.reclaim_credit(link, len(self.waiting))

    def discard_waiting(self) -> None:
        """Discard the waiting messages, whose unread data would keep the incoming session's window closed."""
        while self.waiting:
            self.waiting.popleft().forget()
