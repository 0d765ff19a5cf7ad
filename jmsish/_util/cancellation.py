"""Withdraws the cancellations of an asyncio task."""

from typing import Any


def forget_cancellations(task: Any) -> None:
    """Reset the task's count of cancellations, which a time limit or user code may have left raised."""
    while task.cancelling():
        task.uncancel()
