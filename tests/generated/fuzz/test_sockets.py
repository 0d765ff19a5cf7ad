"""A short, seeded run of ``python -m tests.generated.fuzz sockets``."""

from __future__ import annotations

from tests.generated.fuzz.sockets import campaign


def test_broker_survives_mutated_conversations_over_tcp() -> None:
    assert campaign(60) == []
