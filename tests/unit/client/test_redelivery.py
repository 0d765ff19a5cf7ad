"""Redelivery order in the client core. tests/integration/jms covers the same through the public APIs."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.client.commit import commit, rollback
from jmsish.client.session import ClientSession
from jmsish.modes import AcknowledgeMode
from tests.support.client.rig import Rig

TRANSACTED, CLIENT, AUTO = AcknowledgeMode.TRANSACTED, AcknowledgeMode.CLIENT, AcknowledgeMode.AUTO


def session_with_messages(count: int, mode: AcknowledgeMode = TRANSACTED, **options: Any) -> tuple[Rig, ClientSession]:
    rig = Rig()
    rig.send(*[f"m{number}" for number in range(1, count + 1)])
    return rig, rig.session(rig.connect(**options), mode)


def take(rig: Rig, consumer: Any, count: int) -> list[str | None]:
    return [rig.receive(consumer) for _ in range(count)]


def depth(rig: Rig) -> int:
    return int(rig.broker.queue("q").depth)


@pytest.mark.parametrize("policy", ["auto", "always"])
def test_new_consumer_gets_prefetched_after_commit(policy: str) -> None:
    rig, session = session_with_messages(3, cancel_on_commit=policy)
    first = rig.consumer(session)
    assert take(rig, first, 1) == ["m1"]
    rig.run(commit(session))
    second = rig.consumer(session)
    assert take(rig, second, 3) == ["m2", "m3", None]
    rig.run(commit(session))
    assert rig.receive(first) is None and depth(rig) == 0


def test_rollback_keeps_order_and_counts_only_received() -> None:
    rig, session = session_with_messages(5)
    consumer = rig.consumer(session)
    assert take(rig, consumer, 2) == ["m1", "m2"]
    rig.run(rollback(session))
    assert take(rig, consumer, 6) == ["m1*2", "m2*2", "m3", "m4", "m5", None]
    rig.run(commit(session))
    assert depth(rig) == 0


@pytest.mark.parametrize("closed", ["before", "after", "not"])
def test_rollback_with_consumer_close(closed: str) -> None:
    rig, session = session_with_messages(3)
    consumer = rig.consumer(session)
    assert take(rig, consumer, 1) == ["m1"]
    if closed == "before":
        rig.run(consumer.close())
    rig.run(rollback(session))
    if closed == "after":
        rig.run(consumer.close())
    reader = consumer if closed == "not" else rig.consumer(session)
    assert take(rig, reader, 4) == ["m1*2", "m2", "m3", None]


@pytest.mark.parametrize("closed", [True, False])
def test_recover(closed: bool) -> None:
    rig, session = session_with_messages(3, CLIENT)
    consumer = rig.consumer(session)
    assert take(rig, consumer, 1) == ["m1"]
    if closed:
        rig.run(consumer.close())
    rig.run(session.recover())
    reader = rig.consumer(session) if closed else consumer
    assert take(rig, reader, 4) == ["m1*2", "m2", "m3", None]


def test_consumer_close_does_not_recover() -> None:
    rig, session = session_with_messages(3, CLIENT)
    consumer = rig.consumer(session)
    assert take(rig, consumer, 1) == ["m1"]
    rig.run(consumer.close())
    assert take(rig, rig.consumer(session), 3) == ["m2", "m3", None]
    assert depth(rig) == 3


def test_two_consumers_of_one_session_share_a_queue() -> None:
    rig = Rig()
    session = rig.session(rig.connect())
    first, second = rig.consumer(session), rig.consumer(session)
    rig.send("m1", "m2", "m3", "m4")
    assert [rig.receive(first), rig.receive(second), rig.receive(first)] == ["m1", "m2", "m3"]
    rig.run(rollback(session))
    assert take(rig, second, 5) == ["m1*2", "m2*2", "m3*2", "m4", None]


def test_last_sibling_resumes_full_prefetch() -> None:
    rig = Rig()
    session = rig.session(rig.connect(), AUTO)
    first, second = rig.consumer(session, prefetch=4), rig.consumer(session, prefetch=4)
    rig.send(*"abcdefgh")
    assert not first.buffer and not second.buffer, "siblings should request credit only on demand"
    rig.run(second.close())
    rig.pump()
    assert len(first.buffer) == 4


def test_on_demand_window_grows_and_shrinks() -> None:
    rig = Rig()
    session = rig.session(rig.connect(), AUTO)
    first, second = rig.consumer(session, prefetch=100), rig.consumer(session, prefetch=100)
    rig.send(*[f"m{number}" for number in range(40)])
    assert take(rig, first, 15) == [f"m{number}" for number in range(15)]
    assert first.credit._sibling_window >= 8
    assert take(rig, first, 1) == ["m15"]
    assert first.buffer, "expected prefetched messages"
    assert rig.receive(second) == "m16"
    assert first.credit._sibling_window == 1
    assert take(rig, first, 2) == ["m17", "m18"]


@pytest.mark.parametrize("end", ["session", "connection"])
def test_close_counts_only_received_messages(end: str) -> None:
    rig, session = session_with_messages(5)
    assert take(rig, rig.consumer(session), 2) == ["m1", "m2"]
    rig.run((session if end == "session" else session.connection).close())
    new_session = rig.session(rig.connect())
    assert take(rig, rig.consumer(new_session), 6) == ["m1*2", "m2*2", "m3", "m4", "m5", None]


def test_prefetched_messages_are_unavailable_to_others() -> None:
    rig, session = session_with_messages(6, AUTO)
    assert take(rig, rig.consumer(session, prefetch=3), 1) == ["m1"]
    assert rig.receive(rig.consumer(rig.session(rig.connect(), AUTO))) == "m5"


def test_zero_prefetch_buffers_nothing() -> None:
    rig, session = session_with_messages(3)
    consumer = rig.consumer(session, prefetch=0)
    assert take(rig, consumer, 2) == ["m1", "m2"]
    assert rig.broker.queue("q").available == 1
    rig.run(rollback(session))
    assert take(rig, consumer, 4) == ["m1*2", "m2*2", "m3", None]
