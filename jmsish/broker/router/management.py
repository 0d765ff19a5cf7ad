"""The ``$management`` node of a router. Requests are never forwarded to other routers.

A response is sent on the requesting connection if that has a link whose source is ``$management`` and whose target is
the request's ``reply-to``. Without such a link, the response is routed to ``reply-to`` like any message, or dropped if
that address has no receiver. The credit for a request is restored only once its response is sent, which bounds the
number of buffered responses.
"""

from __future__ import annotations

import logging
from concurrent.futures import Future
from dataclasses import replace
from typing import Final

from jmsish.broker.common.errors import Rejection
from jmsish.broker.common.log_limiter import shortened
from jmsish.broker.management.operations import process_router_request
from jmsish.broker.router.authorization import check_user, may_send
from jmsish.broker.router.egress import Egress
from jmsish.broker.router.entities import ENTITY_TYPES
from jmsish.broker.router.forwarding import ForwardedMessage
from jmsish.broker.router.ingress import Ingress
from jmsish.codec.conditions import NOT_IMPLEMENTED
from jmsish.codec.states import ACCEPTED, AmqpError, DeliveryState
from jmsish.codec.termini import Source
from jmsish.engine.delivery import UNSENT, Delivery
lazy from jmsish.broker.router.connection import RouterConnection
lazy from jmsish.engine.link import ReceiverLink, SenderLink

REQUEST_LIMIT: Final = 1 << 20
"""Maximum size of a request, in bytes. Requests are not streamed."""
_log = logging.getLogger("jmsish.broker")


class RequestLink(Ingress):
    """An incoming link for management requests. It gets credit without waiting for a receiver to appear."""

    __slots__ = ()

    def __init__(self, connection: RouterConnection, link: ReceiverLink) -> None:
        limit = connection.max_message_size
        link.attach(max_message_size=min(limit, REQUEST_LIMIT) if limit else REQUEST_LIMIT)
        super().__init__(connection, link, None)
        self.routes_changed()

    def delivered(self, delivery: Delivery) -> None:
        """Execute a request."""
        if self.ended:
            return
        try:
            if delivery.remote_state is not None:
                raise Rejection(NOT_IMPLEMENTED, "management requests to a router cannot be transactional")
            if self._checks_user_id:
                check_user(self.connection, delivery)
        except Rejection as rejection:
            self._refuse(delivery, rejection.error)
        else:
            self.connection.handle_request(self, delivery)

    def finished(self) -> None:
        """Restore the credit of a request, and drop the routing state (`Branch`) of idle reply addresses."""
        super().finished()
        idle = [branch for branch in self._branches.values() if not (branch.in_flight or branch.onward)]
        for branch in idle:
            del self._branches[branch.address.name]
            branch.close()


def execute_request(connection: RouterConnection, ingress: Ingress, delivery: Delivery) -> None:
    """Execute a request and send the response. The delivery is accepted even if the operation fails."""
    reply_to, response = process_router_request(connection.node, delivery.payload, connection, ENTITY_TYPES)
    if connection.ended:
        return  # The request deleted its own connection.
    if not delivery.remote_settled:
        delivery.link.session.disposition(delivery, ACCEPTED, True)
    connection.schedule_output()
    if isinstance(response, Future):
        raise TypeError("router management operations must complete synchronously")
    if reply_to is None or not _reply(connection, ingress, reply_to, response):
        ingress.restore_credit()


def _reply(connection: RouterConnection, ingress: Ingress, reply_to: str, response: bytes) -> bool:
    """Send a response. Return False if the reply address is unreachable or not permitted."""
    delivery = Delivery(ingress.link, UNSENT, None, response, False, True)
    reply_link = connection.reply_links.get(reply_to)
    if reply_link is not None and reply_link.egress is not None:
        ingress.in_flight += 1
        ForwardedMessage(ResponseUpstream(ingress), delivery).start([reply_link.egress])
        return True
    if not may_send(connection, reply_to) or not connection.node.reaches(reply_to):
        _log.info("dropped a management response: %r is unreachable or not permitted", shortened(reply_to))
        return False
    ingress.branch_to(reply_to).arrived(delivery)
    return True


class ResponseUpstream:
    """Takes the place of the incoming link (`forwarding.Upstream`) when a management response is forwarded.

    Responses are complete and pre-settled, so its only task is to restore the request's credit afterwards.
    """

    __slots__ = ("_ingress",)

    def __init__(self, ingress: Ingress) -> None:
        self._ingress = ingress

    def relay_state(self, delivery: Delivery, state: DeliveryState | None, settled: bool) -> None:
        pass

    def section_validator(self) -> None:
        pass

    def reject_malformed(self, delivery: Delivery, error: AmqpError) -> None:
        pass

    def data_consumed(self) -> None:
        pass

    def finished(self, message: ForwardedMessage) -> None:
        self.direct_finished()

    def direct_finished(self) -> None:
        self._ingress.finished()


class ResponseRoute:
    """Maps a reply address to the outgoing link that has this address as its target."""

    __slots__ = ("_connection", "_reply_to", "egress")

    def __init__(self, connection: RouterConnection, link: SenderLink) -> None:
        self._connection = connection
        self._reply_to = str(getattr(link.remote_target, "address", None) or "")
        self.egress: Egress | None = Egress(connection, link, self, is_local=True)
        connection.reply_links[self._reply_to] = self

    @property
    def is_idle(self) -> bool:
        """Always true: responses wait only for credit, so a drain need not wait for a dispatch."""
        return True

    def wake(self) -> None:
        if self.egress is not None:
            self.egress.flush()

    def remove_receiver(self, egress: Egress) -> None:
        if self._connection.reply_links.get(self._reply_to) is self:
            del self._connection.reply_links[self._reply_to]
        self.egress = None


def attach_response_link(connection: RouterConnection, link: SenderLink) -> Egress:
    """Accept a link that receives from the management node."""
    link.snd_settle_mode = link.remote.snd_settle_mode
    source = link.remote_source
    assert isinstance(source, Source)
    link.attach(source=replace(source, filter=None, distribution_mode="move"))
    reply_link = ResponseRoute(connection, link)
    assert reply_link.egress is not None
    return reply_link.egress
