"""A short run of the stress test for pairs of concurrent calls."""

from __future__ import annotations

import pytest

from tests.generated.stress import pairs


@pytest.mark.parametrize(("at", "count"), [("vm", 52), ("tcp", 8)])
def test_concurrent_calls_follow_jms_and_lose_nothing(at: str, count: int) -> None:
    for seed in range(1, count + 1):
        case, errors = pairs.play("aio", at, seed)
        assert not errors, f"seed {seed}: {case}"
