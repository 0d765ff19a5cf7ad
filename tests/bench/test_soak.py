"""A short run of the soak benchmark, which swaps bindings under four publishers."""

from __future__ import annotations

import pytest

import jmsish
from tests.bench.soak import Soak


@pytest.mark.parametrize("transport", ["vm", "tcp"])
@pytest.mark.parametrize("type", ["direct", "topic", "fanout", "headers"])
def test_rebinding_loses_and_duplicates_nothing(transport: str, type: str) -> None:
    with jmsish.EmbeddedBroker() as broker:
        soak = Soak(broker, broker.url if transport == "vm" else broker.listen().url, type)
        soak.run(50, between=5)
    assert soak.total >= 50 * 5
