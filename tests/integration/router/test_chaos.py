"""Every message is accounted for while routers are killed and restarted at random."""

from __future__ import annotations

import pytest

from tests.support.router.chaos import run_campaign


@pytest.mark.parametrize("transport", ["vm", "tcp"])
def test_router_crashes_cause_no_silent_loss(transport: str) -> None:
    run_campaign(transport, seed=9, kills=6)
