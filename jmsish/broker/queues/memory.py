"""Measure the memory that a queue needs for deadlines and groups, on top of that for its messages."""

from __future__ import annotations

from collections.abc import Iterable

from jmsish.broker.common.memory_budget import DEADLINE_BYTES, POSITION_BYTES
from jmsish.broker.queues.queue import Queue


def tracking_size(queues: Iterable[Queue]) -> int:
    """Return the bytes of the queues' deadlines and groups, after releasing those of messages that are gone."""
    size = 0
    for queue in queues:
        if queue.schedule is not None:
            queue.schedule.compact()
            size += min(len(queue.schedule), 2 * queue.depth) * DEADLINE_BYTES
        if queue.groups is not None:
            queue.groups.compact()
            size += queue.groups.memory_size + min(queue.restrictions, queue.depth) * POSITION_BYTES
    return size
