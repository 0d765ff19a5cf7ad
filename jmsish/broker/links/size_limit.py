"""Handle messages that exceed a connection's size limit.

The limit is fixed when the connection opens. The engine announces it on every incoming link and reports the first
transfer that exceeds it. The broker routes only complete messages, so no part of an oversize message reaches a queue
or transaction. The ``on_oversize`` setting decides what happens next.

``"connection"``: the broker rejects the delivery, closes the link and closes the connection. It does so at once,
since the delivery may never end. Further input is dropped.

``"link"``: the broker first reads and discards the rest, because some peers cannot handle a response in mid-delivery
or keep sending on a closed handle. Then:

* If the delivery completes or does not end in time, it is rejected and the link closes.
* If it is aborted, the link still closes.
* If more than 64 MiB have been discarded, the connection closes as above.

The broker's memory budget also limits the size of a message, but is not announced to the peer. A message that exceeds
it is always handled as with ``"link"``.
"""

from __future__ import annotations

import logging
from typing import Final

from jmsish.broker.common.log_limiter import shortened
from jmsish.broker.links.interfaces import PolicySubject
from jmsish.codec.conditions import CONNECTION_FORCED, MESSAGE_SIZE_EXCEEDED
from jmsish.codec.states import AmqpError
from jmsish.types import Symbol, ULong
lazy from jmsish.engine.delivery import Delivery
lazy from jmsish.engine.link import ReceiverLink

_log = logging.getLogger("jmsish.broker")

LINK: Final = "link"
"""The value of `on_oversize` that leaves the connection open."""
DESCRIPTION: Final = "Message size exceeded"
DISCARD_TIMEOUT: Final = 10.0
"""Seconds to wait for the end of an oversize delivery before rejecting it anyway."""


class OversizeTracker:
    """Tracks the oversize deliveries of one connection until they are rejected."""

    __slots__ = ("_discarding",)

    def __init__(self) -> None:
        self._discarding: dict[Delivery, float | None] = {}
        """The oversize deliveries that are still arriving, each with the time at which to reject it regardless.

        The time is None until the next call of `tick`, which supplies the clock.
        """

    def begun(self, connection: PolicySubject, link: ReceiverLink, delivery: Delivery) -> None:
        """Handle a delivery that has just exceeded the limit."""
        if _is_gone(link):
            return
        permissions = connection.permissions
        _log.info(
            "rejecting a message on the link %r of %r: it is larger than %d bytes",
            shortened(link.name), connection, link.max_message_size,
        )  # fmt: skip
        connection.broker.denials.message_size_denied(permissions.vhost)
        if permissions.on_oversize != LINK and link.announced_message_size == link.max_message_size:
            _close(connection, link, delivery)
        elif delivery.complete:
            _refuse(connection, link, delivery)
        else:
            self._discarding[delivery] = None

    def ended(self, connection: PolicySubject, link: ReceiverLink, delivery: Delivery) -> None:
        """Handle an oversize delivery that has ended, or of which more than 64 MiB have been discarded."""
        self._discarding.pop(delivery, None)
        if _is_gone(link):
            return
        if delivery.complete:
            _refuse(connection, link, delivery)
        else:
            _close(connection, link, delivery)

    def tick(self, connection: PolicySubject, now: float) -> float | None:
        """Reject overdue deliveries and return the next deadline, in monotonic seconds."""
        for delivery, due in list(self._discarding.items()):
            link = delivery.link
            assert not link.is_sender
            if _is_gone(link):
                del self._discarding[delivery]
            elif due is None:
                self._discarding[delivery] = now + DISCARD_TIMEOUT
            elif due <= now:
                del self._discarding[delivery]
                _refuse(connection, link, delivery)
        return min((due for due in self._discarding.values() if due is not None), default=None)

    def __bool__(self) -> bool:
        return bool(self._discarding)


def _refuse(connection: PolicySubject, link: ReceiverLink, delivery: Delivery) -> None:
    """Reject the delivery and close its link."""
    info = {Symbol("max-message-size"): ULong(link.max_message_size)}
    error = AmqpError(MESSAGE_SIZE_EXCEEDED, DESCRIPTION, info)
    link.context.refuse_oversize(delivery, error)
    link.forget_current()
    connection.schedule_output()


def _close(connection: PolicySubject, link: ReceiverLink, delivery: Delivery) -> None:
    _refuse(connection, link, delivery)
    connection.close(AmqpError(CONNECTION_FORCED, DESCRIPTION))


def _is_gone(link: ReceiverLink) -> bool:
    """Return whether the link has no handler (``link.context``) left that could reject the delivery.

    This tests the handler, not the link: the engine may already have read a detach that the broker has yet to handle.
    """
    handler = link.context
    return handler is None or handler.ended or not hasattr(handler, "refuse_oversize")
