"""Acknowledgement and delivery modes."""

from __future__ import annotations

from enum import IntEnum
from typing import Any, NoReturn

__all__ = ["AcknowledgeMode", "DeliveryMode"]


class _Mode(IntEnum):
    """An enumeration whose ValueError lists the valid members."""

    @classmethod
    def _missing_(cls, value: Any) -> NoReturn:
        members = ", ".join(f"{member.name} ({member.value})" for member in cls)
        raise ValueError(f"{value!r} is not a valid {cls.__name__}: expected one of {members}")


class AcknowledgeMode(_Mode):
    """How a session acknowledges messages. The values match the constants of JMS and Qpid JMS."""

    TRANSACTED = 0
    """``commit`` atomically acknowledges the received messages and publishes the sent ones; ``rollback`` undoes both.
    """
    AUTO = 1
    """The session acknowledges each message when ``receive`` or the listener returns."""
    CLIENT = 2
    """``Message.acknowledge`` acknowledges every message that the session has received."""
    DUPS_OK = 3
    """The session acknowledges in batches, so a crash can cause duplicates."""
    NONE = 100
    """The broker forgets each message as it sends it, so a crash can lose messages."""
    INDIVIDUAL = 101
    """``Message.acknowledge`` acknowledges only that message."""


class DeliveryMode(_Mode):
    """Whether a message must survive a restart of the broker."""

    NON_PERSISTENT = 1
    """The message may be lost if the broker stops. By default, ``send`` does not wait for the broker."""
    PERSISTENT = 2
    """The broker is asked to store the message. Outside a transaction, ``send`` waits until the broker accepts it."""
