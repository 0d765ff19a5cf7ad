"""Limits on the time and memory that one peer can consume, for clients and brokers."""

from __future__ import annotations

import tracemalloc
from struct import pack

import pytest

from jmsish.codec import DecodeError, decode, decode_plain
from jmsish.engine import events
from jmsish.engine.limits import Limits
from jmsish.engine.session import EngineSession
from tests.support.engine.pair import RawPeer, create_engine, event_names
from tests.support.protocol.frames import RECEIVER, SENDER, Frame, composite, read, write

LIMIT = "amqp:resource-limit-exceeded"
BOTH = pytest.mark.parametrize("server", [True, False], ids=["broker", "client"])


class LimitedPeer:
    """Sends raw frames to an engine that has the given limits."""

    def __init__(self, server: bool, **limits: object) -> None:
        self.engine = create_engine(server=server, container_id="ours", limits=Limits(**limits))  # type: ignore[arg-type]
        if not server:
            self.engine.open()
        self.engine.receive(b"AMQP\x00\x01\x00\x00")
        self.send("open", container_id="x", max_frame_size=100_000)
        if server:
            self.engine.open()
        self.read_names()

    def send(self, frame: str, channel: int = 0, payload: bytes = b"", /, **fields: object) -> None:
        self.engine.receive(write(frame, channel, payload, **fields))

    def read_names(self) -> list[str]:
        return [frame.name for frame in read(self.engine.take_output())]

    def close(self) -> tuple[str, str | None]:
        """Return the condition and description of the engine's close frame."""
        [*_, last] = read(self.engine.take_output())
        assert last.name == "close" and self.engine.closed
        assert self.engine.error is not None
        return last.condition, self.engine.error.description

    def begin(self, channel: int = 0) -> None:
        self.send("begin", channel, next_outgoing_id=0, incoming_window=100, outgoing_window=100)
        for event in self.engine.take_events():
            if event[0] == events.BEGUN:
                event[1].accept_begin()
        self.read_names()

    def attach(self, handle: int, channel: int = 0) -> None:
        self.send(
            "attach", channel, name=f"l{channel}.{handle}", handle=handle, role=RECEIVER,
            source=composite("source", address="q"), target=composite("target"),
        )  # fmt: skip


@BOTH
def test_trickled_frame_times_out(server: bool) -> None:
    peer = LimitedPeer(server, frame_timeout=10.0)
    peer.engine.receive(pack(">I", 1000))
    assert peer.engine.tick(100.0) == 110.0
    for number in range(9):
        peer.engine.receive(b"\x02")
        assert peer.engine.tick(101.0 + number) == 110.0
    peer.engine.tick(110.0)
    assert peer.close() == (LIMIT, "a frame was not completed within 10 s")


@BOTH
def test_frame_timeout_restarts_for_each_frame(server: bool) -> None:
    peer = LimitedPeer(server, frame_timeout=10.0)
    empty = b"\x00\x00\x00\x08\x02\x00\x00\x00"
    peer.engine.receive(empty[:5])
    assert peer.engine.tick(0.0) == 10.0
    peer.engine.receive(empty[5:] + empty[:3])
    assert peer.engine.tick(9.0) == 19.0
    peer.engine.receive(empty[3:])
    assert peer.engine.tick(18.0) is None and peer.engine.tick(1000.0) is None and peer.engine.error is None


@BOTH
def test_frame_timeout_can_be_disabled(server: bool) -> None:
    peer = LimitedPeer(server, frame_timeout=None)
    peer.engine.receive(b"\x00")
    assert peer.engine.tick(0.0) is None and peer.engine.tick(1e9) is None


def test_partial_input_does_not_extend_open_timeout() -> None:
    engine = create_engine(server=True, container_id="ours", opening_timeout=10.0)
    for now, data in enumerate((b"AMQP", b"\x00\x01\x00\x00", b"\x00\x00", b"\x01")):
        engine.receive(data)
        assert engine.tick(float(now)) == 10.0
    engine.tick(10.0)
    assert engine.error is not None and "did not open the connection within 10 s" in str(engine.error)


@pytest.mark.parametrize(("milliseconds", "accepted"), [(1, False), (99, False), (100, True), (0, True)])
@BOTH
def test_tiny_idle_timeout_is_rejected(server: bool, milliseconds: int, accepted: bool) -> None:
    """Part 2, 2.4.5: close "using a close frame with an error explaining why"."""
    engine = create_engine(server=server, container_id="ours")
    if not server:
        engine.open()
    engine.receive(b"AMQP\x00\x01\x00\x00" + write("open", container_id="x", idle_time_out=milliseconds))
    frames = read(engine.take_output())
    if accepted:
        assert engine.error is None
    else:
        assert frames[-1].name == "close" and frames[-1].condition == "amqp:not-allowed"
        assert f"{milliseconds} ms is below the minimum of 100" in str(engine.error)


@BOTH
def test_link_limit_spans_sessions(server: bool) -> None:
    """Refused links count until the peer detaches them."""
    peer = LimitedPeer(server, max_links=10)
    peer.begin(0)
    peer.begin(1)
    for handle in range(5):
        peer.attach(handle, 0)
        peer.attach(handle, 1)
    peer.send("detach", 1, handle=4, closed=True)
    peer.attach(7, 0)
    assert peer.engine.error is None
    for event in peer.engine.take_events():
        if event[0] == events.ATTACHED:
            event[1].refuse(None)
    peer.attach(8, 0)
    assert peer.close() == (LIMIT, "more than 10 links are attached")


@BOTH
def test_ended_session_frees_its_link_quota(server: bool) -> None:
    peer = LimitedPeer(server, max_links=3)
    for _ in range(10):
        peer.begin()
        for handle in range(3):
            peer.attach(handle)
        peer.send("end")
        for event in peer.engine.take_events():
            if event[0] == events.ENDED:
                event[1].end()
                event[1].dispose()
        peer.read_names()
    assert peer.engine.error is None and peer.engine.remote_link_count == 0


@BOTH
def test_unread_echo_replies_are_bounded(server: bool) -> None:
    peer = LimitedPeer(server, max_reply_bytes=10_000)
    peer.begin()
    echo = write("flow", incoming_window=100, next_outgoing_id=0, outgoing_window=100, next_incoming_id=0, echo=True)
    for _ in range(2000):
        peer.engine.receive(echo)
        if peer.engine.error is not None:
            break
    assert peer.engine.out_size < 12_000
    assert peer.close() == (LIMIT, "the peer requested more than 10000 bytes of replies without reading them")


@BOTH
def test_read_echo_replies_are_unlimited(server: bool) -> None:
    peer = LimitedPeer(server, max_reply_bytes=1000)
    peer.begin()
    for _ in range(1000):
        peer.send("flow", incoming_window=9, next_outgoing_id=0, outgoing_window=9, next_incoming_id=0, echo=True)
        assert peer.read_names() == ["flow"]


@BOTH
def test_empty_frames_use_no_memory(server: bool) -> None:
    peer = LimitedPeer(server)
    frames = b"\x00\x00\x00\x08\x02\x00\x00\x00" * 1000
    tracemalloc.start()
    try:
        for _ in range(100):
            peer.engine.receive(frames)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 1 << 20 and peer.engine.error is None and event_names(peer.engine) == ["OPENED"]


def test_repeated_open_fails_once() -> None:
    engine = create_engine(server=True, container_id="ours")
    engine.receive(b"AMQP\x00\x01\x00\x00" + write("open", container_id="x") * 1000)
    assert (
        event_names(engine) == ["OPENED", "FAILED"]
        and str(engine.error) == "amqp:not-allowed: received open a second time"
    )


def test_channel_above_channel_max_closes() -> None:
    peer = LimitedPeer(True)
    peer.send("begin", 4096, next_outgoing_id=0, incoming_window=1, outgoing_window=1)
    assert peer.close()[0] == "amqp:connection:framing-error"


def wide_range(settled: bool, state: str | None = None, first: int = 0, last: int = 0x7FFFFFFF) -> bytes:
    return write(
        "disposition", role=RECEIVER, first=first, last=last, settled=settled, state=state and composite(state)
    )


def with_unsettled(count: int) -> tuple[RawPeer, EngineSession]:
    """Return a peer and a session with ``count`` unsettled outgoing deliveries."""
    peer = RawPeer().open()
    session = peer.begin(incoming_window=1 << 20)
    peer.send("attach", name="r", handle=0, role=RECEIVER, source=composite("source", address="q"),
              target=composite("target"))  # fmt: skip
    [(_, link)] = [event for event in peer.events() if event[0] == events.ATTACHED]
    link.attach()
    peer.send("flow", handle=0, delivery_count=0, link_credit=count, next_incoming_id=0, incoming_window=1 << 20,
              next_outgoing_id=0, outgoing_window=1)  # fmt: skip
    for _ in range(count):
        link.send(b"\x00\x53\x77\x40")
    peer.read()
    return peer, session


def test_repeated_unsettled_ranges_end_the_session() -> None:
    peer, session = with_unsettled(5000)
    replies: list[Frame] = []
    times = 0
    while not replies:
        replies, times = peer.raw(wide_range(False)), times + 1
    [end] = replies
    assert 4 <= times < 10 and end.name == "end" and end.condition == LIMIT
    assert "without settling them" in end.description and peer.engine.error is None


def test_cumulative_settlement_is_allowed() -> None:
    """Simple clients always settle from the first delivery-id."""
    peer, session = with_unsettled(3000)
    for last in range(3000):
        assert peer.raw(wide_range(True, "accepted", 0, last)) == []
    assert not session.outgoing


def test_full_id_range_settles_everything() -> None:
    peer, session = with_unsettled(10)
    peer.raw(wide_range(True, "accepted", 0, 0xFFFFFFFF))
    assert not session.outgoing


@pytest.mark.parametrize(("first", "last", "left"), [(3, 1 << 20, [0, 1, 2]), (1 << 30, 1 << 31, list(range(10)))])
def test_range_may_extend_past_the_last_delivery(first: int, last: int, left: list[int]) -> None:
    peer, session = with_unsettled(10)
    peer.raw(wide_range(True, "accepted", first, last))
    assert list(session.outgoing) == left


def test_incomplete_messages_share_a_limit() -> None:
    peer = LimitedPeer(True, max_unfinished=100_000)
    peer.begin()
    part = b"\x00\x53\x75\xb0\x7f\xff\xff\xff" + bytes(992)
    for handle in range(200):
        peer.send("attach", name=f"s{handle}", handle=handle, role=SENDER, initial_delivery_count=0,
                 source=composite("source"), target=composite("target", address="q"))  # fmt: skip
        for event in peer.engine.take_events():
            if event[0] == events.ATTACHED:
                event[1].attach(source=None, target=None)
                event[1].flow(10)
        peer.read_names()
        peer.send("transfer", 0, part, handle=handle, delivery_id=handle, delivery_tag=b"t", more=True)
        if peer.engine.error is not None:
            break
    assert 100 < handle < 115
    condition, text = peer.close()
    assert condition == LIMIT and text is not None and "incomplete messages" in text


def test_largest_and_completed_messages_are_exempt() -> None:
    peer = LimitedPeer(True, max_unfinished=10_000)
    peer.begin()
    for handle in range(2):
        peer.send("attach", name=f"s{handle}", handle=handle, role=SENDER, initial_delivery_count=0,
                 source=composite("source"), target=composite("target", address="q"))  # fmt: skip
    for event in peer.engine.take_events():
        if event[0] == events.ATTACHED:
            event[1].attach(source=None, target=None)
            event[1].flow(1000)
    for number in range(100):
        peer.send("transfer", 0, bytes(5000), handle=0, delivery_id=0, delivery_tag=b"t", more=True)
        for last in (False, True):
            peer.send("transfer", 0, bytes(5000), handle=1, delivery_id=1 + number, delivery_tag=b"u", more=not last,
                     settled=True)  # fmt: skip
    assert peer.engine.error is None


def zero_width_arrays(count: int, elements: int, code: int) -> bytes:
    one = b"\xe0" + bytes((2, elements, code))
    return b"\xd0" + pack(">II", 4 + count * len(one), count) + one * count


@pytest.mark.parametrize("code", [0x40, 0x41, 0x42, 0x43, 0x44, 0x45])
def test_zero_width_array_length_is_limited(code: int) -> None:
    for count in (17, 1 << 31, (1 << 32) - 1):
        wide = b"\xf0" + pack(">II", 5, count) + bytes((code,))
        for read_value in (decode, decode_plain):
            with pytest.raises(DecodeError, match=f"an array of {count} elements"):
                read_value(wide)
    assert len(decode_plain(b"\xe0" + bytes((2, 16, code)))[0]) == 16


@pytest.mark.parametrize("code", [0x40, 0x45])
def test_decoded_size_is_proportional_to_input(code: int) -> None:
    data = zero_width_arrays(5_000, 16, code)
    tracemalloc.start()
    try:
        value, _ = decode_plain(data)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert len(value) == 5_000 and peak < 300 * len(data)


@pytest.mark.parametrize("code", [0x98, 0x94, 0x84, 0x72, 0x82, 0xC0, 0x00])
def test_large_map_rejects_collision_prone_keys(code: int) -> None:
    width = {0x98: 16, 0x94: 16, 0x84: 8, 0x72: 4, 0x82: 8}.get(code, 2)
    pairs = b"".join(bytes((code,)) + number.to_bytes(width, "big") + b"\x40" for number in range(300))
    data = b"\xd1" + pack(">II", 4 + len(pairs), 600) + pairs
    with pytest.raises(DecodeError, match=f"a map of 300 pairs .* {code:#04x}"):
        decode(data)


def test_large_map_accepts_ordinary_keys() -> None:
    for code, width in ((0xA1, 5), (0xA3, 5), (0xA0, 5), (0x80, 8), (0x71, 4), (0x83, 8)):
        pairs = b""
        for number in range(2000):
            key = b"%05d" % number if width == 5 else number.to_bytes(width, "big")
            pairs += bytes((code,)) + (b"\x05" if width == 5 else b"") + key + b"\x40"
        value, _ = decode_plain(b"\xd1" + pack(">II", 4 + len(pairs), 4000) + pairs)
        assert len(value) == 2000


def test_small_map_accepts_uuid_keys() -> None:
    pairs = b"".join(b"\x98" + number.to_bytes(16, "big") + b"\x40" for number in range(12))
    assert len(decode_plain(b"\xd1" + pack(">II", 4 + len(pairs), 24) + pairs)[0]) == 12


@pytest.mark.parametrize("wrap", [b"\xc0\xff\x01", b"\x00\x53\x01"])
def test_deep_nesting_is_rejected(wrap: bytes) -> None:
    with pytest.raises(DecodeError, match="nested deeper than 64 levels"):
        decode(wrap * 100 + bytes(300))


@BOTH
def test_deeply_nested_frame_closes(server: bool) -> None:
    peer = LimitedPeer(server)
    nested = b"\x00\x53\x01" * 70 + b"\x40"
    data = b"\x00\x53\x11\xd0" + pack(">II", 4 + len(nested), 1) + nested
    peer.engine.receive(pack(">IBBH", len(data) + 8, 2, 0, 0) + data)
    condition, text = peer.close()
    assert condition == "amqp:decode-error" and text is not None and "deeper than 64" in text


def test_huge_range_on_empty_session_is_ignored() -> None:
    peer = RawPeer().open()
    peer.begin()
    for _ in range(200):
        peer.send("disposition", role=SENDER, first=0, last=0x7FFFFFFF, settled=False, state=composite("accepted"))
        peer.send("disposition", role=RECEIVER, first=5, last=0x7FFFFFFF, settled=True, state=composite("accepted"))
    assert peer.events() == [] and peer.engine.error is None
