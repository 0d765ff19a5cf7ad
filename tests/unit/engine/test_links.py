"""Attach, detach, refusal, stealing, handles."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.codec.conditions import EngineStateError
from jmsish.codec.states import MODIFIED_FAILED, AmqpError, UnknownState
from jmsish.codec.termini import Coordinator, Source, Target
from jmsish.engine import events
from jmsish.types import Described, Symbol, UInt, ULong
from tests.support.engine.pair import SOURCE, TARGET, Pair, RawPeer, event_names, expect
from tests.support.protocol.frames import RECEIVER, SENDER, Raw, composite, write


def test_attach_fields_round_trip() -> None:
    pair = Pair().open()
    session, _ = pair.begin()
    source = Source(
        address="queue",
        durable=2,
        expiry_policy="never",
        timeout=30,
        distribution_mode="copy",
        filter={"jms-selector": Described(ULong(0x468C00000004), "a = 1")},
        default_outcome=MODIFIED_FAILED,
        outcomes=("amqp:accepted:list", "amqp:modified:list"),
        capabilities=("queue",),
    )
    target = Target(address="t", dynamic=True, dynamic_node_properties={"lifetime-policy": Described(ULong(0x2B), [])})
    link = session.receiver(
        "l",
        source=source,
        target=target,
        snd_settle_mode=1,
        rcv_settle_mode=1,
        properties={"p": UInt(7)},
        offered_capabilities=("o",),
        desired_capabilities=("d", "e"),
        max_message_size=1 << 40,
    )
    pair.pump()
    [(_, other)] = expect(pair.server, events.ATTACHED)
    assert other.is_sender and not other.attached and other.remote_attached
    assert other.remote_source == source and other.remote_target == target
    assert (other.snd_settle_mode, other.rcv_settle_mode) == (1, 1), "the answer echoes what was asked"
    assert other.remote.properties == {"p": 7}
    assert other.remote.offered_capabilities == ("o",) and other.remote.desired_capabilities == ("d", "e")
    assert other.remote.max_message_size == 1 << 40
    other.snd_settle_mode = 0
    other.attach(offered_capabilities=("d",), max_message_size=1000, properties={"q": "r"})
    pair.pump()
    expect(pair.client, events.ATTACHED)
    assert link.remote_source == source and link.remote_target == target
    assert link.remote.snd_settle_mode == 0 and link.remote.rcv_settle_mode == 1
    assert link.remote.offered_capabilities == ("d",) and link.remote.max_message_size == 1000
    assert link.attached and link.remote_attached


def test_coordinator_and_unknown_termini_are_decoded() -> None:
    peer = RawPeer().open()
    peer.begin()
    link = peer.attach(role=SENDER, target=composite("coordinator", capabilities=["amqp:local-transactions"]))
    assert link.remote_target == Coordinator(("amqp:local-transactions",))
    link = peer.attach(role=SENDER, handle=1, name="b", target=Described(Symbol("com.example:odd"), [1]))
    assert link.remote_target is not None and "odd" in repr(link.remote_target)
    link = peer.attach(role=RECEIVER, handle=2, name="c", source=composite("source", symbolic=True, address="a"))
    assert link.remote_source == Source(address="a")


def test_invalid_default_outcomes_are_preserved() -> None:
    """The broker needs their type to reject them."""
    peer = RawPeer().open()
    peer.begin()
    odd = {
        "unknown": Described(ULong(0x9999), []),
        "source": composite("source"),
        "bare": 5,
        "accepted": composite("accepted", symbolic=True),
    }
    found: dict[str, Any] = {}
    for handle, (name, value) in enumerate(odd.items()):
        source = composite("source", address="q", default_outcome=value)
        link = peer.attach(role=RECEIVER, handle=handle, name=name, source=source)
        assert isinstance(link.remote_source, Source)
        found[name] = link.remote_source.default_outcome
    assert found["unknown"] == UnknownState(0x9999, [])
    assert found["source"].descriptor == 0x28 and found["bare"] == UnknownState(None, 5)
    assert found["accepted"].encoded == b"\x00\x53\x24\x45"


def test_refusal_sends_null_terminus_and_detach() -> None:
    pair = Pair().open()
    session, _ = pair.begin()
    error = AmqpError("amqp:not-found", "no such queue")
    sender = session.sender("s", source=SOURCE, target=TARGET)
    receiver = session.receiver("r", source=SOURCE, target=TARGET)
    pair.pump()
    for _, link in expect(pair.server, events.ATTACHED, events.ATTACHED):
        link.refuse(error)
    pair.pump()
    found = expect(pair.client, events.ATTACHED, events.DETACHED, events.ATTACHED, events.DETACHED)
    assert found[1] == (events.DETACHED, sender, True, error)
    assert found[3] == (events.DETACHED, receiver, True, error)
    assert sender.remote_target is None and receiver.remote_source is None
    sender.detach()
    receiver.detach()
    pair.pump()
    assert event_names(pair.server) == ["DETACHED", "DETACHED"]


def test_detach_carries_the_closed_flag() -> None:
    pair = Pair().open()
    session, _ = pair.begin()
    for closed in (False, True):
        link, other = pair.link(session)
        link.detach(closed=closed, error=None)
        link.detach()
        pair.pump()
        assert pair.server.take_events() == [(events.DETACHED, other, closed, None)]
        assert other.attached and not other.remote_attached
        other.detach(closed=closed)
        pair.pump()
        assert pair.client.take_events() == [(events.DETACHED, link, closed, None)]
        assert not session.links and not session.remote_links


def test_handle_is_reused_after_both_detach() -> None:
    pair = Pair().open()
    session, _ = pair.begin()
    first, other = pair.link(session, "first")
    second, _ = pair.link(session, "second")
    assert (first.handle, second.handle) == (0, 1)
    first.detach()
    pair.pump()
    expect(pair.server, events.DETACHED)
    third, _ = pair.link(session, "third")
    assert third.handle == 2, "the peer has not detached yet"
    other.detach()
    pair.pump()
    expect(pair.client, events.DETACHED)
    fourth, far = pair.link(session, "fourth")
    assert fourth.handle == 0
    fourth.send(b"x")
    pair.pump()
    assert [event[1] for event in pair.server.take_events() if event[0] == events.DELIVERED] == [far]


def test_name_is_reusable_after_detach() -> None:
    pair = Pair().open()
    session, _ = pair.begin()
    for _ in range(3):
        link, other = pair.link(session, "same")
        link.detach()
        other_session = other.session
        pair.pump()
        other.detach()
        pair.pump()
        assert event_names(pair.client) == ["DETACHED"] and event_names(pair.server) == ["DETACHED"]
        assert not other_session.links


def test_names_are_unique_per_direction() -> None:
    pair = Pair().open()
    session, _ = pair.begin()
    sender, _ = pair.link(session, "x")
    receiver, _ = pair.link(session, "x", sender=False)
    assert sender.attached and receiver.attached
    with pytest.raises(EngineStateError, match="already attached"):
        session.sender("x", source=SOURCE, target=TARGET)


def test_same_name_attaches_are_matched_in_order() -> None:
    pair = Pair().open()
    session, _ = pair.begin()
    first = session.sender("x", source=SOURCE, target=TARGET)
    first.detach()
    second = session.sender("x", source=SOURCE, target=Target(address="second"))
    pair.pump()
    for event in pair.server.take_events():
        if event[0] == events.ATTACHED:
            event[1].attach()
        else:
            event[1].detach()
    pair.pump()
    assert second.remote_target == Target(address="second")
    assert pair.client.take_events() == [(events.DETACHED, first, True, None), (events.ATTACHED, second)]


def test_handle_in_use_ends_the_session() -> None:
    peer = RawPeer().open()
    peer.begin()
    peer.attach(role=SENDER, name="a")
    [end] = peer.send("attach", name="b", handle=0, role=SENDER, initial_delivery_count=0)
    assert (end.name, end.condition) == ("end", "amqp:session:handle-in-use")


@pytest.mark.parametrize("name", ["flow", "transfer", "detach"])
def test_unattached_handle_ends_the_session(name: str) -> None:
    peer = RawPeer().open()
    peer.begin()
    other = peer.begin(1)
    fields: dict[str, Any] = {"handle": 3}
    if name == "flow":
        fields |= {"next_incoming_id": 0, "incoming_window": 1, "next_outgoing_id": 0, "outgoing_window": 0}
    [end] = peer.send(name, **fields)
    assert (end.name, end.condition) == ("end", "amqp:session:unattached-handle")
    assert "3" in end.description and other.local_open


def test_transfer_from_a_receiver_ends_the_session() -> None:
    peer = RawPeer().open()
    peer.begin()
    peer.attach(role=RECEIVER)
    [end] = peer.send("transfer", handle=0, delivery_id=0, delivery_tag=b"t")
    assert (end.name, end.condition) == ("end", "amqp:not-allowed")


@pytest.mark.parametrize("missing", ["name", "handle", "role"])
def test_attach_without_a_mandatory_field_closes(missing: str) -> None:
    peer = RawPeer().open()
    peer.begin()
    fields: dict[str, Any] = {"name": "x", "handle": 0, "role": RECEIVER}
    del fields[missing]
    [close] = peer.send("attach", **fields)
    assert (close.name, close.condition) == ("close", "amqp:decode-error")
    assert f"attach.{missing} is missing" in close.description


def test_missing_delivery_count_ends_the_session() -> None:
    peer = RawPeer().open()
    peer.begin()
    [end] = peer.send("attach", name="x", handle=0, role=SENDER)
    assert (end.name, end.condition) == ("end", "amqp:invalid-field")


def test_handle_beyond_our_limit_closes() -> None:
    peer = RawPeer().open()
    peer.begin()
    [close] = peer.send("attach", name="x", handle=1 << 20, role=RECEIVER)
    assert close.condition == "amqp:connection:framing-error"


def test_peer_handle_max_is_respected() -> None:
    peer = RawPeer().open()
    peer.send("begin", next_outgoing_id=0, incoming_window=1, outgoing_window=1, handle_max=0)
    [(_, session)] = expect(peer.engine, events.BEGUN)
    session.accept_begin()
    session.sender("a", source=SOURCE, target=TARGET)
    with pytest.raises(EngineStateError, match="1 links"):
        session.sender("b", source=SOURCE, target=TARGET)


@pytest.mark.parametrize("same_session", [True, False])
def test_second_attach_steals_the_link(same_session: bool) -> None:
    peer = RawPeer().open()
    session = peer.begin()
    channel = 0
    if not same_session:
        peer.begin(1)
        channel = 1
    old = peer.attach(role=SENDER)
    frames = peer.send("attach", channel, name="link", handle=5, role=SENDER, initial_delivery_count=0)
    [detach] = frames
    assert (detach.name, detach.condition, detach.closed) == ("detach", "amqp:link:stolen", True)
    assert detach.channel == session.channel
    detached, attached = expect(peer.engine, events.DETACHED, events.ATTACHED)
    assert detached[1] is old and detached[3].condition == "amqp:link:stolen" and attached[1] is not old
    attached[1].attach()
    [attach] = peer.read()
    assert attach.name == "attach"
    # Transfers for the old link are discarded, and its detach is not reported again.
    assert peer.send("transfer", handle=0, delivery_id=0, delivery_tag=b"t") == []
    assert peer.send("detach", handle=0) == [] and peer.events() == []
    assert old.state != attached[1].state


def test_oversize_attach_raises() -> None:
    peer = RawPeer().open(max_frame_size=512)
    session = peer.begin()
    with pytest.raises(EngineStateError, match=r"amqp:frame-size-too-small: attach frame of \d+ bytes.*512"):
        session.sender("n" * 500, source=SOURCE, target=TARGET)
    assert peer.read() == [] and not session.links
    session.sender("n", source=SOURCE, target=TARGET)


def test_oversize_error_is_truncated() -> None:
    peer = RawPeer().open(max_frame_size=512)
    peer.begin()
    link = peer.attach(role=RECEIVER)
    link.detach(error=AmqpError("amqp:internal-error", "é" * 1000, {"more": "x" * 1000}))
    [detach] = peer.read()
    assert len(detach.data) <= 512 and detach.condition == "amqp:internal-error"
    assert detach.description.startswith("é" * 100)


def test_pipelined_attach_and_detach_are_answered() -> None:
    peer = RawPeer().open()
    peer.begin()
    peer.raw(write("attach", name="x", handle=0, role=RECEIVER) + write("detach", handle=0, closed=True))
    attached, detached = expect(peer.engine, events.ATTACHED, events.DETACHED)
    attached[1].attach()
    detached[1].detach()
    assert [frame.name for frame in peer.read()] == ["attach", "detach"]
    assert not attached[1].session.links


@pytest.mark.parametrize("closed", [False, True])
@pytest.mark.parametrize("is_refused", [False, True])
def test_detach_that_is_not_pipelined_follows_the_peers_attach(closed: bool, is_refused: bool) -> None:
    pair = Pair().open()
    session, _ = pair.begin()
    link = session.receiver("l", source=SOURCE, target=TARGET)
    link.detach(closed=closed, pipelined=False)
    assert not link.attached
    pair.pump()
    [(_, other)] = expect(pair.server, events.ATTACHED)
    if is_refused:
        other.refuse(None)
    else:
        other.attach()
    pair.pump()
    assert expect(pair.server, events.DETACHED) == [(events.DETACHED, other, closed, None)]
    other.detach(closed=closed)
    pair.pump()
    expect(pair.client, events.DETACHED)
    assert not session.links


def test_end_replaces_a_detach_that_waits_for_the_peers_attach() -> None:
    pair = Pair().open()
    session = pair.client.begin()
    session.receiver("l", source=SOURCE, target=TARGET).detach(pipelined=False)
    session.end_after_begin()
    pair.pump()
    (_, other_session), (_, other_link) = expect(pair.server, events.BEGUN, events.ATTACHED)
    other_session.accept_begin()
    other_link.attach()
    pair.pump()
    expect(pair.server, events.ENDED)
    other_session.end()
    pair.pump()
    expect(pair.client, events.ENDED)
    assert not pair.client.sessions


def test_invalid_operations_raise() -> None:
    pair = Pair().open()
    session, _ = pair.begin()
    sender, receiver = pair.link(session)
    with pytest.raises(EngineStateError, match="already attached"):
        receiver.attach()
    with pytest.raises(ValueError, match="no credit"):
        for _ in range(101):
            sender.send(b"")
    sender.detach()
    with pytest.raises(EngineStateError, match="detached"):
        sender.send(b"")
    session.end()
    with pytest.raises(EngineStateError, match="ended"):
        session.sender("x", source=SOURCE, target=TARGET)


def test_send_after_remote_detach_is_unsent() -> None:
    pair = Pair().open()
    session, _ = pair.begin()
    link, other = pair.link(session)
    other.detach(error=AmqpError("amqp:internal-error"))
    pair.pump()
    delivery = link.send(b"late")
    assert link.unsent == [delivery] and delivery.id == -1
    pair.pump()
    assert event_names(pair.server) == []


def test_unsettled_map_is_kept_and_answered_empty() -> None:
    peer = RawPeer().open()
    peer.begin()
    link = peer.attach(role=SENDER, unsettled={b"tag": None}, incomplete_unsettled=True)
    assert link.remote.unsettled == {b"tag": None} and link.remote.incomplete_unsettled
    [attach] = [frame for frame in peer.frames if frame.name == "attach"]
    assert attach.unsettled == {}
    link = peer.attach(role=SENDER, handle=1, name="b", source=Raw(b"\x40"))
    assert link.remote.unsettled is None and link.remote_source is None
