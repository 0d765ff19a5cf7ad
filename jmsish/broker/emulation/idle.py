"""Detach links that carry no messages for a while, as Azure Service Bus does."""

from __future__ import annotations

from typing import Final

from jmsish.broker.links.incoming import IncomingLink
from jmsish.broker.links.outgoing import OutgoingLink
from jmsish.broker.server.connection import ServerConnection
from jmsish.codec.transactions import (
    AmqpError,
)
from jmsish.engine.native.link import Link

_CHECKS_PER_TIMEOUT: Final = 10


class IdleLinkTimer:
    """Polls a link's delivery count, so that transfers do not have to reset a timer."""

    __slots__ = ("_connection", "_delivery_count", "_last_activity", "_link", "_timeout")

    def __init__(self, connection: ServerConnection, link: Link, timeout: float) -> None:
        self._connection = connection
        self._link = link
        self._timeout = timeout
        self._last_activity = connection.broker.now()
        self._delivery_count = link.delivery_count

    def schedule(self, now: float) -> None:
        self._connection.broker.call_at(now + self._timeout / _CHECKS_PER_TIMEOUT, self)

    def on_timer(self, now: float) -> None:
        link, handler = self._link, self._link.context
        if not link.attached or not isinstance(handler, (IncomingLink, OutgoingLink)):
            return
        if link.delivery_count != self._delivery_count:
            self._delivery_count, self._last_activity = link.delivery_count, now
        if now - self._last_activity < self._timeout:
            self.schedule(now)
            return
        minutes, seconds = divmod(int(self._timeout), 60)
        details = f"IdleTimerExpired: Idle timeout: 00:{minutes:02}:{seconds:02}"
        description = f"The link '{link.name}' is force detached. Details: {details}."
        handler.detach(AmqpError("amqp:link:detach-forced", description))
        self._connection.touched()
