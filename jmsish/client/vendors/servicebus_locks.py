"""Settling the locked messages of Azure Service Bus. This follows Microsoft's SDKs and is untested."""

from __future__ import annotations

from jmsish.client.redelivery import Requeue
from jmsish.client.vendors import servicebus
from jmsish.codec.states import ACCEPTED, DeliveryState
from jmsish.engine.delivery import Delivery
from jmsish.errors import JMSError


class PeekLock(Requeue):
    """Sends the outcomes that Service Bus expects, and reports an acknowledgement that comes too late."""

    converts_outcomes = True

    def convert_outcome(self, delivery: Delivery, outcome: DeliveryState) -> DeliveryState:
        connection = self.consumer.session.connection
        if outcome is ACCEPTED and servicebus.lock_has_expired(delivery.payload, connection.wall_milliseconds()):
            text = (
                f"a message on {self.consumer.destination} was acknowledged after its lock expired and may be "
                "redelivered: increase the lock duration or reduce the prefetch"
            )
            connection.report(JMSError(text, scope="delivery"))
        return servicebus.convert_outcome(outcome)
