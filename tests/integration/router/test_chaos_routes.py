"""Transactions over link routes stay atomic while routers are killed and restarted at random."""

from __future__ import annotations

import pytest

from tests.support.router.chaos_routes import run_campaign


@pytest.mark.parametrize("transport", ["vm", "tcp"])
def test_transactions_survive_router_crashes(transport: str) -> None:
    run_campaign(transport, seed=9, kills=5)
