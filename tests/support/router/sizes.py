"""The size limit matrix. Each case is a sending router, a receiving router and a message size."""

from __future__ import annotations

from typing import Any

from jmsish.codec.conditions import MESSAGE_SIZE_EXCEEDED
from jmsish.codec.states import Rejected
from tests.support.broker.world import message

TOPOLOGY = "EA1-INT.A-INT.B-EB1"
LIMITS = {"EA1": 50_000, "INT.A": 100_000, "INT.B": 150_000, "EB1": 200_000}
BLOCKED = [
    ("INT.A", "INT.A", 100_200), ("INT.A", "INT.B", 100_200), ("INT.A", "EA1", 100_200),
    ("INT.A", "EB1", 100_200), ("INT.B", "INT.A", 150_200), ("INT.B", "INT.B", 150_200),
    ("INT.B", "EA1", 150_200), ("INT.B", "EB1", 150_200), ("EA1", "INT.A", 50_200),
    ("EA1", "INT.B", 50_200), ("EA1", "EA1", 50_200), ("EA1", "EB1", 50_200),
    ("EB1", "INT.A", 200_200), ("EB1", "INT.B", 200_200), ("EB1", "EA1", 200_200),
    ("EB1", "EB1", 200_200),
]  # fmt: skip
ALLOWED = [
    ("INT.A", "INT.A", 99_800), ("INT.A", "INT.B", 99_800), ("INT.A", "EA1", 99_800),
    ("INT.A", "EB1", 99_800), ("INT.B", "INT.A", 149_800), ("INT.B", "INT.B", 149_800),
    ("INT.B", "EA1", 149_800), ("INT.B", "EB1", 149_800), ("EA1", "INT.A", 49_800),
    ("EA1", "INT.B", 49_800), ("EA1", "EA1", 49_800), ("EA1", "EB1", 49_800),
    ("EB1", "INT.A", 149_800), ("EB1", "INT.B", 149_800), ("EB1", "EA1", 149_800),
    ("EB1", "EB1", 149_800),
]  # fmt: skip


def of_size(size: int) -> bytes:
    """Encode a message of exactly `size` bytes."""
    return message("x" * (size - len(message("x" * 1000)) + 1000))


def is_too_large(state: Any) -> bool:
    return isinstance(state, Rejected) and state.error is not None and state.error.condition == MESSAGE_SIZE_EXCEEDED
