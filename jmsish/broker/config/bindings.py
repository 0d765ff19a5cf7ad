"""The Binding value type, and validation of binding keys and arguments for each exchange type."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from jmsish.broker.common.header_match import Criteria
from jmsish.broker.common.selectors import parse_selector
from jmsish.broker.common.topic_trie import normalised
from jmsish.broker.config.settings import MAX_LONG
from jmsish.broker.config.suggestions import suggest_name
from jmsish.codec.encoder import encode
from jmsish.codec.message.selectors import Predicate, predicate
from jmsish.errors import InvalidSelectorError
from jmsish.selector import Selector
from jmsish.types import ULong

DIRECT: Final = "direct"
TOPIC: Final = "topic"
FANOUT: Final = "fanout"
HEADERS: Final = "headers"
TYPES: Final = (DIRECT, TOPIC, FANOUT, HEADERS)

QUEUE: Final = "queue"
EXCHANGE: Final = "exchange"

SELECTOR: Final = "x-filter-jms-selector"
"""The binding argument that holds a message selector."""
EXCLUSIVE: Final = "qpid.exclusive-binding"
"""The argument that makes a binding of a direct exchange replace all others with the same key."""


@dataclass(frozen=True, slots=True)
class Binding:
    """A rule that routes messages from an exchange to a queue or another exchange.

    Attributes:
        exchange: The name of the source exchange.
        queue: The name of the target queue or exchange.
        key: The binding key. The broker normalises topic patterns, so equivalent ones compare equal.
        arguments: Header criteria, a selector or other options; see :meth:`jmsish.embedded.ExchangeView.bind`.
        kind: The type of the target: ``"queue"`` or ``"exchange"``.
    """

    exchange: str
    queue: str
    key: str = ""
    arguments: Mapping[str, Any] | None = field(default=None, hash=False)
    kind: str = QUEUE


@dataclass(frozen=True, slots=True)
class BindingOptions:
    """Parsed binding arguments. Equivalent arguments compare equal."""

    criteria: Criteria | None = None
    """The header values that a message must have. Set only for headers exchanges."""
    selector: str | None = None
    exclusive: bool = False
    selects: Predicate | None = field(default=None, compare=False)
    """``selector``, compiled into a test of an encoded message."""


NO_OPTIONS: Final = BindingOptions()


def parse_binding(type: str, key: str, arguments: Mapping[str, Any] | None) -> tuple[str, BindingOptions]:
    """Return the normalised key and parsed arguments of a binding for an exchange type.

    Invalid input raises ValueError, TypeError or InvalidSelectorError.
    """
    if not isinstance(key, str):
        raise TypeError(f"the key of a binding must be a str, not {_type_name(key)}")
    if not key.isascii():
        _check_encodable(key, "the key of a binding")
    if type == TOPIC:
        key = normalised(key)
    if arguments is None and type != HEADERS:
        return key, NO_OPTIONS
    return key, _parse_arguments(type, {} if arguments is None else arguments)


def _parse_arguments(type: str, arguments: Mapping[str, Any]) -> BindingOptions:
    if not isinstance(arguments, Mapping):
        raise TypeError(f"the arguments of a binding must be a mapping, not {_type_name(arguments)}")
    for name in arguments:
        if not isinstance(name, str):
            raise TypeError(f"the name of an argument must be a str, not {name!r}")
    selector = _parse_selector(arguments.get(SELECTOR))
    if type == HEADERS:
        headers = {name: value for name, value in arguments.items() if name != SELECTOR}
        criteria, exclusive = Criteria.parse(headers), False
    else:
        criteria, exclusive = None, type == DIRECT and _parse_exclusive(arguments.get(EXCLUSIVE, False))
        known = (SELECTOR, EXCLUSIVE) if type == DIRECT else (SELECTOR,)
        for name in arguments:
            if name not in known:
                raise ValueError(f"unknown argument {name!r} for a {type} exchange: {suggest_name(name, known)}")
    for name, value in with_ulongs(arguments).items():
        _check_encodable(name, "the name of an argument")
        _check_encodable(value, f"the argument {name!r}")
    if selector is None:
        return BindingOptions(criteria, None, exclusive)
    return BindingOptions(criteria, selector.text, exclusive, predicate(selector))


def with_ulongs(arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Copy a mapping, converting integers that fit only an AMQP ulong to ULong."""
    return {
        name: ULong(value) if type(value) is int and MAX_LONG < value <= 2 * MAX_LONG + 1 else value
        for name, value in arguments.items()
    }


def _check_encodable(value: object, label: str) -> None:
    """Reject a value that AMQP cannot encode, since it would break every management query for bindings."""
    try:
        encode(value)
    except UnicodeEncodeError:
        raise ValueError(f"{label} contains an unpaired surrogate: {value!r}") from None
    except (ValueError, TypeError) as error:
        raise ValueError(f"{label} is {value!r}, which cannot be encoded in AMQP: {error}") from None


def _parse_selector(text: object) -> Selector | None:
    if text is not None and not isinstance(text, str):
        raise TypeError(f"{SELECTOR} must be a str, not {_type_name(text)}")
    try:
        return parse_selector(text)
    except InvalidSelectorError as error:
        raise InvalidSelectorError(f"{SELECTOR}: {error}", position=error.position) from None


def _parse_exclusive(value: object) -> bool:
    # Clients with an AMQP 0-10 background send 1 for true.
    if not isinstance(value, int) or value not in (0, 1):
        raise ValueError(f"{EXCLUSIVE} must be true or false, not {value!r}")
    return bool(value)


def _type_name(value: object) -> str:
    return type(value).__name__
