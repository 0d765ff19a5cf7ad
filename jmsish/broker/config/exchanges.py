"""The ``[exchanges]`` and ``[[bindings]]`` sections, and the rules for exchange names and types."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from jmsish.broker.common.names import MANAGEMENT, check_text
from jmsish.broker.config.bindings import DIRECT, EXCHANGE, FANOUT, HEADERS, QUEUE, TOPIC, TYPES, Binding, parse_binding
from jmsish.broker.config.reader import ConfigTable
from jmsish.broker.config.settings import EXCHANGE_SETTING_NAMES, ExchangeSettings
from jmsish.broker.config.suggestions import suggest_name

AMQ_TOPIC: Final = "amq.topic"
PREDECLARED: Final[Mapping[str, str]] = {
    "amq.direct": DIRECT, AMQ_TOPIC: TOPIC, "amq.fanout": FANOUT, "amq.match": HEADERS
}  # fmt: skip
"""The exchanges that every broker has, with their types."""
RESERVED: Final = ("amq.", "qpid.", "jmsish.")
"""Name prefixes that users cannot give to an exchange."""

EXCHANGE_KEYS: Final = ("type", *EXCHANGE_SETTING_NAMES)
BINDING_KEYS: Final = ("exchange", "queue", "key", "arguments", "kind")


@dataclass(frozen=True, slots=True)
class ExchangeConfig:
    """The type and explicit settings of an exchange declared at startup."""

    type: str
    settings: Mapping[str, Any] = field(default_factory=dict)


def read_exchanges(config: ConfigTable) -> dict[str, ExchangeConfig]:
    """Parse the ``[exchanges]`` section."""
    tables = config.subtables("exchanges")
    return {name: _read_exchange(name, table, {*tables, *PREDECLARED}) for name, table in tables.items()}


def _read_exchange(name: str, table: ConfigTable, known: Iterable[str]) -> ExchangeConfig:
    table.check_keys(EXCHANGE_KEYS)
    where, errors, type = table.location, table.errors, table.get("type")
    if name not in PREDECLARED:
        with errors.collect(where):
            check_name(name)
    elif type is not None and type != PREDECLARED[name]:
        errors.add(f"{where}: its type is {PREDECLARED[name]!r}, not {type!r}")
    with errors.collect():
        check_type(type, where)
    settings = {}
    for key in EXCHANGE_SETTING_NAMES:
        if key in table:
            with errors.collect():
                ExchangeSettings.from_mapping({key: table.get(key)}, where)  # one at a time, to report every error
                settings[key] = table.get(key)
    if name in PREDECLARED and (settings.get("auto_delete") or not settings.get("durable", True)):
        errors.add(f"{where} is predeclared: it must be durable and cannot be auto-deleted")
    if settings.get("alternate") is not None:
        with errors.collect():
            _check_known(settings["alternate"], known, "exchange", f"{where} alternate")
        if settings["alternate"] == name:
            errors.add(f"{where} alternate: an exchange cannot be its own alternate")
    return ExchangeConfig(type if isinstance(type, str) else "", settings)


def read_bindings(
    config: ConfigTable, exchanges: Mapping[str, ExchangeConfig], queues: Iterable[str]
) -> tuple[Binding, ...]:
    """Parse ``[[bindings]]``. Both ends of a binding must be configured or predeclared."""
    types = {**PREDECLARED, **{name: exchange.type for name, exchange in exchanges.items()}}
    names = {QUEUE: set(queues), EXCHANGE: set(types)}
    bindings: list[Binding] = []
    for table in config.table_array("bindings"):
        with table.errors.collect():
            binding = _read_binding(table, names, types)
            if binding is not None and binding not in bindings:
                _check_unique(binding, bindings, table.location)
                bindings.append(binding)
    return tuple(bindings)


def _check_unique(binding: Binding, bindings: Iterable[Binding], where: str) -> None:
    identity = (binding.exchange, binding.kind, binding.queue, binding.key)
    if any((other.exchange, other.kind, other.queue, other.key) == identity for other in bindings):
        raise ValueError(f"{where}: {binding.queue!r} already has a binding with this key and different arguments")


def _read_binding(table: ConfigTable, names: Mapping[str, set[str]], types: Mapping[str, str]) -> Binding | None:
    where, errors = table.location, table.errors
    error_count = len(errors.messages)
    table.check_keys(BINDING_KEYS)
    for key in ("exchange", "queue"):
        if key not in table:
            errors.add(f"{where} needs the key {key!r}")
    kind = table.get("kind", QUEUE)
    if not isinstance(kind, str) or kind not in names:
        errors.add(f"{where}: kind must be {QUEUE!r} or {EXCHANGE!r}, not {kind!r}")
    for key, node_type in (("exchange", EXCHANGE), ("queue", kind)):
        if key in table and isinstance(node_type, str) and node_type in names:
            with errors.collect():
                _check_known(table.get(key), names[node_type], node_type, where)
    if len(errors.messages) > error_count:
        return None
    exchange, arguments = table.get("exchange"), table.get("arguments")
    if not types[exchange]:
        return None  # the invalid type has already been reported
    binding = None
    with errors.collect(where):
        key, _ = parse_binding(types[exchange], table.get("key", ""), arguments)
        binding = Binding(exchange, table.get("queue"), key, None if arguments is None else dict(arguments), kind)
    return binding


def _check_known(name: object, known: Iterable[str], node_type: str, where: str) -> None:
    if not isinstance(name, str):
        raise TypeError(f"{where}: the name of the {node_type} must be a string, not {name!r}")
    names = tuple(sorted(known))
    if name not in names:
        raise ValueError(f"{where}: there is no {node_type} {name!r} in the configuration; {suggest_name(name, names)}")


def check_type(type: object, where: str) -> None:
    """Raise ValueError for an unknown exchange type."""
    if type not in TYPES:
        known = ", ".join(map(repr, TYPES))
        suggestion = suggest_name(type, TYPES) if isinstance(type, str) else ""
        hint = f" ({suggestion})" if suggestion.startswith("did") else ""  # the message already lists the known types
        raise ValueError(f"{where}: the type must be one of {known}, not {type!r}{hint}")


def check_name(name: object) -> None:
    """Raise ValueError for an invalid or reserved exchange name."""
    check_text(name, "an exchange")
    assert isinstance(name, str)
    if name.startswith(RESERVED):
        raise ValueError(f"the name {name!r} is reserved: it must not begin with 'amq.', 'qpid.' or 'jmsish.'")
    if name == MANAGEMENT:
        raise ValueError(f"invalid exchange name {name!r}: it is reserved for the management node")
    if "/" in name:
        raise ValueError(f"invalid exchange name {name!r}: '/' separates the exchange from the key in an address")
