"""Receiver limits: max-message-size, transfers after detach, and fragmented input."""

from __future__ import annotations

import tracemalloc

import pytest

from jmsish.engine import events
from jmsish.engine.incoming_stream import IncomingStream
from tests.support.engine.pair import Pair, RawPeer, create_engine, event_names, expect, receiving
from tests.support.protocol.frames import RECEIVER, SENDER, read, write


def test_transfers_after_detach_are_discarded() -> None:
    peer, link = receiving(incoming_window=8)
    other = peer.attach(role=SENDER, handle=1, name="other")
    other.flow(100)
    link.detach()
    peer.read()
    for number in range(50):
        more = number % 2 == 0
        frames = peer.send("transfer", payload=b"x" * 100, handle=0, delivery_id=number, delivery_tag=b"t", more=more)
        assert {frame.name for frame in frames} <= {"flow"}
    peer.send("transfer", payload=b"y", handle=1, delivery_id=50, delivery_tag=b"u")
    [(_, where, _)] = expect(peer.engine, events.DELIVERED)
    assert where is other and link.discarded == 5000 and peer.engine.error is None
    peer.send("detach", handle=0)
    assert event_names(peer.engine) == ["DETACHED"]


def test_exceeding_the_discard_limit_closes() -> None:
    peer, link = receiving(discard_limit=1000)
    link.detach()
    peer.read()
    frames = []
    for number in range(20):
        frames += peer.send("transfer", payload=b"x" * 100, handle=0, delivery_id=number, delivery_tag=b"t")
    [close] = frames
    assert (close.name, close.condition) == ("close", "amqp:resource-limit-exceeded")


def test_detach_drops_an_incomplete_delivery() -> None:
    peer, link = receiving()
    peer.send("transfer", payload=b"a", handle=0, delivery_id=0, delivery_tag=b"t", more=True)
    peer.send("detach", handle=0, closed=True)
    assert event_names(peer.engine) == ["DETACHED"] and not link.session.incoming and link.current is None


@pytest.mark.parametrize(("size", "oversize"), [(999, False), (1000, False), (1001, True)])
@pytest.mark.parametrize("frames", [1, 2, 7])
@pytest.mark.parametrize("settled", [False, True])
def test_message_size_limit_is_exact(size: int, oversize: bool, frames: int, settled: bool) -> None:
    peer, link = receiving(max_message_size=1000)
    step = -(-size // frames)
    for number in range(frames):
        peer.send(
            "transfer", payload=b"x" * min(step, size - step * number), handle=0, delivery_id=0, delivery_tag=b"tttt",
            settled=settled, more=number < frames - 1,
        )  # fmt: skip
    expected = events.OVERSIZE if oversize else events.DELIVERED
    [(_, _, delivery)] = expect(peer.engine, expected)
    assert delivery.oversize == oversize and len(delivery.payload) == (0 if oversize else size)


def test_oversize_message_is_not_buffered() -> None:
    peer, link = receiving(max_message_size=1 << 20, incoming_window=10)
    peer.send("transfer", payload=b"a", handle=0, delivery_id=0, delivery_tag=b"t", more=True)
    chunk = write("transfer", 0, bytes(100_000), handle=0, more=True)
    tracemalloc.start()
    try:
        for _ in range(300):
            peer.raw(chunk)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 4 << 20
    [(_, where, delivery)] = expect(peer.engine, events.OVERSIZE)
    assert where is link and not delivery.complete and link.session.incoming == {0: delivery}
    peer.send("transfer", handle=0)
    assert peer.events() == [(events.OVERSIZE_ENDED, link, delivery)] and delivery.complete
    peer.send("transfer", payload=b"next", handle=0, delivery_id=1, delivery_tag=b"u")
    assert event_names(peer.engine) == ["DELIVERED"]


def test_oversize_delivery_may_be_aborted() -> None:
    peer, link = receiving(max_message_size=10)
    peer.send("transfer", payload=b"x" * 11, handle=0, delivery_id=0, delivery_tag=b"t", more=True)
    peer.send("transfer", handle=0, aborted=True)
    assert event_names(peer.engine) == ["OVERSIZE", "ABORTED"] and link.current is None


def test_connection_limit_applies_to_peer_links() -> None:
    peer = RawPeer().open()
    peer.engine.limit_message_size(1000, [])
    peer.begin()
    peer.send("attach", name="link", handle=0, role=SENDER, initial_delivery_count=0)
    peer.send("transfer", payload=b"x" * 1001, handle=0, delivery_id=0, delivery_tag=b"t")
    peer.send("attach", name="back", handle=1, role=RECEIVER)
    [(_, link), (kind, where, delivery), (_, back)] = peer.events()
    assert (kind, where) == (events.OVERSIZE, link) and delivery.complete and not delivery.payload
    link.attach()
    back.attach()
    assert [frame.fields.get("max_message_size") for frame in peer.read()] == [1000, None]
    own = link.session.receiver("own", source=None, target=None)
    assert own.max_message_size == 0


def test_late_limit_applies_to_pipelined_transfers() -> None:
    peer, link = receiving()
    other = peer.attach(role=SENDER, handle=1, name="other")
    other.flow(10)
    for number, size in enumerate((10, 11)):
        peer.send("transfer", payload=b"x" * size, handle=0, delivery_id=number, delivery_tag=b"%d" % number)
    peer.send("transfer", payload=b"x" * 6, handle=1, delivery_id=2, delivery_tag=b"2", more=True)
    peer.send("transfer", payload=b"x" * 6, handle=1, more=True)
    for number, size in ((3, 10), (4, 11)):  # The second exceeds the limit before it is aborted.
        peer.send("transfer", payload=b"x" * size, handle=0, delivery_id=number, delivery_tag=b"a", more=True)
        peer.send("transfer", handle=0, aborted=True)
    peer.send("transfer", payload=b"x" * 6, handle=0, delivery_id=5, delivery_tag=b"5", more=True)
    pending = peer.events()
    peer.engine.limit_message_size(10, pending)
    assert [(events.NAMES[kind], where is link, delivery.id) for kind, where, delivery in pending] == [
        ("DELIVERED", True, 0), ("OVERSIZE", True, 1), ("ABORTED", True, 3), ("OVERSIZE", True, 4),
        ("OVERSIZE", False, 2),
    ]  # fmt: skip
    peer.send("transfer", payload=b"x" * 4, handle=0)
    peer.send("transfer", payload=b"x" * 5, handle=0, delivery_id=6, delivery_tag=b"6", more=True)
    peer.send("transfer", payload=b"x" * 6, handle=0)
    assert event_names(peer.engine) == ["DELIVERED", "OVERSIZE"]


def test_zero_limit_accepts_any_size() -> None:
    peer, _ = receiving()
    peer.send("transfer", payload=b"x" * 100_000, handle=0, delivery_id=0, delivery_tag=b"t")
    pending = peer.events()
    peer.engine.limit_message_size(0, pending)
    assert [event[0] for event in pending] == [events.DELIVERED]


def test_discard_limit_is_reported_once() -> None:
    peer, link = receiving(max_message_size=10, discard_limit=1000)
    peer.send("transfer", payload=b"x" * 11, handle=0, delivery_id=0, delivery_tag=b"t", more=True)
    assert event_names(peer.engine) == ["OVERSIZE"]
    for _ in range(20):
        peer.send("transfer", payload=b"x" * 100, handle=0, more=True)
    [(_, _, delivery)] = expect(peer.engine, events.OVERSIZE_ENDED)
    assert not delivery.complete
    peer.send("transfer", handle=0)
    assert event_names(peer.engine) == ["OVERSIZE_ENDED"] and delivery.complete


@pytest.mark.parametrize(("size", "count"), [(0, 5_000), (2, 5_000), (2, 499)])
def test_tiny_frames_have_no_memory_overhead(size: int, count: int) -> None:
    peer, link = receiving(max_message_size=1 << 20, incoming_window=1000)
    peer.send("transfer", payload=b"a", handle=0, delivery_id=0, delivery_tag=b"t", more=True)
    frames = write("transfer", 0, b"x" * size, handle=0, more=True) * 499
    peer.raw(frames)
    tracemalloc.start()
    try:
        for _ in range(count // 499):
            peer.raw(frames)
            peer.frames.clear()
        current, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert current < 2 * size * count + 25_000 and peak < 2 * size * count + 150_000
    peer.send("transfer", payload=b"b", handle=0)
    [(_, _, delivery)] = expect(peer.engine, events.DELIVERED)
    assert delivery.payload == b"a" + b"x" * (size * 499 * (1 + count // 499)) + b"b"


@pytest.mark.parametrize("limit", [2**31, 2**32, 2**63 - 1, 2**64 - 1])
def test_limits_beyond_31_bits_work(limit: int) -> None:
    peer, link = receiving(max_message_size=limit)
    assert peer.frames[-2].max_message_size == limit
    for more in (True, False):
        peer.send("transfer", payload=b"x" * 2000, handle=0, delivery_id=0, delivery_tag=b"tttt", more=more)
    peer.send("transfer", payload=b"x" * 2000, handle=0, delivery_id=1, delivery_tag=b"uuuu")
    assert [len(event[2].payload) for event in peer.events()] == [4000, 2000]


def test_size_limit_applies_to_streams() -> None:
    peer, link = receiving(max_message_size=1000)
    peer.send("transfer", payload=b"x" * 500, handle=0, delivery_id=0, delivery_tag=b"t", more=True)
    delivery = link.current
    assert delivery is not None and delivery.parts is not None
    delivery.stream, delivery.parts = IncomingStream(delivery, delivery.parts), None
    peer.send("transfer", payload=b"x" * 500, handle=0, more=True)
    assert link.session.unread == 1000 and not peer.events()
    peer.send("transfer", payload=b"x", handle=0, more=True)
    assert event_names(peer.engine) == ["OVERSIZE"] and link.session.unread == 0 and delivery.stream.dropped


@pytest.mark.parametrize("step", [1, 2, 3, 7, 28, 29, 30, 64, 1000])
def test_input_splits_do_not_change_events(step: int) -> None:
    pair = Pair().open()
    session, _ = pair.begin()
    link, _ = pair.link(session)
    for size in (0, 1, 28, 29, 100, 3000):
        link.send(b"x" * size)
        link.send(b"y" * size, tag=b"general")
    data = pair.client.take_output()
    for begin in range(0, len(data), step):
        pair.server.receive(data[begin : begin + step])
    sizes = [len(event[2].payload) for event in pair.server.take_events()]
    assert sizes == [size for size in (0, 1, 28, 29, 100, 3000) for _ in range(2)]


def test_receive_accepts_any_buffer() -> None:
    engine = create_engine(server=True, container_id="s")
    engine.receive(bytearray(b"AMQP\x00\x01\x00\x00"))
    engine.receive(memoryview(write("open", container_id="c")))
    assert event_names(engine) == ["OPENED"] and read(engine.take_output())[0].name == "header"
