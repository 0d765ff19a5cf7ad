"""Dispatch for a mobile address: to the nearest receiver, or to all receivers if the address is multicast.

A *mobile address* has no queue; it is located wherever a receiver is attached. Each sender is represented by a *branch*
(`ingress.Branch`), which holds the messages that one incoming link sends to this address.
"""

from __future__ import annotations

from collections import deque

from jmsish.broker.router.routing_table import ADDRESS
lazy from jmsish.broker.router.egress import Egress
lazy from jmsish.broker.router.forwarding import ForwardedMessage
lazy from jmsish.broker.router.ingress import Branch, Ingress
lazy from jmsish.broker.router.interfaces import RouterContext, RouterLinkHost
lazy from jmsish.codec.states import AmqpError


class Address:
    """The local receivers and senders of one mobile address."""

    __slots__ = (
        "_backlogged",
        "_ready",
        "_round_robin",
        "_wakes_all",
        "_scheduled",
        "branches",
        "deliveries_in",
        "deliveries_out",
        "is_multicast",
        "key",
        "name",
        "node",
        "owner",
        "receivers",
    )

    def __init__(self, node: RouterContext, name: str, *, is_multicast: bool) -> None:
        self.node = node
        self.name = name
        self.key = ADDRESS + name
        self.is_multicast = is_multicast
        self.receivers: list[Egress] = []
        self.branches: dict[Branch, None] = {}
        self.deliveries_in = self.deliveries_out = 0
        self.owner: RouterLinkHost | None = None
        """For a dynamic address, the connection that created it and may therefore use it regardless of policy."""
        self._round_robin = 0
        self._scheduled = False
        self._backlogged: dict[Branch, None] = {}
        """Branches with waiting messages."""
        self._ready: deque[Branch] = deque()
        """Branches scheduled for dispatch, in round-robin order."""
        self._wakes_all = False
        """Whether the next dispatch includes every branch with waiting messages."""

    def __repr__(self) -> str:
        return f"<Address {self.name!r}{' multicast' if self.is_multicast else ''}>"

    # --- receivers and senders

    def is_reachable(self, exclude: RouterLinkHost | None = None) -> bool:
        """Return whether there is a receiver, locally or through any neighbour except ``exclude``."""
        return self.node.routing_table.distance(self.key, exclude) is not None

    def add_receiver(self, egress: Egress) -> None:
        self.receivers.append(egress)
        if self.node.routing_table.add_local(self.key):
            self.routes_changed()
        self.wake()

    def remove_receiver(self, egress: Egress) -> None:
        if egress in self.receivers:
            self.receivers.remove(egress)
            if self.node.routing_table.remove_local(self.key):
                self.routes_changed()
            self.wake()
        self.node.remove_if_unused(self)

    def remove_branch(self, branch: Branch) -> None:
        self.branches.pop(branch, None)
        self._backlogged.pop(branch, None)
        self.node.remove_if_unused(self)

    def force_detach(self, error: AmqpError) -> None:
        """Detach the links of local clients, because this is no longer a mobile address."""
        links: list[Egress | Ingress] = [branch.ingress for branch in self.branches if not branch.ingress.is_anonymous]
        for endpoint in [*links, *self.receivers]:
            if not endpoint.connection.is_neighbour:
                endpoint.force_detach(error)

    def routes_changed(self, *, connection_lost: bool = False) -> None:
        """Notify the senders that a route was added, removed or changed."""
        for branch in list(self.branches):
            branch.routes_changed(connection_lost=connection_lost)
        self.wake()

    # --- messages

    def wake(self) -> None:
        """Schedule all senders for dispatch in the next step."""
        self._wakes_all = True
        self._wake()

    def wake_for(self, branch: Branch) -> None:
        """Schedule one sender for dispatch in the next step."""
        if not branch.is_ready:
            branch.is_ready = True
            self._ready.append(branch)
        self._wake()

    def interrupted(self) -> None:
        """Rebuild the dispatch schedule, which a KeyboardInterrupt may have left inconsistent."""
        for branch in self._backlogged:
            branch.is_ready = False
        self._ready.clear()
        self._scheduled = False
        self.wake()

    def _wake(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self.node.wake(self)

    @property
    def is_idle(self) -> bool:
        """Whether no dispatch is pending."""
        return not self._scheduled

    def queue(self, branch: Branch, message: ForwardedMessage) -> None:
        """Hold a message until a receiver can take it."""
        branch.waiting.append(message)
        self._backlogged[branch] = None
        self.wake_for(branch)

    # Hot path: runs for every small message.
    def direct_target(self, branch: Branch) -> Egress | None:
        """Return an outgoing link that can send a complete message of ``branch`` at once, or None if it must wait.

        The result is None while a dispatch is pending, so that the message cannot overtake waiting ones, and always for
        a multicast address.
        """
        if self._scheduled or self.is_multicast:
            return None
        nearest = self.receivers or branch.nearest or branch.nearest_links()
        if len(nearest) == 1:
            return nearest[0] if nearest[0].can_take else None  # False for a closed link
        targets = self._nearest_target(branch)
        return targets[0] if targets else None

    def dispatch(self, limit: int) -> int:
        """Dispatch up to ``limit`` messages, one per sender in turn, and return the count.

        If the limit is reached, this address is scheduled again, behind the other addresses that wait for dispatch.
        """
        self._scheduled = False
        if self._wakes_all:
            self._schedule_all()
        ready, moved = self._ready, 0
        while ready:
            if moved >= limit:
                self._wake()
                break
            branch = ready.popleft()
            branch.is_ready = False
            if branch.waiting and self._send_next(branch):
                moved += 1
                if branch.waiting:
                    # Move the sender to the back, or it would also be the first to get the next credit.
                    self._backlogged[branch] = self._backlogged.pop(branch, None)
                    branch.is_ready = True
                    ready.append(branch)
                    continue
            elif branch.waiting and self.receivers and not self.is_multicast:
                self._clear_schedule()  # The receivers are shared, so the other senders are blocked too.
                break
            if not branch.waiting:
                self._backlogged.pop(branch, None)
        return moved

    def _schedule_all(self) -> None:
        self._wakes_all = False
        for egress in list(self.receivers):
            if egress.queue:
                egress.flush()
        for branch in self._backlogged:
            if not branch.is_ready:
                branch.is_ready = True
                self._ready.append(branch)

    def _clear_schedule(self) -> None:
        for branch in self._ready:
            branch.is_ready = False
        self._ready.clear()

    def _send_next(self, branch: Branch) -> bool:
        message = branch.waiting[0]
        targets = self._multicast_targets(branch, message) if self.is_multicast else self._nearest_target(branch)
        if self.is_multicast and branch.origin is not None:
            # Two large messages can each occupy a receiver on one router, and wait for the other's on another. Reading
            # the one that waits here lets it finish elsewhere.
            message.keep_reading(not targets and self._is_streaming_for_other(branch))
        if not targets:
            return False
        branch.waiting.popleft()
        self.deliveries_out += len(targets)
        message.start(targets)
        return True

    def _is_streaming_for_other(self, branch: Branch) -> bool:
        """Return whether a local receiver is in the middle of another sender's large message."""
        copies = (egress.streaming for egress in self.receivers)
        return any(copy is not None and copy.message.sender is not branch for copy in copies)

    def _nearest_target(self, branch: Branch) -> list[Egress]:
        """Choose round-robin among the nearest outgoing links that can send now, and return a list of one or none.

        The nearest links are those to local receivers or, without any, to the neighbouring routers with the fewest
        hops.
        """
        nearest = self.receivers or branch.nearest_links()
        self._round_robin += 1
        for index in range(len(nearest)):
            egress = nearest[(self._round_robin + index) % len(nearest)]
            if egress.can_take:
                return [egress]
        return []

    def _multicast_targets(self, branch: Branch, message: ForwardedMessage) -> list[Egress]:
        """Return all multicast targets if every one can send or queue the message, and otherwise none.

        A large message that is forwarded while it is still arriving (``message.incoming``) cannot be queued, so every
        target must be able to send it now.
        """
        targets = [*self.receivers, *branch.links(nearest=False)]
        if message.incoming is None:
            ready = all(egress.can_queue for egress in targets)
        else:
            ready = all(egress.can_take for egress in targets)
        return targets if ready else []
