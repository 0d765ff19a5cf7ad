"""Reads the broker's counters through its management node, and derives rates from two readings."""

from __future__ import annotations

from dataclasses import dataclass
from time import monotonic
from typing import Any

from jmsish.cli.management import ManagementClient

_ATTRIBUTES = ("name", "depth", "delayed", "consumer_count", "oldest_age", "enqueued", "dequeued")


@dataclass(frozen=True, slots=True)
class Reading:
    """The management attributes of the broker, and of each queue by name."""

    time: float
    """Seconds on the monotonic clock."""
    broker: dict[str, Any]
    queues: dict[str, dict[str, Any]]


@dataclass(frozen=True, slots=True)
class QueueActivity:
    """One row of the table. Rates are in messages per second, and None until there are two readings."""

    name: str
    depth: int
    delayed: int | None
    consumers: int
    oldest_age: float | None
    in_rate: float | None
    out_rate: float | None


def read(management: ManagementClient) -> Reading:
    queues = {row["name"]: row for row in management.query("queue", *_ATTRIBUTES)}
    return Reading(monotonic(), management.request("READ", "broker"), queues)


def busiest_queues(current: Reading, previous: Reading | None) -> list[QueueActivity]:
    """Return all queues, ordered by their traffic and then by depth."""

    def rate(name: str, counter: str) -> float | None:
        if previous is None or current.time <= previous.time:
            return None
        now, before = current.queues[name][counter], previous.queues.get(name, {}).get(counter, 0)
        increase: int = now - before if now >= before else now  # lower if the queue was deleted and created again
        return increase / (current.time - previous.time)

    rows = [
        QueueActivity(
            name, queue["depth"], queue["delayed"], queue["consumer_count"], queue["oldest_age"],
            rate(name, "enqueued"), rate(name, "dequeued"),
        )
        for name, queue in current.queues.items()
    ]  # fmt: skip
    return sorted(rows, key=lambda row: (-(row.in_rate or 0) - (row.out_rate or 0), -row.depth, row.name))


def sync_seconds(current: Reading, previous: Reading | None) -> float | None:
    """Return the mean duration of the store's syncs between two readings, or None if there were none."""
    if previous is None or current.broker.get("store_syncs") is None:
        return None
    syncs: int = current.broker["store_syncs"] - previous.broker["store_syncs"]
    seconds: float = current.broker["store_sync_seconds"] - previous.broker["store_sync_seconds"]
    return seconds / syncs if syncs > 0 else None
