"""A model of a broker's exchanges, bindings and queues, read from its management node."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any

from jmsish.cli.management import ManagementClient

PREDECLARED = ("amq.direct", "amq.topic", "amq.fanout", "amq.match")


@dataclass(frozen=True)
class Binding:
    """A binding from an exchange to a queue or another exchange."""

    target: str
    is_exchange: bool
    key: str
    label: str
    """The key and arguments, formatted for display."""
    matched: int
    """The number of messages that the binding has matched."""


@dataclass(frozen=True)
class Exchange:
    """An exchange and its bindings. ``alternate`` receives its unroutable messages; ``counters`` is display text."""

    name: str
    type: str
    alternate: str | None
    frozen: bool
    counters: str
    bindings: tuple[Binding, ...]


@dataclass(frozen=True)
class Queue:
    """A queue. ``label`` is its name or, for a subscription's or temporary queue, a readable description."""

    name: str
    label: str
    depth: int
    counters: str


@dataclass(frozen=True)
class Topology:
    """A snapshot of a broker's exchanges and queues."""

    broker: str
    exchanges: tuple[Exchange, ...]
    queues: tuple[Queue, ...]


def read(management: ManagementClient, *, include_unused: bool) -> Topology:
    """Query the broker. The queries are not atomic, so bindings to entities deleted in between are omitted."""
    name = management.request("READ", "broker", name="self")["name"]
    queues = management.query("queue")
    subscriptions = {row["identity"]: row for row in management.query("subscription")}
    exchanges = management.query("exchange")
    bindings = management.query("binding")
    known = {(False, row["name"]) for row in queues} | {(True, row["name"]) for row in exchanges}
    outgoing: dict[str, list[Binding]] = {row["name"]: [] for row in exchanges}
    types = {row["name"]: row["exchange_type"] for row in exchanges}
    for row in bindings:
        is_exchange = row["kind"] == "exchange"
        if row["exchange"] in outgoing and (is_exchange, row["queue"]) in known:
            label = _binding_label(types[row["exchange"]], row["key"], row["arguments"])
            outgoing[row["exchange"]].append(Binding(row["queue"], is_exchange, row["key"], label, row["matched"]))
    used = {binding.target for group in outgoing.values() for binding in group if binding.is_exchange}
    used |= {row["alternate"] for row in exchanges}
    used |= {row["name"] for row in exchanges if row["bindings"] or row["received"]}
    hidden = set() if include_unused else set(PREDECLARED) - used
    return Topology(
        name,
        tuple(_exchange(row, outgoing[row["name"]]) for row in exchanges if row["name"] not in hidden),
        tuple(_queue(row, subscriptions.get(row["name"])) for row in queues),
    )


def _binding_label(exchange_type: str, key: str, arguments: dict[str, Any] | None) -> str:
    """Format a binding's key and arguments. Only direct and topic exchanges route by key."""
    parts = [
        f"{name}={json.dumps(value, ensure_ascii=False, default=str)}" for name, value in (arguments or {}).items()
    ]
    if exchange_type in ("direct", "topic"):
        parts.insert(0, key or "(empty key)")
    return " ".join(parts) or key or "everything"


def _exchange(row: dict[str, Any], outgoing: list[Binding]) -> Exchange:
    counters = [f"{row['received']:,} received", f"{row['routed']:,} routed"]
    counters += [f"{row[name]:,} {name}" for name in ("dropped", "rejected", "released", "waiting") if row[name]]
    outgoing.sort(key=lambda binding: (binding.key, binding.label, binding.target))
    exchange_type = row["exchange_type"]
    return Exchange(row["name"], exchange_type, row["alternate"], row["frozen"], ", ".join(counters), tuple(outgoing))


def _queue(row: dict[str, Any], subscription: dict[str, Any] | None) -> Queue:
    consumers = f"{row['consumer_count']:,} consumer{'' if row['consumer_count'] == 1 else 's'}"
    counters = f"depth {row['depth']:,}, {consumers}, {row['enqueued']:,} enqueued"
    label = str(row["name"])
    if subscription is not None:
        owner = subscription["client_id"]
        label = f"subscription {subscription['name']}" + (f" of {owner}" if owner else "")
    elif row["temporary"]:
        label = f"temporary {label.rpartition('.')[2][:8]}"
    return Queue(row["name"], label, row["depth"], counters)
