"""Router memory stays bounded for a huge message. `tests.generated.stress.routers` repeats this with 1 GiB."""

from __future__ import annotations

import pytest

from tests.support.platforms import measures_resident_memory
from tests.support.router.memory_probe import BOUND, LIMIT, measure_growth

MESSAGE_SIZE = 100 << 20

pytestmark = measures_resident_memory


@pytest.mark.parametrize("transport", ["vm", "tcp"])
def test_rejected_message_uses_bounded_memory(transport: str) -> None:
    growth, sent, outcome, closed, arrived = measure_growth(transport, LIMIT, MESSAGE_SIZE)
    assert outcome == "rejected" and closed == "False" and sent >= MESSAGE_SIZE
    assert arrived < 3 * LIMIT  # forwarding was aborted
    assert growth < BOUND, f"grew by {growth >> 10} kB over {sent >> 20} MB"


@pytest.mark.parametrize("transport", ["vm", "tcp"])
def test_forwarded_message_uses_bounded_memory(transport: str) -> None:
    growth, sent, outcome, closed, arrived = measure_growth(transport, 0, MESSAGE_SIZE)
    assert closed == "False" and arrived >= MESSAGE_SIZE
    assert growth < BOUND, f"grew by {growth >> 10} kB over {sent >> 20} MB"
