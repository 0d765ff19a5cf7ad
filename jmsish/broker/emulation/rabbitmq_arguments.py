"""Checks the arguments of a queue as RabbitMQ does, and says what they ask for."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

SUBSCRIPTION: Final = "x-jmsish-subscription"
SINGLE_CONSUMER: Final = "x-single-active-consumer"
DROP_HEAD: Final = "drop-head"
REJECT: Final = "reject-publish"
REJECT_AND_DEAD_LETTER: Final = "reject-publish-dlx"

_DEFAULT_DELIVERY_LIMIT: Final = 20
_LONG_END: Final = 1 << 63
_TEN_YEARS: Final = 315_360_000_000
"""The longest time to live that RabbitMQ accepts, in milliseconds."""

_VALUES: Final[Mapping[str, type | range | tuple[str, ...]]] = {
    "x-queue-type": ("quorum", "classic"),
    "x-delivery-limit": range(-_LONG_END, _LONG_END),
    "x-message-ttl": range(_TEN_YEARS + 1),
    "x-max-length": range(_LONG_END),
    "x-overflow": (DROP_HEAD, REJECT, REJECT_AND_DEAD_LETTER),
    "x-dead-letter-exchange": str,
    "x-dead-letter-routing-key": str,
    "x-dead-letter-strategy": ("at-most-once", "at-least-once"),
    SINGLE_CONSUMER: bool,
    # These only say where and how RabbitMQ stores the queue.
    "x-queue-mode": ("default", "lazy"),
    "x-queue-version": range(1, 3),
    "x-queue-leader-locator": ("client-local", "balanced"),
    "x-quorum-initial-group-size": range(1, _LONG_END),
    # The client's subscriptions have these.
    "x-expires": range(1, _TEN_YEARS + 1),
    "x-jmsish-topic": object,
    SUBSCRIPTION: object,
}
_REQUIRED_TYPES: Final = {
    "x-delivery-limit": "quorum",
    "x-dead-letter-strategy": "quorum",
    "x-quorum-initial-group-size": "quorum",
    "x-queue-mode": "classic",
    "x-queue-version": "classic",
}


class Declaration:
    """What a client has asked of a queue, with RabbitMQ's defaults for the rest."""

    def __init__(self, arguments: Mapping[str, Any], *, auto_delete: bool = False) -> None:
        self.arguments = arguments
        self.auto_delete = auto_delete
        """Whether the queue is deleted with its last consumer."""
        self.type: str = arguments.get("x-queue-type", "quorum")
        self.is_classic = self.type == "classic"
        self.message_ttl: int | None = arguments.get("x-message-ttl")
        """In milliseconds."""
        self.max_length: int | None = arguments.get("x-max-length")
        self.overflow: str = arguments.get("x-overflow", DROP_HEAD)
        # A quorum queue accepts this mode, and then ignores it.
        if self.overflow == REJECT_AND_DEAD_LETTER and not self.is_classic:
            self.overflow = DROP_HEAD
        self.dead_letter_exchange: str | None = arguments.get("x-dead-letter-exchange")
        self.dead_letter_key: str | None = arguments.get("x-dead-letter-routing-key")
        self.is_at_least_once = arguments.get("x-dead-letter-strategy") == "at-least-once" and self.overflow == REJECT
        """Whether the queue keeps a dead letter until its targets have taken it."""

    def to_settings(self) -> dict[str, Any]:
        """Return the part that the bundled broker's queue settings can express."""
        limit = -1 if self.is_classic else self.arguments.get("x-delivery-limit", _DEFAULT_DELIVERY_LIMIT)
        return {
            "exclusive_consumer": bool(self.arguments.get(SINGLE_CONSUMER)),
            "max_delivery_attempts": max(limit + 1, 0),
        }


def find_unsupported(arguments: Mapping[str, Any], *, is_strict: bool) -> dict[str, Any]:
    """Return the arguments that the emulation cannot honour. A subscription's declaration is not strict."""
    is_honoured = {
        "x-queue-type": arguments.get("x-queue-type") != "stream",
        "x-expires": not is_strict,
        "x-message-ttl": arguments.get("x-message-ttl") != 0,
    }
    return {name: value for name, value in arguments.items() if not is_honoured.get(name, name in _VALUES)}


def check_arguments(queue: str, arguments: Mapping[str, Any]) -> None:
    """Raise ``ValueError`` if RabbitMQ would refuse one of these supported arguments."""
    queue_type = arguments.get("x-queue-type", "quorum")
    for name, value in arguments.items():
        subject = f"invalid arg {name!r} for queue {queue!r} in vhost '/'"
        if not _is_valid(value, _VALUES[name]):
            raise ValueError(f"{subject}: {value!r}")
        if _REQUIRED_TYPES.get(name, queue_type) != queue_type:
            raise ValueError(f"{subject} of queue type rabbit_{queue_type}_queue")
        if name == "x-dead-letter-routing-key" and "x-dead-letter-exchange" not in arguments:
            raise ValueError(f"{subject}: routing_key_but_no_dlx_defined")


def _is_valid(value: object, allowed: type | range | tuple[str, ...]) -> bool:
    if isinstance(allowed, range):
        return isinstance(value, int) and not isinstance(value, bool) and int(value) in allowed
    if isinstance(allowed, type):
        return isinstance(value, allowed)
    return value in allowed
