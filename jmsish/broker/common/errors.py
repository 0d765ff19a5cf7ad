"""The exceptions with which the broker rejects a request."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from jmsish.codec.conditions import NOT_FOUND
from jmsish.codec.states import AmqpError


class Rejection(Exception):
    """An attach or message is rejected. ``error`` is sent to the peer."""

    def __init__(self, condition: str, description: str, info: Mapping[Any, Any] | None = None) -> None:
        super().__init__(description)
        self.error = AmqpError(condition, description, info)


class Unroutable(Rejection):
    """No binding matches a message, and its exchange does not discard such messages."""

    def __init__(self, description: str, *, released: bool) -> None:
        super().__init__(NOT_FOUND, description)
        self.released = released
        """Whether the outcome is ``released`` instead of ``rejected``."""
