"""Adaptations for Azure Service Bus. They follow Microsoft's SDKs and are untested against the service."""

from __future__ import annotations

from jmsish.codec.message.decoder import ReceivedMessage
from jmsish.codec.transactions import AmqpError, DeliveryState, Modified, Rejected
from jmsish.types import Symbol

_DEAD_LETTER = "com.microsoft:dead-letter"


def convert_outcome(outcome: DeliveryState) -> DeliveryState:
    """Replace an outcome that should dead-letter a message with the form that Service Bus expects.

    Service Bus treats modified with undeliverable-here as "defer", which hides the message from ordinary consumers.
    """
    if isinstance(outcome, Rejected) or (isinstance(outcome, Modified) and outcome.undeliverable_here):
        reason = "the consumer could not process the message"
        return Rejected(AmqpError(_DEAD_LETTER, reason, {Symbol("DeadLetterReason"): reason}))
    return outcome


def lock_has_expired(payload: bytes, now: int) -> bool:
    """Return whether the message's lock ended before `now`, in milliseconds since the epoch."""
    locked_until = ReceivedMessage(payload).prefix.annotations.get("x-opt-locked-until")
    return isinstance(locked_until, int) and locked_until < now


def top_level_entity(name: str) -> str:
    """Return the queue or topic that an address such as ``TOPIC/Subscriptions/NAME`` belongs to."""
    return name.lower().partition("/subscriptions/")[0].partition("/$")[0]
