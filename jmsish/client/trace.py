"""Logs the life cycle of each delivery to `jmsish.trace` at DEBUG level, for tools that visualise it.

Records have the attributes `event`, `queue`, `consumer`, `delivery_id`, `message_id` and `count` (JMSXDeliveryCount).
"""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import Any

from jmsish.client.operations import CallbackQueue
from jmsish.codec import DecodeError
from jmsish.codec.message import MESSAGE_ID, delivery_count_of, peek_properties
from jmsish.destination import Destination
from jmsish.engine.delivery import Delivery

_log = logging.getLogger("jmsish.trace")


class DeliveryTrace:
    """Queues trace records as callbacks, so that log handlers run with no lock held."""

    def __init__(self, callbacks: CallbackQueue) -> None:
        self._callbacks = callbacks
        self._enlisted: dict[object, list[tuple[Delivery, Destination]]] = {}

    @classmethod
    def if_enabled(cls, callbacks: CallbackQueue) -> DeliveryTrace | None:
        """Return a trace if the logger is enabled. A connection checks this once, to keep the hot path fast."""
        return cls(callbacks) if _log.isEnabledFor(logging.DEBUG) else None

    def log_delivery(self, event: str, delivery: Delivery, queue: Destination, consumer: object = None) -> None:
        self.log_message(event, delivery.payload, queue, consumer, delivery.id)

    def log_message(
        self, event: str, payload: bytes, queue: Destination | None, consumer: object = None, delivery_id: int = -1
    ) -> None:
        message_id = None
        count = 1
        # An unreadable message is reported when it reaches the front of the buffer.
        with suppress(DecodeError):
            count += delivery_count_of(payload)
            message_id = peek_properties(payload, MESSAGE_ID)[0]
        fields = {
            "event": event,
            "queue": str(queue),
            "consumer": f"consumer-{id(consumer):x}" if consumer is not None else "",
            "delivery_id": delivery_id,
            "message_id": message_id,
            "count": count,
        }
        self._callbacks.append((_write_record, (fields,)))

    def log_enlisted(self, session: object, delivery: Delivery, queue: Destination) -> None:
        self._enlisted.setdefault(session, []).append((delivery, queue))
        self.log_delivery("enlisted", delivery, queue)

    def log_discharged(self, session: object, event: str) -> None:
        """Log the commit or rollback of every delivery in the session's transaction."""
        for delivery, queue in self._enlisted.pop(session, ()):
            self.log_delivery(event, delivery, queue)

    def forget_transaction(self, session: object) -> None:
        """Drop the deliveries of a transaction that ended without a known discharge."""
        self._enlisted.pop(session, None)


def _write_record(fields: dict[str, Any]) -> None:
    _log.debug("%(event)s %(message_id)s %(queue)s", fields, extra=fields)
