"""Credit, drain and echo: the flow state of links (Part 2, 2.6.7)."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.engine import events
from tests.support.engine.pair import SOURCE, TARGET, Pair, RawPeer, event_names, expect
from tests.support.protocol.frames import RECEIVER, SENDER, write


def flow(handle: int = 0, **fields: Any) -> bytes:
    common: dict[str, Any] = {
        "next_incoming_id": 0, "incoming_window": 1000, "next_outgoing_id": 0, "outgoing_window": 1000, **fields,
    }  # fmt: skip
    return write("flow", handle=handle, **common)


def test_credit_excludes_deliveries_in_flight() -> None:
    peer = RawPeer().open()
    peer.begin()
    link = peer.attach(role=RECEIVER)
    peer.raw(flow(delivery_count=0, link_credit=5))
    assert link.credit == 5
    link.send(b"1")
    link.send(b"2")
    assert link.credit == 3 and link.delivery_count == 2
    peer.raw(flow(delivery_count=1, link_credit=5))
    assert link.credit == 4, "one of the two was seen"
    peer.raw(flow())
    assert link.credit == 4, "a flow without credit leaves it"
    peer.raw(flow(link_credit=2))
    assert link.credit == 0, "no delivery-count: it counts from our first"
    peer.raw(flow(delivery_count=2, link_credit=0xFFFFFFFF))
    assert link.credit == 0xFFFFFFFF
    link.send(b"3")
    assert link.credit == 0xFFFFFFFE and link.delivery_count == 3


def test_lowered_credit_stops_the_sender() -> None:
    peer = RawPeer().open()
    peer.begin()
    link = peer.attach(role=RECEIVER)
    peer.raw(flow(delivery_count=0, link_credit=5))
    for _ in range(4):
        link.send(b"x")
    peer.raw(flow(delivery_count=1, link_credit=1))
    assert link.credit == -2
    with pytest.raises(ValueError, match="no credit"):
        link.send(b"x")
    peer.raw(flow(delivery_count=4, link_credit=2))
    assert link.credit == 2


def test_revoked_credit_holds_queued_deliveries() -> None:
    peer = RawPeer().open()
    peer.begin(incoming_window=1)
    link = peer.attach(role=RECEIVER)
    other = peer.attach(role=RECEIVER, handle=1, name="other")
    peer.raw(flow(incoming_window=1, delivery_count=0, link_credit=5))
    peer.raw(flow(1, incoming_window=1, delivery_count=0, link_credit=5))
    for number in range(4):
        link.send(b"%d" % number)
    other.send(b"other")
    assert [frame.payload for frame in peer.read()] == [b"0"]
    assert link.credit == 1
    # Revoke credit, then open the window. The other link must not be blocked.
    peer.raw(flow(incoming_window=0, next_incoming_id=1, delivery_count=0, link_credit=2))
    assert link.credit == -2
    frames = peer.raw(write("flow", next_incoming_id=1, incoming_window=50, next_outgoing_id=0, outgoing_window=0))
    assert [frame.payload for frame in frames] == [b"1", b"other"]
    frames = peer.raw(flow(incoming_window=50, next_incoming_id=3, delivery_count=2, link_credit=10))
    assert [frame.payload for frame in frames] == [b"2", b"3"]
    assert link.credit == 8 and link.delivery_count == 4 and not link.queued


def test_held_delivery_is_not_overtaken() -> None:
    """The first message waits for credit while the second waits for the window."""
    peer = RawPeer().open()
    peer.begin(incoming_window=0)
    link, other = (peer.attach(role=RECEIVER, handle=handle, name=f"link{handle}") for handle in range(2))
    peer.raw(flow(0, delivery_count=0, link_credit=2, incoming_window=0))
    peer.raw(flow(1, delivery_count=0, link_credit=1, incoming_window=0))
    link.send(b"first")
    other.send(b"between")
    link.send(b"second")
    peer.raw(flow(0, delivery_count=0, link_credit=0, incoming_window=0))
    sent = peer.raw(flow(1, delivery_count=0, link_credit=1, incoming_window=1))
    assert [frame.payload for frame in sent] == [b"between"]
    sent = peer.raw(flow(0, next_incoming_id=1, delivery_count=0, link_credit=2))
    assert [frame.payload for frame in sent] == [b"first", b"second"]


def test_credit_can_precede_the_attach_response() -> None:
    pair = Pair().open()
    session, _ = pair.begin()
    link = session.receiver("r", source=SOURCE, target=TARGET)
    link.flow(7)
    pair.pump()
    assert pair.sent(">", "flow")[0].delivery_count is None
    attached, flowed = expect(pair.server, events.ATTACHED, events.FLOWED)
    other = attached[1]
    assert flowed == (events.FLOWED, other, None) and other.credit == 7
    other.attach()
    for _ in range(3):
        other.send(b"x")
    pair.pump()
    assert link.credit == 4 and other.credit == 4
    assert event_names(pair.client) == ["ATTACHED", "DELIVERED", "DELIVERED", "DELIVERED"]


def test_exceeding_credit_detaches_the_link() -> None:
    peer = RawPeer().open()
    peer.begin()
    link = peer.attach(role=SENDER)
    link.flow(1)
    peer.read()
    assert peer.send("transfer", handle=0, delivery_id=0, delivery_tag=b"a") == []
    [detach] = peer.send("transfer", handle=0, delivery_id=1, delivery_tag=b"b")
    assert (detach.name, detach.condition) == ("detach", "amqp:link:transfer-limit-exceeded")
    _, (_, detached, closed, error) = expect(peer.engine, events.DELIVERED, events.DETACHED)
    assert detached is link and closed and error.condition == "amqp:link:transfer-limit-exceeded"
    assert peer.send("transfer", handle=0, delivery_id=2, delivery_tag=b"c") == []
    assert peer.send("detach", handle=0, closed=True) == [] and peer.events() == []


def test_drain_uses_up_the_credit() -> None:
    pair = Pair().open()
    session, _ = pair.begin()
    receiver, sender = pair.link(session, sender=False, credit=10)
    sender.send(b"1")
    receiver.flow(receiver.credit, drain=True)
    pair.pump()
    assert sender.drain and sender.credit == 9
    sender.send(b"2")
    sender.drained()
    sender.drained()
    pair.pump()
    assert (sender.credit, receiver.credit) == (0, 0)
    assert sender.delivery_count == receiver.delivery_count == 10
    [answer] = pair.sent("<", "flow")
    assert answer.drain and answer.link_credit == 0 and answer.delivery_count == 10
    assert event_names(pair.client) == ["DELIVERED", "DELIVERED", "FLOWED"]
    receiver.flow(3)
    pair.pump()
    assert sender.credit == 3 and not sender.drain
    sender.drained()
    pair.pump()
    assert sender.credit == 3


def test_drain_waits_for_queued_deliveries() -> None:
    peer = RawPeer().open()
    peer.begin(incoming_window=1)
    link = peer.attach(role=RECEIVER)
    peer.raw(flow(incoming_window=1, delivery_count=0, link_credit=5))
    link.send(b"0")
    link.send(b"1")
    peer.read()
    peer.raw(flow(incoming_window=0, next_incoming_id=1, delivery_count=1, link_credit=4, drain=True))
    link.drained()
    assert peer.read() == []
    frames = peer.raw(write("flow", next_incoming_id=1, incoming_window=9, next_outgoing_id=0, outgoing_window=0))
    assert [frame.name for frame in frames] == ["transfer", "flow"]
    assert frames[1].delivery_count == 5 and frames[1].link_credit == 0 and frames[1].drain


def test_delivery_count_never_decreases() -> None:
    peer = RawPeer().open()
    peer.begin()
    link = peer.attach(role=SENDER)
    link.flow(10)
    peer.read()
    for number in range(3):
        peer.send("transfer", handle=0, delivery_id=number, delivery_tag=b"%d" % number)
    peer.raw(flow(delivery_count=1, link_credit=9))
    assert (link.credit, link.delivery_count) == (7, 3)
    peer.raw(flow(delivery_count=5, available=44))
    assert (link.credit, link.delivery_count, link.available) == (5, 5, 44)
    peer.raw(flow(delivery_count=50))
    assert (link.credit, link.delivery_count) == (0, 50)


def test_echo_returns_link_state() -> None:
    peer = RawPeer().open()
    peer.begin()
    link = peer.attach(role=RECEIVER)
    link.available = 12
    [answer] = peer.raw(flow(delivery_count=0, link_credit=5, echo=True))
    assert (answer.handle, answer.link_credit, answer.delivery_count) == (0, 5, 0)
    assert answer.available == 12 and answer.echo is False
    expect(peer.engine, events.FLOWED)
    link = peer.attach(role=SENDER, handle=1, name="b")
    link.flow(7, echo=True)
    [asked] = peer.read()
    assert asked.echo is True and asked.link_credit == 7
    [answer] = peer.raw(flow(1, echo=True))
    assert (answer.link_credit, answer.delivery_count) == (7, 0)


def test_flow_properties_and_available_are_kept() -> None:
    """Part 4, 4.4.3: a transactional acquisition names its transaction in the properties of the flow."""
    pair = Pair().open()
    session, _ = pair.begin()
    receiver, sender = pair.link(session, sender=False)
    receiver.flow(5, properties={"txn-id": b"abc"})
    pair.pump()
    assert sender.flow_properties == {"txn-id": b"abc"}
    receiver.flow(5)
    pair.pump()
    assert sender.flow_properties is None


def test_transfers_may_cross_a_credit_revocation() -> None:
    peer = RawPeer().open()
    peer.begin()
    link = peer.attach(role=SENDER, initial_delivery_count=0xFFFFFFFE)
    link.flow(5)
    link.flow(0)
    peer.read()
    for number in range(5):
        assert peer.send("transfer", handle=0, delivery_id=number, delivery_tag=b"t", settled=True) == []
    assert event_names(peer.engine) == ["DELIVERED"] * 5
    assert (link.credit, link.delivery_count) == (0, 3)
    link.flow(2)
    [flow_frame] = peer.read()
    assert (flow_frame.delivery_count, flow_frame.link_credit) == (3, 2)
    link.flow(1)
    peer.read()
    for number in range(5, 7):
        assert peer.send("transfer", handle=0, delivery_id=number, delivery_tag=b"t", settled=True) == []
    [detach] = peer.send("transfer", handle=0, delivery_id=7, delivery_tag=b"t", settled=True)
    assert detach.condition == "amqp:link:transfer-limit-exceeded"
