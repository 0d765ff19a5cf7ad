"""Outgoing links of a router, to a local receiver or to a neighbour."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final, Protocol

from jmsish.broker.router.forwarding import Copy, Crossing
from jmsish.codec.transactions import RELEASED, AmqpError, DeliveryState, Rejected
from jmsish.engine.native.transfers import OutgoingStream

if TYPE_CHECKING:
    from jmsish.broker.router.connection import RouterConnection
    from jmsish.broker.router.forwarding import Sender
    from jmsish.broker.router.ingress import Branch
    from jmsish.engine.native.delivery import Delivery
    from jmsish.engine.native.link import Link

FULL: Final = 1 << 17
"""Size of a connection's pending output, in bytes, at which forwarding to it pauses."""
QUEUE_LIMIT = 250
"""Multicast copies that may wait for one slow receiver before the senders are blocked."""


class Origin(Protocol):
    """Supplies an outgoing link with messages."""

    @property
    def is_served(self) -> bool:
        """Whether no dispatch is pending."""

    def wake(self) -> None:
        """Resume dispatch, because the link may be able to send again."""

    def remove_receiver(self, egress: Egress) -> None:
        """Stop dispatching to a link."""


class Egress:
    """An outgoing link. ``is_local`` is true if a client attached it as a receiver.

    Deliveries on a link cannot interleave (AMQP 1.0, 2.6.14), so other messages wait while one is being streamed.
    """

    __slots__ = ("address", "amid", "branch", "connection", "gone", "is_local", "link", "queue")

    def __init__(self, connection: RouterConnection, link: Link, address: Origin, *, is_local: bool) -> None:
        self.connection = connection
        self.link = link
        self.address = address
        self.is_local = is_local
        self.queue: deque[Copy] = deque()
        self.branch: Branch | None = None
        """On a link to a neighbour, the branch that the link was opened for."""
        self.amid: Copy | None = None
        """The copy that is being streamed."""
        self.gone = False

    # --- sending

    @property
    def can_take(self) -> bool:
        """Whether a message can be sent now. If it cannot, the senders are woken when that changes."""
        link = self.link
        if link.credit <= 0 or self.amid is not None or self.gone or self.queue:
            return False
        session = link.session
        if (session.backlog and session.blocks(link)) or self.connection.engine.out_size >= FULL:
            self.connection.stall(self._wake_senders)
            return False
        if len(session.outgoing) >= self.connection.most_unsettled:
            self.connection.hold(self._wake_senders)
            return False
        return True

    @property
    def can_queue(self) -> bool:
        """Whether the multicast queue has room."""
        return len(self.queue) < QUEUE_LIMIT

    def _has_room(self) -> bool:
        connection, session = self.connection, self.link.session
        if len(session.outgoing) >= connection.most_unsettled:
            connection.hold(self.address.wake)
            return False
        if connection.engine.out_size < FULL and not session.blocks(self.link):
            return True
        connection.stall(self.address.wake)
        return False

    def _wake_senders(self) -> None:
        if self.branch is None:
            self.address.wake()
        else:
            self.branch.address.wake_for(self.branch)

    # Hot path: runs for every small message.
    def cross(self, sender: Sender, source: Delivery) -> None:
        """Forward a complete message on this link only. The caller has checked :attr:`can_take`."""
        forward = source.context = Crossing(sender, source, self)
        connection = self.connection
        connection.node.touch(connection)
        settled = source.remote_settled
        forward.delivery = self.link.send(
            source.payload,
            state=source.remote_state,
            settled=settled,
            context=forward,
            message_format=source.message_format,
        )
        if settled:
            forward.sent_settled()

    def take(self, copy: Copy) -> None:
        """Send a copy, or let it wait for credit."""
        if self.queue or self.amid is not None or self.link.credit <= 0:
            self.queue.append(copy)
        elif len(self.link.session.outgoing) >= self.connection.most_unsettled:
            self.queue.append(copy)
            self.connection.hold(self.address.wake)
        else:
            self._send(copy)

    def flush(self) -> None:
        """Send the copies that waited for credit."""
        while self.queue and self.link.credit > 0 and self.amid is None and not self.gone and self._has_room():
            self._send(self.queue.popleft())

    def _send(self, copy: Copy) -> None:
        passage, link = copy.passage, self.link
        source = passage.delivery
        self.connection.touched()
        if passage.incoming is None:
            copy.delivery = link.send(
                source.payload,
                state=source.remote_state,
                settled=passage.settled,
                context=copy,
                message_format=source.message_format,
            )
            passage.sent(copy)
        else:
            copy.stream = OutgoingStream(link, state=source.remote_state, settled=passage.settled, context=copy)
            copy.delivery = copy.stream.delivery
            self.amid = copy

    def left(self, copy: Copy) -> None:
        """Resume sending after a streamed copy was completed or aborted."""
        if self.amid is copy:
            self.amid = None
            self.flush()
            self._wake_senders()

    def drop(self, copy: Copy) -> None:
        """Remove a copy from the queue if it has not been sent."""
        if copy.delivery is None and copy in self.queue:
            self.queue.remove(copy)

    # --- peer events

    def attached(self) -> None:
        """Do nothing: sending starts when credit arrives."""

    def flowed(self) -> None:
        """Handle new credit or a drain request."""
        self.flush()
        self._wake_senders()
        if self.link.drain:
            self.connection.node.drains(self)

    def drained(self) -> None:
        """Complete a drain, unless copies are still queued."""
        if not self.gone and not self.queue:
            self.link.drained()
            self.connection.touched()

    def sent(self, delivery: Delivery) -> None:
        """Continue a streamed message after a buffered chunk was written."""
        copy = delivery.context
        if isinstance(copy, Copy) and not copy.over:
            copy.passage.move()

    def detached(self, closed: bool, error: AmqpError | None = None) -> None:
        """Handle the peer's detach.

        A client gets a grace period to settle its deliveries. The link is never kept for resumption.
        """
        branch = self.branch
        if branch is None:
            self.leave()
            self.link.detach(closed=closed)
            self.connection.grant_grace(self)
            return
        # A null target means that the neighbour rejected the link, so it has seen no message.
        rejection = error if self.link.remote_target is None else None
        self.leave(RELEASED if rejection is None else Rejected(rejection))
        self.link.detach(closed=closed)
        self.give_back()
        self.connection.closed_link(self.link)
        if self.link.delivery_count != self.link.initial_delivery_count:
            branch.parted(self)  # Retrying terminates, because each link carried at least one message.
        else:
            branch.refused(self, rejection)

    def turn_out(self, error: AmqpError) -> None:
        """Detach with an error, leaving the receiver a grace period to settle its deliveries."""
        self.leave()
        self.link.detach(error=error)
        self.connection.grant_grace(self)
        self.connection.touched()

    def leave(self, unsent_state: DeliveryState = RELEASED) -> None:
        """Stop sending, and return the messages that were not completely sent to their senders."""
        if self.gone:
            return
        self.gone = True
        if self.is_local:
            self.address.remove_receiver(self)
        unsent = {id(delivery) for delivery in self.link.unsent}
        for delivery in self.link.unsent:
            if isinstance(delivery.context, Copy):
                delivery.context.lost()
        for delivery in list(self.link.session.outgoing.values()):
            copy = delivery.context
            if delivery.link is self.link and isinstance(copy, Copy) and id(delivery) not in unsent:
                if not copy.is_complete:
                    copy.lost()
        if self.amid is not None:
            self.amid.lost()  # A pre-settled delivery is not in session.outgoing.
        queue, self.queue = self.queue, deque()
        for copy in queue:
            copy.passage.lost(copy, unsent_state)

    def withdraw(self) -> None:
        """Release the messages that wait for credit or for the session window, because the route was removed."""
        link = self.link
        waiting = [item for item in (*link.session.backlog, *link.held) if item.delivery.link is link]
        for item in waiting:
            copy = item.delivery.context
            if item.started or not isinstance(copy, Copy):
                continue
            if copy.stream is None:
                link.abort(item.delivery)
            else:
                copy.stream.abort()
            copy.delivery = None  # No frame was sent.
            copy.lost()
        queue, self.queue = self.queue, deque()
        for copy in queue:
            copy.lost()

    def lost(self) -> None:
        """Clean up after the session ended."""
        self.leave()
        self.give_back()
        if self.branch is not None and not self.connection.ended:
            self.branch.refused(self, None)  # the neighbour has ended the session

    def give_back(self) -> None:
        """Report every unsettled delivery of this link to its sender as lost."""
        unsettled = self.link.session.outgoing
        for number, delivery in list(unsettled.items()):
            copy = delivery.context
            if delivery.link is self.link:
                del unsettled[number]
                if isinstance(copy, Copy):
                    copy.lost()

    def close(self) -> None:
        """Close a link that this router opened."""
        self.leave()
        self.link.detach()
        self.give_back()
        self.connection.closed_link(self.link)
