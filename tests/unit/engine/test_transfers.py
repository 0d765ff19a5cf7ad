"""Transfers: encodings, segmentation, interleaving, aborts and invalid fields."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.codec.conditions import EngineStateError
from jmsish.codec.states import ACCEPTED, AmqpError, Rejected, TransactionalState
from jmsish.engine import events
from tests.support.engine.markers import native_only
from tests.support.engine.pair import Pair, RawPeer, event_names, expect, receiving, sending
from tests.support.protocol.frames import SENDER, Raw, composite, read, write

LONG = AmqpError("amqp:internal-error", "a description longer than the fast path allows for, " * 5)


@pytest.mark.parametrize("settled", [False, True])
@pytest.mark.parametrize("payload", [b"", b"x", b"x" * 245, b"x" * 70_000])
def test_plain_delivery_round_trips(settled: bool, payload: bytes) -> None:
    pair = Pair().open()
    session, other = pair.begin()
    link, remote = pair.link(session)
    marker = object()
    delivery = link.send(payload, settled=settled, context=marker)
    assert delivery.context is marker and delivery.settled == settled
    pair.pump()
    [(_, where, received)] = expect(pair.server, events.DELIVERED)
    assert where is remote and received.payload == payload and received.complete
    assert received.remote_settled == received.settled == settled
    assert received.tag == delivery.tag == b"\0\0\0\0" and received.message_format == 0
    assert bool(session.outgoing) == bool(other.incoming) == (not settled)
    assert link.delivery_count == remote.delivery_count == 1


def test_tag_format_and_state_round_trip() -> None:
    pair = Pair().open()
    session, _ = pair.begin()
    link, _ = pair.link(session)
    state = TransactionalState(b"txn-1")
    link.send(b"m", tag=b"own tag", message_format=0x80013700, state=state)
    pair.pump()
    [(_, _, received)] = expect(pair.server, events.DELIVERED)
    assert (received.tag, received.message_format, received.remote_state) == (b"own tag", 0x80013700, state)


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"message_format": 0, "settled": False, "more": False},
        {"message_format": 0, "settled": False, "more": False, "aborted": False, "batchable": True},
        {"message_format": Raw(b"\x70\0\0\0\0"), "settled": Raw(b"\x56\x00")},
        {"handle": Raw(b"\x70\0\0\0\0"), "delivery_id": Raw(b"\x70\0\0\0\0")},
        {"handle": Raw(b"\x52\0"), "delivery_id": Raw(b"\x52\0"), "message_format": Raw(b"\x52\0")},
        {"delivery_tag": Raw(b"\xb0\0\0\0\x04tag1")},
        {"rcv_settle_mode": 0},
    ],
)
@pytest.mark.parametrize("wide", [False, True])
@pytest.mark.parametrize("symbolic", [False, True])
def test_all_transfer_encodings_are_accepted(fields: dict[str, Any], wide: bool, symbolic: bool) -> None:
    peer, link = receiving()
    fields = {"handle": 0, "delivery_id": 0, "delivery_tag": b"tag1", **fields}
    peer.raw(write("transfer", 0, b"payload", wide=wide, symbolic=symbolic, **fields))
    [(_, _, delivery)] = expect(peer.engine, events.DELIVERED)
    assert (delivery.id, delivery.tag, delivery.payload) == (0, b"tag1", b"payload")
    assert not delivery.settled and link.credit == 99 and link.session.incoming == {0: delivery}


@native_only("Proton has its own frame layout")
def test_native_transfers_use_the_fast_layout() -> None:
    peer, link = sending()
    link.send(b"payload")
    data = peer.engine.take_output()
    assert data == write("transfer", 0, b"payload", handle=Raw(b"\x52\0"), delivery_id=Raw(b"\x70\0\0\0\0"),
                           delivery_tag=b"\0\0\0\0", message_format=0, settled=False)  # fmt: skip


def test_transactional_transfers_round_trip() -> None:
    peer, link = sending()
    states = [TransactionalState(b"one"), TransactionalState(b"two"), TransactionalState(b"x" * 32, Rejected(LONG))]
    for number, state in enumerate(states):
        for settled in (False, True):
            link.send(b"payload", state=state, settled=settled)
            data = peer.engine.take_output()
            [frame] = read(data)
            assert frame.payload == b"payload" and bool(frame.settled) == settled
            assert frame.state.txn_id == state.txn_id and bool(frame.state.outcome) == (number == 2)
            receiver, other = receiving()
            receiver.raw(data)
            [(_, _, delivery)] = expect(receiver.engine, events.DELIVERED)
            assert delivery.remote_state == state and delivery.payload == b"payload" and delivery.settled == settled
            assert bool(other.session.incoming) != settled


def test_simple_and_general_paths_agree() -> None:
    """Each layout is sent twice, so that the second finds its tail in the cache."""
    peer, link = receiving(credit=1000)
    number = 0
    for tail in ({}, {"settled": True}, {"settled": False, "more": False}, {"more": True}, {"aborted": True},
                 {"state": composite("accepted")}, {"message_format": 7}, {"batchable": True}):  # fmt: skip
        for _ in range(2):
            peer.send("transfer", payload=b"m", handle=0, delivery_id=number, delivery_tag=b"t", **tail)
            if tail.get("more"):
                assert link.current is not None
                peer.send("transfer", payload=b"m", handle=0)
            [(kind, _, delivery)] = peer.events()
            assert (kind == events.ABORTED) == bool(tail.get("aborted")) and delivery.id == number
            assert delivery.settled == bool(tail.get("settled") or tail.get("aborted"))
            assert (delivery.remote_state is ACCEPTED) == ("state" in tail)
            assert delivery.message_format == tail.get("message_format", 0)
            number += 1
    assert link.credit == 1000 - number


def test_handles_above_255_work() -> None:
    pair = Pair().open()
    session, other = pair.begin()
    links = [pair.link(session, f"l{number}", credit=5)[0] for number in range(300)]
    for link in links:
        link.send(link.name.encode())
    pair.pump()
    received = [event[2] for event in pair.server.take_events()]
    assert [(delivery.link.name, delivery.payload) for delivery in received] == [
        (link.name, link.name.encode()) for link in links
    ]


def test_large_message_is_split_and_reassembled() -> None:
    pair = Pair(server={"max_frame_size": 600}).open()
    session, _ = pair.begin()
    link, remote = pair.link(session)
    body = bytes(range(256)) * 100
    state = TransactionalState(b"t" * 32, ACCEPTED)
    link.send(body, state=state, tag=b"x" * 32)
    link.send(b"small")
    pair.pump()
    frames = pair.sent(">", "transfer")
    assert max(len(frame.data) for frame in frames) == 600 - pair.client.backend.size_margin
    assert all(frame.state is not None for frame in frames[:-1]), "Part 4, 4.4.1: every frame names the transaction"
    first, second = (event[2] for event in expect(pair.server, events.DELIVERED, events.DELIVERED))
    assert first.payload == body and first.remote_state == state and not first.mixed_states
    assert second.payload == b"small"
    assert (link.credit, remote.credit) == (98, 98)


def test_continuation_may_omit_id_tag_and_format() -> None:
    peer, link = receiving()
    peer.send("transfer", payload=b"a", handle=0, delivery_id=0, delivery_tag=b"t", more=True)
    assert link.current is not None and not link.current.complete
    assert link.session.incoming == {0: link.current}
    peer.send("transfer", payload=b"b", handle=0, more=True)
    peer.send("transfer", payload=b"", handle=0, delivery_id=0, more=True)
    assert peer.events() == []
    peer.send("transfer", payload=b"c", handle=0, delivery_tag=b"t", message_format=0)
    [(_, _, delivery)] = expect(peer.engine, events.DELIVERED)
    assert delivery.payload == b"abc" and delivery.complete and link.current is None
    peer.send("transfer", payload=b"d", handle=0, delivery_id=1, delivery_tag=b"u")
    assert event_names(peer.engine) == ["DELIVERED"] and link.credit == 98


def test_settled_on_any_frame_settles_the_delivery() -> None:
    peer, link = receiving()
    peer.send("transfer", payload=b"a", handle=0, delivery_id=0, delivery_tag=b"t", more=True)
    peer.send("transfer", payload=b"b", handle=0, settled=True, more=True)
    peer.send("transfer", payload=b"c", handle=0, settled=False)
    [(_, _, delivery)] = expect(peer.engine, events.DELIVERED)
    assert delivery.settled and delivery.remote_settled and not link.session.incoming


def test_mixed_states_are_flagged() -> None:
    peer, _ = receiving()
    one, two = (composite("transactional-state", txn_id=name) for name in (b"1", b"2"))
    peer.send("transfer", payload=b"a", handle=0, delivery_id=0, delivery_tag=b"t", state=one, more=True)
    peer.send("transfer", payload=b"b", handle=0, state=two)
    peer.send("transfer", payload=b"a", handle=0, delivery_id=1, delivery_tag=b"u", state=one, more=True)
    peer.send("transfer", payload=b"b", handle=0)
    peer.send("transfer", payload=b"a", handle=0, delivery_id=2, delivery_tag=b"v", state=one, more=True)
    peer.send("transfer", payload=b"b", handle=0, state=one)
    found = [event[2] for event in peer.events()]
    assert [delivery.mixed_states for delivery in found] == [True, True, False]


def test_deliveries_interleave_across_links() -> None:
    peer, first = receiving()
    second = peer.attach(role=SENDER, handle=1, name="second")
    second.flow(10)
    peer.read()
    peer.send("transfer", payload=b"a", handle=0, delivery_id=0, delivery_tag=b"t", more=True)
    peer.send("transfer", payload=b"1", handle=1, delivery_id=1, delivery_tag=b"t", more=True)
    peer.send("transfer", payload=b"b", handle=0, more=True)
    peer.send("transfer", payload=b"2", handle=1)
    peer.send("transfer", payload=b"c", handle=0)
    found = [(event[1], event[2].payload) for event in expect(peer.engine, events.DELIVERED, events.DELIVERED)]
    assert found == [(second, b"12"), (first, b"abc")]
    assert list(first.session.incoming) == [0, 1], "in ascending order, whichever was whole first"


def test_sessions_do_not_mix() -> None:
    pair = Pair().open()
    links = [pair.link(pair.begin()[0], f"l{number}") for number in range(3)]
    for count in range(4):
        for link, _ in links:
            link.send(f"{link.name} {count}".encode())
    pair.pump()
    for event in pair.server.take_events():
        assert event[2].payload.decode().split()[0] == event[1].name == event[2].link.name


def test_hundred_megabytes_arrive_whole() -> None:
    """Copying the buffer for every read would take minutes."""
    pair = Pair(client={"max_frame_size": 1 << 16}, server={"max_frame_size": 1 << 16}).open()
    session, _ = pair.begin()
    link, _ = pair.link(session)
    body = bytes(100 << 20)
    link.send(body)
    while True:
        up = pair.client.take_output()
        for begin in range(0, len(up), 50_000):
            pair.server.receive(up[begin : begin + 50_000])
        down = pair.server.take_output()
        pair.client.receive(down)
        if not up and not down:
            break
    [(_, _, delivery)] = expect(pair.server, events.DELIVERED)
    assert delivery.payload == body


def test_aborted_delivery_is_dropped() -> None:
    peer, link = receiving()
    peer.send("transfer", payload=b"a", handle=0, delivery_id=0, delivery_tag=b"t", more=True)
    peer.send("transfer", payload=b"b", handle=0, aborted=True, more=True)
    [(_, where, delivery)] = expect(peer.engine, events.ABORTED)
    assert where is link and delivery.aborted and delivery.settled and delivery.payload == b""
    assert not link.session.incoming and link.current is None and link.credit == 99
    peer.send("transfer", payload=b"c", handle=0, delivery_id=1, delivery_tag=b"t")
    [(_, _, delivery)] = expect(peer.engine, events.DELIVERED)
    assert delivery.payload == b"c"


def test_partly_sent_delivery_can_be_aborted() -> None:
    peer, link = sending(max_frame_size=512, window=2)
    delivery = link.send(b"x" * 5000)
    waiting = link.send(b"never begun")
    assert len(peer.read()) == 2 and link.credit == 98
    link.abort(waiting)
    assert link.credit == 99 and waiting.id == -1
    link.abort(delivery)
    assert peer.read() == [], "the abort is a transfer, and waits for the window like others"
    [frame] = peer.send("flow", next_incoming_id=2, incoming_window=5, next_outgoing_id=0, outgoing_window=0)
    assert frame.name == "transfer" and frame.aborted and frame.delivery_id == 0 and frame.payload == b""
    assert not link.session.outgoing and not link.session.backlog
    done = link.send(b"y")
    with pytest.raises(EngineStateError, match="not being sent"):
        link.abort(done)
    assert done.id == 1


def test_detach_abandons_queued_deliveries() -> None:
    for by_peer in (False, True):
        peer, link = sending(max_frame_size=512, window=1)
        session = link.session
        half, waiting = link.send(b"x" * 2000), link.send(b"waiting")
        assert len(peer.read()) == 1
        if by_peer:
            peer.send("detach", handle=0, closed=True)
        else:
            link.detach()
        assert link.unsent == [half, waiting] and not session.outgoing and not session.backlog
        link.detach()
        assert [frame.name for frame in peer.read()] == ["detach"]


def test_settling_an_unsent_delivery_withdraws_it() -> None:
    peer, link = sending(window=0)
    delivery = link.send(b"x")
    link.session.disposition(delivery, ACCEPTED)
    assert not link.session.backlog and link.credit == 100 and peer.read() == []


@pytest.mark.parametrize(
    ("fields", "name", "condition"),
    [
        ({"delivery_id": None}, "end", "amqp:invalid-field"),
        ({"delivery_tag": None}, "end", "amqp:invalid-field"),
        ({"delivery_tag": b"x" * 33}, "end", "amqp:invalid-field"),
        ({"handle": None}, "close", "amqp:decode-error"),
        ({"rcv_settle_mode": 1}, "detach", "amqp:invalid-field"),
        ({"resume": True}, "detach", "amqp:not-implemented"),
        ({"handle": Raw(b"\x41")}, "close", "amqp:decode-error"),
        ({"delivery_id": Raw(b"\x54\x00")}, "close", "amqp:decode-error"),
        ({"delivery_tag": Raw(b"\xa1\x01t")}, "close", "amqp:decode-error"),
        ({"settled": Raw(b"\x43")}, "close", "amqp:decode-error"),
        ({"state": 5}, "close", "amqp:decode-error"),
        ({"state": composite("rejected", error=5)}, "close", "amqp:decode-error"),
        ({"state": composite("transactional-state")}, "close", "amqp:decode-error"),
    ],
)
def test_invalid_first_transfer_is_rejected(fields: dict[str, Any], name: str, condition: str) -> None:
    peer, link = receiving()
    other = peer.begin(1)
    fields = {"handle": 0, "delivery_id": 0, "delivery_tag": b"t", **fields}
    [answer] = peer.send("transfer", **fields)
    assert (answer.name, answer.condition) == (name, condition) and answer.description
    assert "DELIVERED" not in event_names(peer.engine)
    assert other.local_open == (name != "close") or peer.engine.error is not None


@pytest.mark.parametrize(
    ("fields", "name"),
    [
        ({"delivery_id": 1, "delivery_tag": b"u"}, "end"),
        ({"delivery_tag": b"u"}, "end"),
        ({"message_format": 1}, "detach"),
    ],
)
def test_contradictory_continuation_is_rejected(fields: dict[str, Any], name: str) -> None:
    peer, _ = receiving()
    peer.send("transfer", payload=b"a", handle=0, delivery_id=0, delivery_tag=b"t", more=True)
    [answer] = peer.send("transfer", handle=0, **fields)
    assert (answer.name, answer.condition) == (name, "amqp:invalid-field")
    assert "DELIVERED" not in event_names(peer.engine)


@pytest.mark.parametrize("wide", [False, True])
def test_delivery_id_in_use_ends_the_session(wide: bool) -> None:
    peer, _ = receiving()
    data = write("transfer", 0, b"", handle=0, delivery_id=0, delivery_tag=b"tttt", wide=wide)
    assert peer.raw(data) == []
    [end] = peer.raw(data)
    assert (end.name, end.condition) == ("end", "amqp:invalid-field") and "0" in end.description


def test_settled_delivery_id_can_be_reused() -> None:
    """Some clients number deliveries per link."""
    peer, link = receiving()
    for number in range(3):
        peer.send("transfer", payload=b"%d" % number, handle=0, delivery_id=0, delivery_tag=b"t")
        [(_, _, delivery)] = expect(peer.engine, events.DELIVERED)
        link.session.disposition(delivery, ACCEPTED)
    assert peer.engine.error is None


def test_rcv_settle_mode_of_a_transfer_is_kept() -> None:
    peer = RawPeer().open()
    peer.begin()
    link = peer.attach(role=SENDER, rcv_settle_mode=1)
    link.flow(5)
    peer.send("transfer", handle=0, delivery_id=0, delivery_tag=b"t", rcv_settle_mode=1)
    peer.send("transfer", handle=0, delivery_id=1, delivery_tag=b"u", rcv_settle_mode=0)
    peer.send("transfer", handle=0, delivery_id=2, delivery_tag=b"v")
    found = [event[2].rcv_settle_mode for event in peer.events()]
    assert found == [1, 0, None]
