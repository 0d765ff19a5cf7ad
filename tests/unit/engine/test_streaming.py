"""Large deliveries: bounded output, streaming and backpressure."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.codec.conditions import EngineStateError
from jmsish.codec.states import ACCEPTED, TransactionalState
from jmsish.engine import events
from jmsish.engine.delivery import Delivery
from jmsish.engine.incoming_stream import UNREAD_LIMIT, IncomingStream
from jmsish.engine.link import Link
from jmsish.engine.transfers import OUTPUT_LIMIT, OutgoingStream
from tests.support.engine.pair import Pair, event_names, expect
from tests.support.protocol.frames import read

FRAME = 4096
WINDOW = 16
PAYLOAD = bytes(range(256)) * 20_000


def linked(*, credit: int = 10, **server: Any) -> tuple[Pair, Link, Link]:
    """A sending link at the client, its receiving end at a server with small frames and a small window."""
    pair = Pair(server={"max_frame_size": FRAME, "incoming_window": WINDOW, **server}).open()
    session, _ = pair.begin()
    sender, receiver = pair.link(session, credit=credit)
    return pair, sender, receiver


def stream(sender: Link, **arguments: Any) -> OutgoingStream:
    return OutgoingStream(sender, **{"state": None, "settled": False, "context": None, **arguments})


def test_pending_output_is_bounded() -> None:
    pair, sender, _ = linked(incoming_window=2048)
    sender.send(PAYLOAD)
    sender.send(b"behind it")
    largest = 0
    received: list[Delivery] = []
    while data := pair.client.take_output():
        largest = max(largest, len(data))
        pair.server.receive(data)
        received += [event[2] for event in pair.server.take_events() if event[0] == events.DELIVERED]
        pair.client.receive(pair.server.take_output())
    assert OUTPUT_LIMIT <= largest <= OUTPUT_LIMIT + FRAME
    assert [delivery.payload for delivery in received] == [PAYLOAD, b"behind it"]


def test_large_messages_of_two_sessions_take_turns() -> None:
    pair, sender, _ = linked(incoming_window=2048)
    second, _ = pair.link(pair.begin()[0], "second")
    for link in (sender, second):
        link.send(PAYLOAD)
    turns = []
    while data := pair.client.take_output():
        turns.append({frame.channel for frame in read(data)})
        pair.server.receive(data)
        pair.client.receive(pair.server.take_output())
    assert turns[:3] == [{0}, {1}, {0}] and len(expect(pair.server, events.DELIVERED, events.DELIVERED)) == 2


def test_large_delivery_uses_one_buffer() -> None:
    pair, sender, receiver = linked(incoming_window=2048)
    delivery = sender.send(PAYLOAD)
    for _ in range(3):
        pair.server.receive(pair.client.take_output())
    current = receiver.current
    assert current is not None and current.buffer is not None and not current.parts
    sender.abort(delivery)
    pair.pump()
    expect(pair.server, events.ABORTED)
    assert current.buffer is None and current.payload == b""
    sender.send(PAYLOAD)
    pair.pump()
    ((_, _, whole),) = expect(pair.server, events.DELIVERED)
    assert whole.payload == PAYLOAD


@pytest.mark.parametrize("head", [0, 1, FRAME - 1, FRAME, 3 * FRAME + 5])
@pytest.mark.parametrize("start", [0, 7])
def test_prefix_and_payload_arrive_joined(head: int, start: int) -> None:
    pair, sender, _ = linked(incoming_window=2048)
    front = bytes([255]) * head
    sender.send_with_prefix(front, PAYLOAD, start, state=None, settled=False, context=None)
    sender.send_with_prefix(front, b"short enough", start, state=None, settled=True, context=None)
    pair.pump()
    large, small = expect(pair.server, events.DELIVERED, events.DELIVERED)
    assert large[2].payload == front + PAYLOAD[start:] and small[2].payload == front + b"short enough"[start:]


def test_parts_are_frames_of_one_delivery() -> None:
    pair, sender, _ = linked()
    out = stream(sender)
    assert sender.credit == 9 and out.max_part_size <= FRAME
    for part, last in ((b"one", False), (b"two", False), (b"", True)):
        assert out.put(part, last)
    pair.pump()
    ((_, _, delivery),) = expect(pair.server, events.DELIVERED)
    assert delivery.payload == b"onetwo" and delivery.id == out.delivery.id
    assert [bool(frame.more) for frame in pair.sent(">", "transfer")] == [True, True, False]
    delivery.link.session.disposition(delivery, ACCEPTED)
    pair.pump()
    assert out.delivery.remote_state == ACCEPTED and event_names(pair.client) == ["DISPOSED"]


def test_largest_part_fits_a_transactional_frame() -> None:
    pair, sender, _ = linked()
    out = stream(sender, state=TransactionalState(bytes(32)), settled=True)
    assert out.put(bytes(out.max_part_size), last=False) and out.put(bytes(out.max_part_size), last=True)
    pair.pump()
    assert all(len(frame.data) <= FRAME for frame in pair.sent(">", "transfer"))
    ((_, _, delivery),) = expect(pair.server, events.DELIVERED)
    assert delivery.remote_settled and delivery.remote_state == TransactionalState(bytes(32))


def test_queued_part_reports_sent() -> None:
    pair, sender, receiver = linked()
    receiver.session.window_paused = True
    out = stream(sender)
    while out.put(bytes(100), last=False):
        pair.pump()
    assert out.waiting and event_names(pair.client) == []
    receiver.session.window_paused = False
    receiver.session.write_flow()
    pair.pump()
    assert not out.waiting and event_names(pair.client) == ["SENT"]
    assert out.put(b"", last=True)
    pair.pump()
    ((_, _, delivery),) = expect(pair.server, events.DELIVERED)
    assert set(delivery.payload) == {0}


def test_stream_does_not_overtake_queued_message() -> None:
    pair, sender, receiver = linked()
    receiver.session.window_paused = True
    sender.send(bytes(FRAME * WINDOW * 2))
    out = stream(sender)
    assert not out.put(b"last", last=True)
    pair.pump()
    receiver.session.window_paused = False
    receiver.session.write_flow()
    pair.pump()
    first, second = expect(pair.server, events.DELIVERED, events.DELIVERED)
    assert second[2].payload == b"last" and len(first[2].payload) == FRAME * WINDOW * 2


def test_abort_before_first_frame_restores_credit() -> None:
    pair, sender, _ = linked()
    out = stream(sender)
    out.abort()
    out.abort()
    pair.pump()
    assert sender.credit == 10 and pair.sent(">", "transfer") == []


@pytest.mark.parametrize("waits", [False, True])
def test_abort_midway_discards_the_delivery(waits: bool) -> None:
    pair, sender, receiver = linked()
    receiver.session.window_paused = waits
    out = stream(sender)
    assert out.put(b"a part", last=False)
    while waits and out.put(b"more", last=False):
        pair.pump()
    out.abort()
    pair.pump()
    receiver.session.window_paused = False
    receiver.session.write_flow()
    pair.pump()
    expect(pair.server, events.ABORTED)
    sender.send(b"after it")
    pair.pump()
    ((_, _, delivery),) = expect(pair.server, events.DELIVERED)
    assert delivery.payload == b"after it" and receiver.session.incoming.keys() == {delivery.id}


def test_abort_after_last_part_does_nothing() -> None:
    pair, sender, _ = linked()
    out = stream(sender)
    out.put(b"all", last=True)
    out.abort()
    pair.pump()
    ((_, _, delivery),) = expect(pair.server, events.DELIVERED)
    assert delivery.payload == b"all"


def test_stream_needs_credit_and_a_link() -> None:
    pair, sender, _ = linked(credit=0)
    with pytest.raises(ValueError, match="no credit"):
        stream(sender)
    sender.detach()
    with pytest.raises(EngineStateError, match="detached"):
        stream(sender)
    pair.pump()


def test_partial_is_reported_once() -> None:
    pair, sender, receiver = linked()
    receiver.stream_threshold = FRAME * 2
    sender.send(bytes(FRAME))
    sender.send(bytes(FRAME * 5))
    pair.pump()
    assert event_names(pair.server) == ["DELIVERED", "PARTIAL", "DELIVERED"]


def test_unread_stream_pauses_the_window() -> None:
    pair, sender, receiver, delivery, incoming = paused_stream()
    session = receiver.session
    receiver.flow(10)
    pair.pump()
    assert session.window_paused and UNREAD_LIMIT <= session.unread <= UNREAD_LIMIT + FRAME * WINDOW
    assert sender.session.remote_left == 0 and not delivery.complete


def paused_stream() -> tuple[Pair, Link, Link, Delivery, IncomingStream]:
    """Send a large delivery and let it arrive until backpressure stops it."""
    pair, sender, receiver = linked()
    receiver.stream_threshold = FRAME // 2
    sender.send(PAYLOAD)
    parts: list[Delivery] = []
    for _ in range(10_000):
        up = pair.client.take_output()
        pair.server.receive(up)
        for event in pair.server.take_events():
            if event[0] == events.PARTIAL:
                parts.append(event[2])
                event[2].stream = IncomingStream(event[2], event[2].parts or ())
        down = pair.server.take_output()
        pair.client.receive(down)
        if not up and not down:
            break
    (delivery,) = parts
    assert delivery.stream is not None
    return pair, sender, receiver, delivery, delivery.stream


def test_reading_completes_the_stream() -> None:
    pair, sender, receiver, delivery, incoming = paused_stream()
    read = bytearray()
    while not delivery.complete or receiver.session.unread:
        read += incoming.take()
        pair.pump()
    assert bytes(read) == PAYLOAD and receiver.session.unread == 0 and not receiver.session.window_paused
    assert event_names(pair.server) == ["ARRIVED"]
    sender.send(b"the next")
    pair.pump()
    assert event_names(pair.server) == ["DELIVERED"]


def test_waiting_reader_is_notified_once() -> None:
    pair, sender, receiver = linked()
    receiver.stream_threshold = 1
    out = stream(sender)
    out.put(b"one", last=False)
    pair.pump()
    ((_, _, delivery),) = expect(pair.server, events.PARTIAL)
    incoming = delivery.stream = IncomingStream(delivery, delivery.parts or ())
    assert incoming.await_more() and incoming.take() == b"one" and incoming.take() == b""
    assert not incoming.await_more()
    out.put(b"two", last=False)
    out.put(b"three", last=False)
    pair.pump()
    assert event_names(pair.server) == ["ARRIVED"] and (incoming.take(), incoming.take()) == (b"two", b"three")


def test_waiter_reopens_the_window() -> None:
    pair, _, receiver, delivery, _ = paused_stream()
    session = receiver.session
    session.set_waiting(True)
    assert not session.window_paused
    pair.pump()
    assert delivery.complete and session.unread == len(PAYLOAD)
    session.set_waiting(False)
    assert session.window_paused


def test_dropped_stream_buffers_nothing() -> None:
    pair, _, receiver, delivery, incoming = paused_stream()
    incoming.drop()
    pair.pump()
    assert delivery.complete and receiver.session.unread == 0 and incoming.take() == b""


def test_stream_completes_after_early_settlement() -> None:
    pair, _, receiver, delivery, incoming = paused_stream()
    receiver.session.disposition(delivery, ACCEPTED)
    incoming.drop()
    pair.pump()
    assert delivery.complete and receiver.current is None and not receiver.session.incoming
    assert event_names(pair.client)[-1] == "DISPOSED"


def test_aborted_stream_is_reported() -> None:
    pair, sender, receiver = linked()
    receiver.stream_threshold = 1
    out = stream(sender)
    out.put(b"one", last=False)
    pair.pump()
    ((_, _, delivery),) = expect(pair.server, events.PARTIAL)
    delivery.stream = IncomingStream(delivery, delivery.parts or ())
    out.abort()
    pair.pump()
    assert event_names(pair.server) == ["ABORTED"] and delivery.aborted
