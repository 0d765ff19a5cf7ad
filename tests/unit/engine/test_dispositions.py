"""Sending and receiving dispositions: ranges, settlement and detached links."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from jmsish.codec.conditions import EngineStateError
from jmsish.codec.states import (
    ACCEPTED,
    MODIFIED_FAILED,
    RELEASED,
    AmqpError,
    Declared,
    DeliveryState,
    Modified,
    Received,
    Rejected,
    TransactionalState,
    UnknownState,
)
from jmsish.engine import events
from jmsish.engine.delivery import Delivery
from jmsish.types import Described, Symbol, ULong
from tests.support.engine.markers import ON_PROTON
from tests.support.engine.pair import Pair, RawPeer, event_names, expect, receiving, sending
from tests.support.protocol.frames import RECEIVER, SENDER, Raw, composite, write


def deliver(peer: RawPeer, count: int, first: int = 0, handle: int = 0) -> list[Delivery]:
    """Send ``count`` transfers to the engine and return their deliveries."""
    for number in range(first, first + count):
        peer.send("transfer", payload=b"m", handle=handle, delivery_id=number, delivery_tag=b"%04d" % number)
    return [event[2] for event in peer.events() if event[0] == events.DELIVERED]


def written_ranges(peer: RawPeer) -> list[tuple[int, int, bool, str]]:
    frames = peer.read()
    assert {frame.name for frame in frames} <= {"disposition"}
    return [
        (
            frame.first,
            frame.first if frame.last is None else frame.last,
            bool(frame.settled),
            frame.state and frame.state.name,
        )
        for frame in frames
    ]


def test_consecutive_dispositions_make_one_range() -> None:
    peer, link = receiving()
    deliveries = deliver(peer, 5)
    for delivery in deliveries:
        link.session.disposition(delivery, ACCEPTED)
    assert not link.session.incoming and all(delivery.settled for delivery in deliveries)
    [frame] = peer.read()
    assert (frame.role, frame.first, frame.last, frame.settled) == (RECEIVER, 0, 4, True)
    if ON_PROTON:
        return  # Only the native engine uses the fixed layout.
    assert frame.data == write("disposition", role=RECEIVER, first=Raw(b"\x70\0\0\0\0"), last=Raw(b"\x70\0\0\0\4"),
                                 settled=True, state=composite("accepted"))  # fmt: skip


def test_range_ends_when_state_or_order_changes() -> None:
    peer, link = receiving()
    d = deliver(peer, 9)
    session = link.session
    session.disposition(d[0], ACCEPTED)
    session.disposition(d[1], ACCEPTED)
    session.disposition(d[2], RELEASED)
    session.disposition(d[3], RELEASED, False)
    session.disposition(d[5], RELEASED, False)
    session.disposition(d[4], RELEASED, False)
    session.disposition(d[7], None)
    session.disposition(d[8], None)
    assert written_ranges(peer) == [
        (0, 1, True, "accepted"),
        (2, 2, True, "released"),
        (3, 3, False, "released"),
        (5, 5, False, "released"),
        (4, 4, False, "released"),
        (7, 7, True, None),
        (8, 8, True, None),
    ]
    assert list(session.incoming) == [3, 4, 5, 6]


def test_equal_states_share_a_range() -> None:
    peer, link = receiving()
    for delivery in deliver(peer, 4):
        link.session.disposition(delivery, TransactionalState(b"t", ACCEPTED))
    assert written_ranges(peer) == [(0, 3, True, "transactional-state")]


def test_ranges_span_links_of_the_session() -> None:
    peer, link = receiving()
    second = peer.attach(role=SENDER, handle=1, name="second")
    second.flow(10)
    peer.read()
    found = deliver(peer, 2) + deliver(peer, 2, 2, handle=1) + deliver(peer, 1, 4)
    for delivery in found:
        link.session.disposition(delivery, ACCEPTED)
    assert written_ranges(peer) == [(0, 4, True, "accepted")]


def test_dispositions_precede_later_frames() -> None:
    peer, link = receiving()
    sender = peer.attach(role=RECEIVER, handle=1, name="out")
    peer.send("flow", next_incoming_id=0, incoming_window=99, next_outgoing_id=0, outgoing_window=0, handle=1,
              delivery_count=0, link_credit=9)  # fmt: skip
    d = deliver(peer, 4)
    session = link.session
    for delivery, act in zip(
        d,
        (lambda: sender.send(b"fast"), lambda: sender.send(b"general", tag=b"t"), lambda: link.flow(5), link.detach),
        strict=True,
    ):
        session.disposition(delivery, ACCEPTED)
        act()
    assert [frame.name for frame in peer.read()] == [
        "disposition", "transfer", "disposition", "transfer", "disposition", "flow", "disposition", "detach",
    ]  # fmt: skip


STATES: list[DeliveryState | None] = [
    ACCEPTED,
    RELEASED,
    Rejected(),
    Rejected(AmqpError("amqp:decode-error", "bad", {"key": [1, b"2", None]})),
    MODIFIED_FAILED,
    Modified(undeliverable_here=True),
    Modified(True, True, {"x-opt-reason": "so"}),
    Received(1, 1 << 40),
    Declared(b"\0" * 32),
    TransactionalState(b"id"),
    TransactionalState(b"id", Rejected(AmqpError("a:b", "é" * 100))),
    UnknownState(ULong(0x99), [1]),
    UnknownState(Symbol("com.example:state"), {"a": True}),
    None,
]


@pytest.mark.parametrize("state", STATES, ids=repr)
@pytest.mark.parametrize("settled", [False, True])
def test_every_state_round_trips(state: DeliveryState | None, settled: bool) -> None:
    pair = Pair().open()
    session, other = pair.begin()
    link, _ = pair.link(session)
    sent = link.send(b"m")
    pair.pump()
    [(_, _, delivery)] = expect(pair.server, events.DELIVERED)
    other.disposition(delivery, state, settled)
    pair.pump()
    assert pair.client.take_events() == [(events.DISPOSED, session, [sent], state, settled, False)]
    assert sent.remote_state == state and sent.remote_settled == settled and not sent.settled
    assert bool(session.outgoing) == bool(other.incoming) == (not settled)


def test_oversize_state_raises() -> None:
    peer = RawPeer().open(max_frame_size=512)
    peer.begin()
    link = peer.attach(role=SENDER)
    link.flow(5)
    peer.read()
    [delivery] = deliver(peer, 1)
    with pytest.raises(EngineStateError, match="frame-size-too-small"):
        link.session.disposition(delivery, Rejected(AmqpError("a:b", "x" * 600)))
    assert not delivery.settled and link.session.incoming
    link.session.disposition(delivery, Rejected(AmqpError("a:b", "x" * 300)))
    assert written_ranges(peer) == [(0, 0, True, "rejected")]


def test_receiver_settles_second() -> None:
    pair = Pair().open()
    session, other = pair.begin()
    link, _ = pair.link(session, rcv_settle_mode=1)
    sent = link.send(b"m")
    pair.pump()
    [(_, _, delivery)] = expect(pair.server, events.DELIVERED)
    other.disposition(delivery, ACCEPTED, False)
    pair.pump()
    expect(pair.client, events.DISPOSED)
    assert sent.remote_state is ACCEPTED and not sent.remote_settled
    session.disposition(sent, ACCEPTED, True)
    pair.pump()
    assert pair.server.take_events() == [(events.DISPOSED, other, [delivery], ACCEPTED, True, True)]
    assert not session.outgoing and not other.incoming
    other.disposition(delivery, ACCEPTED, True)
    pair.pump()
    assert event_names(pair.client) == [], "the sender has settled: no disposition is needed"


def test_settling_twice_raises_unless_peer_settled() -> None:
    pair = Pair().open()
    session, other = pair.begin()
    link, _ = pair.link(session)
    one, two = link.send(b"1"), link.send(b"2", settled=True)
    pair.pump()
    first, second = (event[2] for event in pair.server.take_events())
    other.disposition(first, ACCEPTED)
    with pytest.raises(EngineStateError, match="already settled"):
        other.disposition(first, RELEASED)
    other.disposition(second, ACCEPTED)
    pair.pump()
    session.disposition(one, ACCEPTED)
    with pytest.raises(EngineStateError, match="already settled"):
        session.disposition(two, ACCEPTED)


def disposition(first: int, last: int | None, **fields: Any) -> bytes:
    fields = {"role": RECEIVER, "settled": True, "state": composite("accepted"), **fields}
    return write("disposition", first=first, last=last, **fields)


def test_range_with_gaps_gives_one_event() -> None:
    peer, link = sending()
    sent = [link.send(b"%d" % number, settled=number % 3 == 0) for number in range(10)]
    peer.raw(disposition(2, 7))
    [(_, session, found, state, settled, role)] = expect(peer.engine, events.DISPOSED)
    assert found == [sent[2], sent[4], sent[5], sent[7]]
    assert state is ACCEPTED and settled and not role and session is link.session
    assert list(session.outgoing) == [1, 8]
    peer.raw(disposition(2, 7))
    assert peer.events() == [], "nothing of it is unsettled"


@pytest.mark.parametrize(
    ("first", "last", "expected"),
    [
        (0, None, [0]),
        (3, 3, [3]),
        (0, 4, [0, 1, 2, 3, 4]),
        (0, 0x7FFFFFFF, [0, 1, 2, 3, 4]),
        (0, 0xFFFFFFFF, [0, 1, 2, 3, 4]),
        (2, 0xFFFFFFF0, [2, 3, 4]),
        (0xFFFFFFF0, 1, [0, 1]),
        (100, 200, []),
    ],
)
def test_range_selects_unsettled_deliveries(first: int, last: int | None, expected: list[int]) -> None:
    peer, link = sending()
    for _ in range(5):
        link.send(b"m")
    peer.raw(disposition(first, last))
    found = [delivery.id for event in peer.events() for delivery in event[2]]
    assert found == expected and peer.engine.error is None


def test_backwards_range_ends_the_session() -> None:
    peer, link = sending()
    for _ in range(5):
        link.send(b"m")
    peer.read()
    [end] = peer.raw(disposition(4, 2))
    assert (end.name, end.condition) == ("end", "amqp:invalid-field")
    assert len(link.session.outgoing) == 5


@pytest.mark.parametrize(
    "fields",
    [
        {"last": None},
        {"first": Raw(b"\x70\0\0\0\1"), "last": Raw(b"\x70\0\0\0\1")},
        {"first": Raw(b"\x70\0\0\0\1"), "last": Raw(b"\x70\0\0\0\1"), "batchable": True},
        {"first": Raw(b"\x70\0\0\0\1"), "last": Raw(b"\x70\0\0\0\1"), "settled": Raw(b"\x56\x01")},
        {"first": Raw(b"\x70\0\0\0\1"), "last": Raw(b"\x52\1")},
        {"state": composite("accepted", wide=True)},
        {"state": Raw(b"\x00\x80\0\0\0\0\0\0\0\x24\x45")},
        {"state": Raw(b"\x00\x53\x24\xc0\x01\x00")},
        {"state": Raw(b"\x00\x53\x24\xd0\0\0\0\4\0\0\0\0")},
        {"state": composite("accepted", symbolic=True)},
    ],
)
@pytest.mark.parametrize("wide", [False, True])
@pytest.mark.parametrize("symbolic", [False, True])
def test_all_disposition_encodings_are_accepted(fields: dict[str, Any], wide: bool, symbolic: bool) -> None:
    peer, link = sending()
    sent = [link.send(b"m") for _ in range(3)]
    fields = {"role": RECEIVER, "first": 1, "last": 1, "settled": True, "state": composite("accepted"), **fields}
    peer.raw(write("disposition", wide=wide, symbolic=symbolic, **fields))
    assert peer.events() == [(events.DISPOSED, link.session, [sent[1]], ACCEPTED, True, False)]


@pytest.mark.parametrize("missing", ["role", "first"])
def test_missing_mandatory_field_closes(missing: str) -> None:
    peer, _ = sending()
    fields: dict[str, Any] = {"role": RECEIVER, "first": 0}
    del fields[missing]
    [close] = peer.send("disposition", **fields)
    assert close.condition == "amqp:decode-error" and f"disposition.{missing} is missing" in close.description


def test_settled_without_a_state() -> None:
    peer, link = sending()
    sent = link.send(b"m")
    peer.raw(disposition(0, 0, state=None))
    assert peer.events() == [(events.DISPOSED, link.session, [sent], None, True, False)]


def test_states_may_change_until_settled() -> None:
    peer, link = sending()
    sent = link.send(b"m")
    peer.raw(disposition(0, 0, settled=False, state=composite("received", section_number=1, section_offset=0)))
    assert sent.remote_state == Received(1, 0)
    peer.raw(disposition(0, 0, settled=None, state=Described(ULong(0x27), [True])))
    assert sent.remote_state == MODIFIED_FAILED and not sent.remote_settled
    peer.raw(disposition(0, 0))
    assert sent.remote_state is ACCEPTED and sent.remote_settled
    assert event_names(peer.engine) == ["DISPOSED"] * 3


def test_dispositions_reach_deliveries_of_a_detached_link() -> None:
    """This holds even after a new link takes the same name."""
    peer, link = sending()
    sent = link.send(b"m")
    peer.send("detach", handle=0, closed=True)
    link.detach()
    expect(peer.engine, events.DETACHED)
    again = peer.attach(role=RECEIVER, handle=0)
    assert again is not link
    peer.events()
    peer.raw(disposition(0, 0, state=composite("released")))
    assert peer.events() == [(events.DISPOSED, link.session, [sent], RELEASED, True, False)]


def test_deliveries_can_be_settled_after_detach() -> None:
    peer, link = receiving()
    one, two = deliver(peer, 2)
    peer.send("detach", handle=0)
    link.detach()
    peer.read()
    link.session.disposition(one, RELEASED)
    link.session.forget(two)
    link.session.forget(two)
    assert not link.session.incoming
    assert written_ranges(peer) == [(0, 0, True, "released")]


def test_sender_can_settle_an_incomplete_delivery() -> None:
    peer, link = receiving()
    peer.send("transfer", payload=b"a", handle=0, delivery_id=0, delivery_tag=b"t", more=True)
    peer.raw(disposition(0, 0, role=SENDER))
    assert peer.events() == [], "it is reported when it is whole"
    peer.send("transfer", payload=b"b", handle=0)
    [(_, _, delivery)] = expect(peer.engine, events.DELIVERED)
    assert delivery.remote_settled and not link.session.incoming


def test_small_ranges_work_with_many_unsettled() -> None:
    peer, link = sending(credit=20_000, window=20_000)
    for _ in range(10_000):
        link.send(b"m")
    for number in range(0, 10_000, 2):
        peer.raw(disposition(number, number))
    for number in range(9_999, 0, -2):
        peer.raw(disposition(number, number + 1))
    assert not link.session.outgoing
    assert len(peer.events()) == 10_000


def single_disposition(number, outcome="accepted", settled=True):
    wide = Raw(b"\x70" + number.to_bytes(4, "big"))
    return write("disposition", role=RECEIVER, first=wide, last=wide, settled=settled, state=composite(outcome))


def reported_outcomes(reads):
    peer, link = sending()
    for _ in range(8):
        link.send(b"m")
    peer.read()
    for data in reads:
        assert peer.raw(data) == []
    return [[(delivery.id, *event[3:]) for delivery in event[2]] for event in peer.events()]


def test_consecutive_frames_are_merged_until_the_outcome_changes():
    frames = [single_disposition(number, "released" if number == 3 else "accepted") for number in (0, 1, 2, 3, 4, 5, 7)]
    reported = reported_outcomes([b"".join(frames)])
    assert [[outcome[0] for outcome in event] for event in reported] == [[0, 1, 2], [3], [4, 5], [7]]


RUNS = st.tuples(
    st.integers(0, 8) | st.just(2**32 - 2), st.integers(1, 5), st.sampled_from(["accepted", "released"]), st.booleans()
)


@given(runs=st.lists(RUNS, max_size=5), cut=st.integers(0, 200))
def test_merged_frames_report_the_same_outcomes_as_separate_ones(runs, cut):
    frames = [single_disposition((first + n) % 2**32, *rest) for first, count, *rest in runs for n in range(count)]
    data = b"".join(frames)
    assert sum(reported_outcomes([data[:cut], data[cut:]]), []) == sum(reported_outcomes(frames), [])
