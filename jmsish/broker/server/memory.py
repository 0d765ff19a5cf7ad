"""Estimate how many allocator blocks a broker or router needs, to decide when a full garbage collection pays off."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable

    from jmsish.broker.queues.queue import Queue
    from jmsish.broker.server.base_connection import BaseConnection

__all__ = ["estimate_blocks"]

# Measured values, including the driver's share, plus 50 %. Too high an estimate hides garbage for a while; too low an
# estimate triggers needless collections.
_BLOCKS_PER_CONNECTION: Final = 250
_BLOCKS_PER_LINK: Final = 60
_BLOCKS_PER_QUEUE: Final = 40
_BLOCKS_PER_MESSAGE: Final = 8


def estimate_blocks(connections: Iterable[BaseConnection], queues: Iterable[Queue] = ()) -> int:
    """Estimate the number of blocks from object counts."""
    blocks = 0
    for connection in connections:
        blocks += _BLOCKS_PER_CONNECTION + _BLOCKS_PER_LINK * connection.engine.remote_link_count
    for queue in queues:
        blocks += _BLOCKS_PER_QUEUE + _BLOCKS_PER_MESSAGE * queue.depth
    return blocks
