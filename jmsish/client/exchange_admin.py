"""What a product must provide for a template's operations on exchanges, and the checks of their parameters."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Mapping
from dataclasses import dataclass

from jmsish.client.operations import Procedure
from jmsish.client.queue_admin import QueueAdmin
from jmsish.client.queue_settings import Value, check_arguments
from jmsish.destination import Destination
from jmsish.errors import InvalidDestinationError
from jmsish.options.validators import SURROGATE

_TYPES = ("direct", "topic", "fanout", "headers")


@dataclass(frozen=True, slots=True)
class RequestedExchange:
    """The parameters of ``declare_exchange``."""

    name: str
    type: str
    durable: bool
    arguments: Mapping[str, Value]

    @classmethod
    def from_parameters(cls, name: object, type: str, durable: object, arguments: object) -> RequestedExchange:
        """Check and copy a caller's values."""
        if type not in _TYPES:
            raise ValueError(f"the type of an exchange must be one of {', '.join(map(repr, _TYPES))}, not {type!r}")
        if not isinstance(durable, bool):
            raise TypeError(f"durable must be True or False, not {durable!r}")
        return cls(check_exchange_name(name), str.__str__(type), durable, check_arguments(arguments))


@dataclass(frozen=True, slots=True)
class RequestedBinding:
    """The parameters of ``bind_queue`` and ``unbind_queue``, which together identify a binding."""

    queue: Destination
    exchange: str
    key: str
    arguments: Mapping[str, Value]

    @classmethod
    def from_parameters(cls, queue: Destination, exchange: object, key: object, arguments: object) -> RequestedBinding:
        """Check and copy a caller's values."""
        if not isinstance(key, str):
            raise TypeError(f"a binding key must be a str, not {key!r}")
        if SURROGATE.search(key):
            raise ValueError(f"invalid binding key {key!r}: it contains an unpaired surrogate")
        return cls(queue, check_exchange_name(exchange), str.__str__(key), check_arguments(arguments))


def check_exchange_name(name: object) -> str:
    """Return a caller's name for an exchange as plain text."""
    if not isinstance(name, str):
        raise TypeError(f"the name of an exchange must be a str, not {name!r}")
    if not name or SURROGATE.search(name):
        raise InvalidDestinationError(f"invalid exchange name {name!r}: it must be valid Unicode text, and not empty")
    return str.__str__(name)


class ExchangeAdmin(QueueAdmin):
    """The operations of a product that also lets a client manage exchanges. `JMSTemplate` documents their errors."""

    @abstractmethod
    def declare_exchange(self, exchange: RequestedExchange) -> Procedure[None]:
        """Create an exchange, or check that the existing one has the same type and settings."""

    @abstractmethod
    def delete_exchange(self, name: str) -> Procedure[None]:
        """Delete an exchange and its bindings, if it exists."""

    @abstractmethod
    def bind(self, binding: RequestedBinding) -> Procedure[None]:
        """Add a binding, unless it exists."""

    @abstractmethod
    def unbind(self, binding: RequestedBinding) -> Procedure[None]:
        """Remove a binding, if it exists."""
