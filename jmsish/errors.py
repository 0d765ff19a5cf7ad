"""Exceptions, named after their JMS counterparts.

Messaging failures derive from :class:`JMSError`. Invalid arguments raise ``ValueError`` or ``TypeError``.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

__all__ = [
    "ConcurrencyError",
    "ConnectionLostError",
    "DeadLetter",
    "FreezeExpiredError",
    "FreezeReentryError",
    "FreezeTimeoutError",
    "IllegalStateError",
    "InvalidClientIDError",
    "InvalidDestinationError",
    "InvalidSelectorError",
    "JMSError",
    "JMSSecurityError",
    "MessageEOFError",
    "MessageFormatError",
    "MessageNotReadableError",
    "MessageNotWriteableError",
    "NumberFormatError",
    "OperationTimeoutError",
    "RemoteError",
    "ResourceAllocationError",
    "SendRejectedError",
    "TransactionInDoubtError",
    "TransactionInProgressError",
    "TransactionRolledBackError",
    "UnroutableError",
    "UnsupportedFeatureError",
    "error_for",
]


class JMSError(Exception):
    """Base class of all messaging errors.

    ``str(error)`` is the full explanation. The attributes hold what the broker reported; they are None if it
    reported nothing.

    Attributes:
        scope: What failed: ``"connection"``, ``"session"``, ``"link"``, ``"delivery"`` or ``"transaction"``.
        condition: The AMQP error condition, such as ``"amqp:not-found"``.
        description: The broker's own description.
        info: The broker's map of additional details.
    """

    def __init__(
        self,
        message: str,
        *,
        scope: str | None = None,
        condition: str | None = None,
        description: str | None = None,
        info: Mapping[Any, Any] | None = None,
    ) -> None:
        super().__init__(message)
        self.scope = scope
        self.condition = condition
        self.description = description
        self.info = info

    def __reduce__(self) -> str | tuple[Any, ...]:
        cls = type(self)
        if cls.__module__.startswith("jmsish."):
            # Internal subclasses may move, so pickle them as their public base class.
            cls = next(base for base in cls.__mro__ if base.__module__ == __name__)
        return cls, self.args, self.__dict__


class IllegalStateError(JMSError):
    """The call is not allowed in the object's current state, for example because it is closed or not transacted."""


class InvalidClientIDError(JMSError):
    """The client id is empty, refused by the broker, or in use by another connection."""


class InvalidDestinationError(JMSError):
    """The destination does not exist, was deleted, or does not support the operation."""


class InvalidSelectorError(JMSError):
    """A message selector is invalid.

    Attributes:
        position: The zero-based offset of the problem, or None if the broker rejected the selector.
    """

    def __init__(
        self,
        message: str,
        *,
        scope: str | None = None,
        condition: str | None = None,
        description: str | None = None,
        info: Mapping[Any, Any] | None = None,
        position: int | None = None,
    ) -> None:
        super().__init__(message, scope=scope, condition=condition, description=description, info=info)
        self.position = position


class JMSSecurityError(JMSError):
    """Authentication failed, or the user lacks permission for the operation."""


class MessageFormatError(JMSError):
    """A message is malformed, or a value cannot be read or written as the requested type."""


class MessageNotReadableError(JMSError):
    """A bytes or stream body was read while still in write mode; call ``reset()`` first."""


class MessageNotWriteableError(JMSError):
    """A received message is read-only. To send it on with changes, pass ``properties=`` or ``content_type=``."""


class MessageEOFError(JMSError):
    """A read went past the end of a bytes or stream body."""


class _OutcomeError(JMSError):
    """Base class of errors that can leave the outcome of a send unknown."""

    def __init__(
        self,
        message: str,
        *,
        scope: str | None = None,
        condition: str | None = None,
        description: str | None = None,
        info: Mapping[Any, Any] | None = None,
        outcome_unknown: bool = False,
    ) -> None:
        super().__init__(message, scope=scope, condition=condition, description=description, info=info)
        self.outcome_unknown = outcome_unknown


class OperationTimeoutError(_OutcomeError):
    """An operation did not finish within its timeout.

    Attributes:
        outcome_unknown: True if a message was wholly or partly sent, so the broker may have it.
    """


class SendRejectedError(_OutcomeError):
    """The broker rejected or released a message. The producer remains usable.

    Attributes:
        outcome_unknown: True if the message may have been delivered nevertheless.
    """


class UnroutableError(SendRejectedError):
    """RabbitMQ did not store a message, because no queue was bound for it on its exchange.

    Suppress this error if the message needs no receiver, or set an alternate exchange to keep such messages. A send to
    a queue that is full or missing raises another error. If the exchange is deleted under a producer, its next send
    can raise this one, and later sends raise ``InvalidDestinationError``.
    """


class ConcurrencyError(JMSError):
    """Two threads or tasks used one session at the same time. The second caller gets this error, which names both."""


class ResourceAllocationError(JMSError):
    """The broker lacks the resources for the request, or a limit was reached."""


class TransactionInProgressError(JMSError):
    """The session belongs to a transaction that is controlled externally."""


class TransactionRolledBackError(JMSError):
    """A commit failed and the transaction was rolled back."""


class TransactionInDoubtError(JMSError):
    """The response to a commit was lost. The transaction was either fully committed or fully rolled back.

    Checking one message is enough to tell which. If the transaction was committed, the last message sent has reached
    its destination. If it was rolled back, the last message received is redelivered.

    Attributes:
        transaction_id: The broker's ID for the transaction.
        sent: Number of messages sent in the transaction.
        received: Number of messages received in the transaction.
        last_sent_id: The ID of the last message sent, or None. If the transaction has both ordinary and streamed
            messages, it may be that of the last ordinary one. A string ID is given as it was sent, without
            ``ID:AMQP_NO_PREFIX:``; any other is given as in ``jms_message_id``.
        last_received_id: The ID of the last message received, in the same form, or None.
    """

    def __init__(
        self,
        message: str,
        *,
        scope: str | None = None,
        condition: str | None = None,
        description: str | None = None,
        info: Mapping[Any, Any] | None = None,
        transaction_id: bytes | None = None,
        sent: int = 0,
        received: int = 0,
        last_sent_id: str | None = None,
        last_received_id: str | None = None,
    ) -> None:
        super().__init__(message, scope=scope, condition=condition, description=description, info=info)
        self.transaction_id = transaction_id
        self.sent = sent
        self.received = received
        self.last_sent_id = last_sent_id
        self.last_received_id = last_received_id


class ConnectionLostError(_OutcomeError):
    """The connection failed or could not be established.

    Attributes:
        outcome_unknown: True if a send was in flight, so the broker may have the message.
    """


class UnsupportedFeatureError(JMSError):
    """The broker or this library does not support the requested feature."""


class RemoteError(JMSError):
    """The handler of a request failed. A listener with ``reply_errors=True`` sends this to the requester.

    Attributes:
        type: The name of the exception's class, such as ``"ValueError"``.
        text: The exception's text.
    """

    def __init__(self, text: str, type: str = "", **details: Any) -> None:
        super().__init__(text, **details)
        self.type = type
        self.text = text

    def __str__(self) -> str:
        return f"{self.type}: {self.text}" if self.type else self.text


class FreezeTimeoutError(OperationTimeoutError):
    """An exchange could not be frozen within the time allowed; nothing was changed."""


class FreezeExpiredError(IllegalStateError):
    """A freeze was held too long and was lifted; its changes did not take effect."""


class FreezeReentryError(IllegalStateError):
    """The code that holds a freeze made a call that would wait for that freeze, and so deadlock."""


class DeadLetter(Exception):
    """Raise this in a handler to discard its sends and dead-letter the message at once. The text is the reason."""


class NumberFormatError(ValueError):
    """A non-numeric string or a missing value was read as a number."""


_BY_CONDITION: Mapping[str, type[JMSError]] = {
    "amqp:unauthorized-access": JMSSecurityError,
    "amqp:resource-limit-exceeded": ResourceAllocationError,
    "amqp:not-found": InvalidDestinationError,
    "amqp:resource-deleted": InvalidDestinationError,
    "amqp:not-implemented": UnsupportedFeatureError,
    "amqp:transaction:rollback": TransactionRolledBackError,
    "amqp:transaction:timeout": TransactionRolledBackError,
    "amqp:link:message-size-exceeded": SendRejectedError,
}

# These conditions describe a link or delivery. If one closes a connection, it is reported as a lost connection.
_LINK_CONDITIONS = frozenset(
    {"amqp:not-found", "amqp:resource-deleted", "amqp:not-implemented", "amqp:link:message-size-exceeded"}
)


def error_for(
    condition: str | None,
    description: str | None = None,
    scope: str | None = None,
    info: Mapping[Any, Any] | None = None,
    default: type[JMSError] = JMSError,
) -> JMSError:
    """Create the exception for an AMQP error.

    Args:
        condition: The error condition, which selects the class.
        description: The peer's description.
        scope: What failed; see :class:`JMSError`.
        info: The peer's additional details.
        default: The class to use if the condition selects none. If this is left as ``JMSError`` and ``scope`` is
            ``"connection"``, ``ConnectionLostError`` is used.

    Returns:
        The exception, which is not raised.
    """
    if scope == "connection" and default is JMSError:
        default = ConnectionLostError
    cls = default
    if condition is not None and not (scope == "connection" and condition in _LINK_CONDITIONS):
        cls = _BY_CONDITION.get(condition, default)
    if condition == "amqp:invalid-field" and info and info.get("invalid-field") == "container-id":
        cls = InvalidClientIDError
    text = description or "no description given"
    message = f"{text} ({condition})" if condition else text
    return cls(message, scope=scope, condition=condition, description=description, info=info)
