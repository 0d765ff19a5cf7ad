"""Parse the filters of a source and decide which of them apply (AMQP 3.5.3, 3.5.8).

A filter is identified by its descriptor (numeric, registered symbol or legacy symbol), never by its key in the map.
Unknown filters are ignored and omitted from the broker's attach, which lists "the filter actually in place".

A *binding filter* is one of Apache's ``legacy-amqp-{direct,topic,headers}-binding`` filters, or a plain string without
a descriptor. If the source is an exchange, the filter becomes a binding of the subscription's queue, provided that the
exchange type supports it (see ``_SUPPORTED_KINDS``). If the source is a queue, a key or pattern selects by subject.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from jmsish.broker.common.errors import Rejection
from jmsish.broker.common.header_match import X_MATCH, Criteria
from jmsish.broker.common.selectors import parse_selector, selector_size
from jmsish.broker.common.topic_trie import ANY, matcher, normalised
from jmsish.broker.config.bindings import DIRECT, FANOUT, HEADERS, TOPIC
from jmsish.broker.config.bindings import SELECTOR as SELECTOR_ARGUMENT
from jmsish.broker.queues.message_parser import subject_of
from jmsish.codec.conditions import INVALID_FIELD
from jmsish.codec.decoder import DecodeError
from jmsish.codec.message.selectors import Predicate, predicate
from jmsish.errors import InvalidSelectorError
from jmsish.selector import Selector
from jmsish.types import Char, Described, Symbol, ULong

SELECTOR: Final = frozenset(
    {0x0000468C00000004, "apache.org:selector-filter:string", "apache.org:jms-selector-filter:string"}
)
NO_LOCAL: Final = frozenset(
    {0x0000468C00000003, "apache.org:no-local-filter:list", "apache.org:jms-no-local-filter:list"}
)
_NAMES: Final = {
    DIRECT: Symbol("apache.org:legacy-amqp-direct-binding:string"),
    TOPIC: Symbol("apache.org:legacy-amqp-topic-binding:string"),
    HEADERS: Symbol("apache.org:legacy-amqp-headers-binding:map"),
}
_CODES: Final = {
    DIRECT: ULong(0x0000468C00000000),
    TOPIC: ULong(0x0000468C00000001),
    HEADERS: ULong(0x0000468C00000002),
}
_BINDING_KINDS: Final[Mapping[Any, str]] = {
    **{code: kind for kind, code in _CODES.items()}, **{name: kind for kind, name in _NAMES.items()}
}  # fmt: skip
"""The exchange type that each binding filter descriptor was designed for."""
PLAIN: Final = "plain"
"""The kind of a filter that is a string without a descriptor."""
_SUPPORTED_KINDS: Final = {DIRECT: (DIRECT, TOPIC, PLAIN), TOPIC: (TOPIC, PLAIN), HEADERS: (HEADERS,), FANOUT: ()}
"""The kinds of binding filter that each exchange type accepts.

A direct exchange treats a topic pattern as a literal key.
"""
_QUEUE_KINDS: Final = (DIRECT, TOPIC, PLAIN)
DEFAULT_KEYS: Final = {DIRECT: "", TOPIC: ANY, HEADERS: "", FANOUT: ""}
"""The binding key, by exchange type, of a subscription that specifies none."""
_MATCH_ALL: Final = {X_MATCH: "all"}
_DEFAULT_SUBJECT: Final = Symbol("default-subject-filter")
_DEFAULT_HEADERS: Final = Symbol("default-headers-filter")
_FILTER: Final = {Symbol("field"): Symbol("filter")}
_SOURCE: Final = {Symbol("field"): Symbol("source")}


@dataclass(frozen=True, slots=True)
class SubscriptionBinding:
    """One binding of a subscription: a normalised key and, for a headers exchange, the criteria."""

    key: str
    criteria: Criteria | None = None
    arguments: Mapping[str, Any] | None = field(default=None, compare=False)

    def __str__(self) -> str:
        return repr(self.key if self.arguments is None else dict(self.arguments))


@dataclass(frozen=True, slots=True)
class BindingFilter:
    """A filter that becomes a binding at an exchange, or selects by subject at a queue."""

    name: Any
    """The filter's key in the source's filter map."""
    filter: Any
    """The value as received."""
    kind: str
    value: Any
    """A key or pattern, or the binding arguments of a headers filter."""


@dataclass(frozen=True, slots=True)
class Filters:
    """The filters in effect for one source."""

    selector: str | None = None
    """The selector text, or None to select everything."""
    selects: Callable[[bytes, int], bool] | None = None
    size: int = 0
    """The length of the selector (see `selector_size`) and of any subject filter, as a measure of evaluation cost."""
    no_local: bool = False
    granted: Mapping[Any, Any] = field(default_factory=dict)
    """The accepted filters, with the keys and descriptors that the peer used."""
    binding_filters: tuple[BindingFilter, ...] = ()
    """Filters whose meaning depends on the source's node. :meth:`for_queue` or :meth:`for_exchange` applies them."""

    @classmethod
    def parse(cls, requested: Mapping[Any, Any] | None) -> Filters:
        """Parse a filter set, rejecting invalid selectors and bindings. Of two filters of one kind, the first wins."""
        granted: dict[Any, Any] = {}
        binding_filters: list[BindingFilter] = []
        text: str | None = None
        no_local = has_selector = False
        for key, value in (requested or {}).items():
            binding_filter = _parse_binding_filter(key, value)
            if binding_filter is not None:
                binding_filters.append(binding_filter)
                continue
            descriptor = value.descriptor if isinstance(value, Described) else None
            if not isinstance(descriptor, (int, str)):
                continue
            if descriptor in SELECTOR and not has_selector:
                has_selector = True
                text = _selector_text(value.value)
            elif descriptor in NO_LOCAL and not no_local:
                # The value is irrelevant. It is registered as a list, but Qpid JMS sends a string.
                no_local = True
            else:
                continue
            granted[key] = value
        selector = _parse_selector(text)
        if selector is None:
            return cls(None, None, 0, no_local, granted, tuple(binding_filters))
        size = selector_size(selector.text)
        return cls(selector.text, predicate(selector), size, no_local, granted, tuple(binding_filters))

    def without_no_local(self) -> Filters:
        """Drop the no-local filter, which does not apply to queues or shared subscriptions."""
        if not self.no_local:
            return self
        granted = {
            key: value for key, value in self.granted.items()
            if not (isinstance(value, Described) and value.descriptor in NO_LOCAL)
        }  # fmt: skip
        return replace(self, no_local=False, granted=granted)

    def for_queue(self) -> Filters:
        """Return the filters in effect at a queue, where a key or pattern selects by subject."""
        binding_filter = self._first(_QUEUE_KINDS)
        if binding_filter is None:
            return self
        granted = {**self.granted, binding_filter.name: binding_filter.filter}
        size = self.size + len(str(binding_filter.value))
        return replace(self, selects=_both(_by_subject(binding_filter), self.selects), size=size, granted=granted)

    def for_exchange(self, type: str, key: str | None) -> tuple[Filters, tuple[SubscriptionBinding, ...]]:
        """Return the filters in effect at an exchange and the resulting bindings.

        ``key`` is the second part of an ``exchange/key`` address, or None. It gives one binding, and the first
        supported binding filter gives another. With neither, the exchange type's default key is bound and, except at a
        fanout exchange, reported to the peer as a filter. A headers exchange always gets exactly one binding.
        """
        binding_filter = self._first(_SUPPORTED_KINDS[type])
        granted = dict(self.granted)
        if binding_filter is not None:
            granted[binding_filter.name] = (
                _as_direct_filter(binding_filter) if type == DIRECT else binding_filter.filter
            )
        if type == HEADERS:
            arguments = _MATCH_ALL if binding_filter is None else binding_filter.value
            if binding_filter is None:
                granted[_DEFAULT_HEADERS] = Described(_NAMES[HEADERS], dict(arguments))
            return replace(self, granted=granted), (
                SubscriptionBinding(key or "", Criteria.parse(arguments), arguments),
            )
        keys = [] if key is None else [_key_of_address(type, key)]
        if binding_filter is not None:
            keys.append(normalised(binding_filter.value) if type == TOPIC else binding_filter.value)
        if not keys:
            keys.append(DEFAULT_KEYS[type])
            if type != FANOUT:
                granted[_DEFAULT_SUBJECT] = Described(_NAMES[type], DEFAULT_KEYS[type])
        return replace(self, granted=granted), tuple(SubscriptionBinding(item) for item in dict.fromkeys(keys))

    def _first(self, kinds: tuple[str, ...]) -> BindingFilter | None:
        return next((binding_filter for binding_filter in self.binding_filters if binding_filter.kind in kinds), None)


def _parse_binding_filter(name: Any, value: Any) -> BindingFilter | None:
    """Parse a binding filter, rejecting an invalid value. Return None for any other filter."""
    if not isinstance(value, Described):
        is_text = isinstance(value, str) and not isinstance(value, (Symbol, Char))
        return BindingFilter(name, value, PLAIN, _pattern(name, value)) if is_text else None
    kind = _BINDING_KINDS.get(value.descriptor) if isinstance(value.descriptor, (int, str)) else None
    if kind is None:
        return None
    if kind == HEADERS:
        return BindingFilter(name, value, kind, _arguments(name, value.value))
    if not isinstance(value.value, str):
        raise Rejection(INVALID_FIELD, f"the filter {name!s}: the key must be a string, not {value.value!r}", _FILTER)
    return BindingFilter(name, value, kind, str(value.value) if kind == DIRECT else _pattern(name, value.value))


def _pattern(name: Any, text: str) -> str:
    try:
        normalised(text)
    except ValueError as error:
        raise Rejection(INVALID_FIELD, f"the filter {name!s}: {error}", _FILTER) from None
    return str(text)


def _arguments(name: Any, value: Any) -> Mapping[str, Any]:
    """Return the binding arguments of a headers filter, rejecting invalid or nested values."""
    if not isinstance(value, Mapping):
        raise Rejection(INVALID_FIELD, f"the filter {name!s}: expected a map, not {value!r}", _FILTER)
    for item in value:
        if not isinstance(item, str):
            raise Rejection(INVALID_FIELD, f"the filter {name!s}: keys must be strings, not {item!r}", _FILTER)
    # Drop the selector argument, because a link sets its selector with a separate filter. Header matching also
    # skips the other arguments that begin with "x-".
    arguments = {str(key): expected for key, expected in value.items() if key != SELECTOR_ARGUMENT}
    try:
        Criteria.parse(arguments)
    except ValueError as error:
        raise Rejection(INVALID_FIELD, f"the filter {name!s}: {error}", _FILTER) from None
    return arguments


def _as_direct_filter(binding_filter: BindingFilter) -> Any:
    """Convert a topic filter to a direct filter for the same key. Its descriptor stays numeric or symbolic, as sent."""
    if binding_filter.kind != TOPIC:
        return binding_filter.filter
    by_code = not isinstance(binding_filter.filter.descriptor, str)
    return Described(_CODES[DIRECT] if by_code else _NAMES[DIRECT], binding_filter.value)


def _key_of_address(type: str, key: str) -> str:
    try:
        return normalised(key) if type == TOPIC else key
    except ValueError as error:
        raise Rejection(INVALID_FIELD, f"the topic {key[:80]!r}: {error}", _SOURCE) from None


def _by_subject(binding_filter: BindingFilter) -> Predicate:
    """Return a predicate on the message subject. A missing subject counts as empty."""
    matches: Callable[[str], bool] = (
        {binding_filter.value}.__contains__ if binding_filter.kind == DIRECT else matcher(binding_filter.value)
    )

    def selects(payload: bytes, count: int) -> bool:
        try:
            return matches(subject_of(payload))
        except DecodeError:
            return False  # a malformed message matches no filter

    return selects


def _both(first: Predicate, second: Predicate | None) -> Predicate:
    if second is None:
        return first
    return lambda payload, count: first(payload, count) and second(payload, count)


def _selector_text(value: object) -> str:
    if not isinstance(value, str):
        raise Rejection(INVALID_FIELD, f"a selector must be a string, not {value!r}", _FILTER)
    return value


def _parse_selector(text: str | None) -> Selector | None:
    try:
        return parse_selector(text)
    except InvalidSelectorError as error:
        raise Rejection(INVALID_FIELD, str(error), _FILTER) from None
