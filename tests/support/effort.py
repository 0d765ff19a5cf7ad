"""Scale Hypothesis example counts with the active profile."""

from __future__ import annotations

from hypothesis import settings

DEFAULT_EXAMPLES = 150
"""`max_examples` of the default profile in tests/conftest.py."""


def examples(number: int) -> int:
    """Return `number` for the default profile, scaled proportionally for others."""
    return number * settings.default.max_examples // DEFAULT_EXAMPLES


def slow_examples(number: int) -> int:
    """Return `number` for the default profile, and the profile's own count for others."""
    return number if settings.default.max_examples == DEFAULT_EXAMPLES else settings.default.max_examples
