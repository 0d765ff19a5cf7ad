"""Events that report connection interruptions, recovery and their effects.

``Connection.event_listener`` receives them in order, on the thread or task that also runs the exception listener.
"""

from __future__ import annotations

from dataclasses import dataclass

from jmsish.destination import Destination
from jmsish.errors import JMSError

__all__ = [
    "ConnectionEvent",
    "ConnectionInterrupted",
    "ConnectionRestored",
    "DeliveriesLost",
    "LinkReattached",
    "TemporaryDestinationRenamed",
    "TransactionLost",
]


@dataclass(frozen=True)
class ConnectionEvent:
    """Base class of connection events."""


@dataclass(frozen=True)
class ConnectionInterrupted(ConnectionEvent):
    """The connection was lost and the client is reconnecting."""

    peer: str
    """The address of the broker that was lost."""
    cause: JMSError
    """The error that ended the connection."""
    unconfirmed: int = 0
    """Number of non-persistent messages in flight whose outcome no caller or callback will learn. The broker may or may
    not have them.
    """


@dataclass(frozen=True)
class ConnectionRestored(ConnectionEvent):
    """The client has reconnected and restored its sessions, consumers and producers."""

    peer: str
    """The address of the broker that is now connected."""
    attempts: int
    """Number of reconnection attempts."""


@dataclass(frozen=True)
class DeliveriesLost(ConnectionEvent):
    """A session lost unsettled deliveries when its connection or a link failed. The broker redelivers them."""

    destinations: tuple[Destination, ...]
    """The destinations of the affected consumers."""
    prefetched: int
    """Number of buffered messages that the application had not received. They may go to another consumer."""
    unacknowledged: int
    """Number of messages received but not acknowledged. They are marked as redelivered, and acknowledging the old
    copies has no effect.
    """


@dataclass(frozen=True)
class TransactionLost(ConnectionEvent):
    """The connection failed during a transaction. The broker rolls it back, and ``commit`` raises
    ``TransactionRolledBackError``.
    """

    sent: int
    """Number of messages sent in the transaction."""
    cause: JMSError
    """The error that ended the connection."""


@dataclass(frozen=True)
class TemporaryDestinationRenamed(ConnectionEvent):
    """A temporary destination was recreated under a new name. Replies sent to the old name do not arrive.

    The application's destination object stays valid: consumers, producers and ``jms_reply_to`` use the new name.
    """

    old: Destination
    """The destination under its previous name."""
    new: Destination
    """The destination under its new name."""


@dataclass(frozen=True)
class LinkReattached(ConnectionEvent):
    """The client reattached a consumer or producer that the broker had detached for being idle."""

    destination: Destination | None
    """The link's destination, or None for an anonymous producer."""
