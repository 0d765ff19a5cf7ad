"""The optional arguments of THAW and QUERY."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.broker.management import manage_as
from tests.support.broker.policies import policy_world


@pytest.mark.parametrize("changes", [{"add": [["q", "new"]]}, {"remove": [["q", "old"]]}])
def test_thaw_needs_may_bind_only_for_changes(changes: dict[str, Any]) -> None:
    world = policy_world(may_bind=False)
    world.broker.declare_queue("q")
    exchange = world.broker.declare_exchange("x", "direct")
    exchange.bind("q", "old")
    peer = world.connect()
    lease = manage_as(peer, "FREEZE", "exchange", {}, name="x")[2]["lease"]
    assert manage_as(peer, "THAW", "exchange", {"lease": lease, **changes})[0] == 403
    assert manage_as(peer, "THAW", "exchange", {"lease": lease, "add": [], "remove": []})[0] == 200
    assert [binding.key for binding in exchange.bindings()] == ["old"]


def test_query_accepts_numbers_as_strings() -> None:
    world = policy_world()
    for name in "abc":
        world.broker.declare_queue(name)
    table = manage_as(world.connect(), "QUERY", "queue", {"attributeNames": ["name"]}, offset="1", count="1")[2]
    assert table["results"] == [["b"]]
