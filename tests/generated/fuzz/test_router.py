"""A short fuzzing run against each connection role of a router."""

from __future__ import annotations

import pytest

from tests.generated.fuzz.router import campaign


@pytest.mark.parametrize("seed", range(3))
def test_mutated_conversations_are_contained(seed: int) -> None:
    campaign(seed, 120)
