"""Window sharing: an unread large message does not block small ones."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from jmsish.engine import events
from jmsish.engine.delivery import Delivery
from jmsish.engine.incoming_stream import IncomingStream
from jmsish.engine.link import Link
from jmsish.engine.transfers import OutgoingStream
from jmsish.engine.window_sharing import MAX_LARGE_FRAMES, SHARED_WINDOWS
from tests.support.engine.pair import Pair, create_engine

FRAME = 1024
WINDOW = 128
UNREAD = 8 * FRAME
SHARES = {SHARED_WINDOWS: True}
LARGE = bytes(range(256)) * 4 * 200
"""Larger than the window, the share and the unread limit together."""


class SharingPair(Pair):
    """Two engines that share windows. The server streams large messages."""

    def __init__(self, **server: Any) -> None:
        super().__init__({"properties": SHARES}, {"properties": SHARES, "max_frame_size": FRAME, **server})
        self.server.unread_limit = UNREAD
        self.open()
        self.session, self.far = self.begin()
        self.streams: list[Delivery] = []
        self.delivered: list[Delivery] = []
        self.read = bytearray()

    def streaming_link(self, name: str) -> tuple[Link, Link]:
        local, far = self.link(self.session, name, credit=100_000)
        far.stream_threshold = FRAME // 2
        return local, far

    def exchange(self, *, reading: bool = False) -> None:
        """Exchange output until both sides are idle, optionally reading the streams."""
        moved = True
        while moved:
            up = self.client.take_output()
            self.server.receive(up)
            self._handle_events()
            moved = reading and self._read_some()
            down = self.server.take_output()
            self.client.receive(down)
            moved = bool(moved or up or down)

    def _handle_events(self) -> None:
        for event in self.server.take_events():
            if event[0] == events.PARTIAL and not event[2].complete:
                self.streams.append(event[2])
                event[2].stream = IncomingStream(event[2], event[2].parts or ())
            elif event[0] == events.DELIVERED:
                self.delivered.append(event[2])

    def _read_some(self) -> bool:
        some = b"".join(each.stream.take() for each in self.streams if each.stream is not None)
        self.read += some
        return bool(some)

    @property
    def in_flight(self) -> int:
        """Large-message frames that the server has not counted in a flow."""
        assert self.session.share is not None
        return len(self.session.share.in_flight)


def shares(client: dict[str, Any], server: dict[str, Any]) -> tuple[bool, bool]:
    pair = Pair({"properties": client}, {"properties": server}).open()
    session, far = pair.begin()
    agreed = (pair.client.shares_windows, pair.server.shares_windows)
    assert agreed == (session.share is not None, far.share is not None)
    return agreed


@pytest.mark.parametrize("other", [{}, {SHARED_WINDOWS: False}, {SHARED_WINDOWS: 1}, {"product": "jmsish"}])
def test_sharing_needs_both_peers(other: dict[str, Any]) -> None:
    assert shares(SHARES, SHARES) == (True, True)
    assert True not in (shares(SHARES, other)[0], shares(other, SHARES)[1])


def test_pipelined_session_shares_too() -> None:
    client = create_engine(server=False, container_id="client", properties=SHARES)
    server = create_engine(server=True, container_id="server", properties=SHARES)
    client.open()
    session = client.begin()
    server.receive(client.take_output())
    server.open()
    ((_, far),) = [event for event in server.take_events() if event[0] == events.BEGUN]
    far.accept_begin()
    client.receive(server.take_output())
    assert session.share is not None and far.share is not None and session.share.widest == far.incoming_window


@pytest.mark.parametrize("window", [16, 2 * MAX_LARGE_FRAMES, 4 * MAX_LARGE_FRAMES, WINDOW, 1024, 2048])
def test_unread_stream_does_not_block_small_messages(window: int) -> None:
    """With wide windows the receiver has more room than it advertised, and must reopen by the advertised size."""
    pair = SharingPair(incoming_window=window)
    (large, _), (small, _) = pair.streaming_link("large"), pair.streaming_link("small")
    large.send(LARGE)
    pair.exchange()
    (delivery,) = pair.streams
    assert pair.far.window_paused
    received = delivery.size
    for number in range(5 * window):
        small.send(b"%d" % number)
        if number % 50 == 0:
            pair.exchange()
    pair.exchange()
    assert [each.payload for each in pair.delivered] == [b"%d" % number for number in range(5 * window)]
    assert delivery.size <= UNREAD + 2 * MAX_LARGE_FRAMES * FRAME and delivery.size == received
    assert pair.server.error is None and not pair.far.error


def test_reading_resumes_the_stream() -> None:
    pair = SharingPair(incoming_window=WINDOW)
    large, _ = pair.streaming_link("large")
    large.send(LARGE)
    pair.exchange()
    assert not pair.streams[0].complete
    pair.exchange(reading=True)
    assert pair.read == LARGE and pair.streams[0].complete and not pair.far.window_paused


def test_small_messages_do_not_starve_a_large_one() -> None:
    pair = SharingPair(incoming_window=WINDOW)
    (large, _), (small, _) = pair.streaming_link("large"), pair.streaming_link("small")
    large.send(LARGE)
    for _ in range(len(LARGE) // FRAME // (MAX_LARGE_FRAMES // 2) + 2):
        for _ in range(WINDOW // 2):
            small.send(b"small")
        pair.server.receive(pair.client.take_output())
        pair._handle_events()
        while pair._read_some():
            pass
        pair.client.receive(pair.server.take_output())
        if pair.streams[0].complete:
            break
    assert pair.streams[0].complete


def test_order_is_kept_within_a_link() -> None:
    pair = SharingPair(incoming_window=WINDOW)
    (large, _), (small, _) = pair.streaming_link("large"), pair.streaming_link("small")
    large.send(LARGE)
    large.send(b"behind it")
    small.send(b"beside it")
    assert pair.in_flight == MAX_LARGE_FRAMES
    pair.exchange()
    assert [each.payload for each in pair.delivered] == [b"beside it"]
    pair.exchange(reading=True)
    assert [each.payload for each in pair.delivered] == [b"beside it", b"behind it"]


def test_abort_does_not_wait_for_the_share() -> None:
    pair = SharingPair(incoming_window=WINDOW)
    large, _ = pair.streaming_link("large")
    out = OutgoingStream(large, state=None, settled=False, context=None)
    out.put(bytes(FRAME * 3 // 4), last=False)
    pair.exchange()
    while out.put(bytes(100), last=False):
        pass
    assert pair.in_flight == MAX_LARGE_FRAMES and out.waiting and pair.session.blocks(large)
    out.abort()
    assert not pair.session.backlog
    pair.exchange()
    assert pair.streams[0].aborted


def test_tiny_parts_trigger_flows() -> None:
    pair = SharingPair(incoming_window=WINDOW)
    local, far = pair.streaming_link("large")
    far.stream_threshold = 0
    out = OutgoingStream(local, state=None, settled=False, context=None)
    for _ in range(10 * MAX_LARGE_FRAMES):
        out.put(b"x", last=False)
        pair.exchange()
        assert not out.waiting
    out.put(b"", last=True)
    pair.exchange()
    assert pair.delivered[0].payload == b"x" * 10 * MAX_LARGE_FRAMES


def test_waiter_resumes_the_stream() -> None:
    pair = SharingPair(incoming_window=WINDOW)
    large, _ = pair.streaming_link("large")
    large.send(LARGE)
    pair.exchange()
    pair.far.set_waiting(True)
    pair.exchange()
    assert pair.streams[0].complete
    pair.far.set_waiting(False)


def test_without_sharing_the_whole_window_is_used() -> None:
    pair = Pair(server={"max_frame_size": FRAME, "incoming_window": WINDOW}).open()
    session, _ = pair.begin()
    sender, _ = pair.link(session)
    sender.send(LARGE)
    assert session.share is None and session.remote_left == 0


@settings(max_examples=150, deadline=None)
@given(
    window=st.sampled_from([1, 2, 3, 40, 128, 1024]),
    steps=st.lists(
        st.tuples(
            st.sampled_from(["a", "b", "c"]), st.sampled_from([0, 10, 900, 5_000, 90_000]), st.booleans(), st.booleans()
        ),
        max_size=25,
    ),
)
def test_random_traffic_arrives_in_link_order(window: int, steps: list[tuple[str, int, bool, bool]]) -> None:
    pair = SharingPair(incoming_window=window)
    links = {name: pair.streaming_link(name) for name in "abc"}
    sent: dict[str, list[int]] = {name: [] for name in "abc"}
    for name, size, exchanges, reads in steps:
        links[name][0].send(bytes(size))
        sent[name].append(size)
        assert pair.in_flight <= MAX_LARGE_FRAMES
        if exchanges:
            pair.exchange(reading=reads)
    pair.exchange(reading=True)
    assert pair.server.error is None and pair.far.error is None
    assert not pair.session.backlog and all(each.complete for each in pair.streams)
    received = sorted(pair.delivered + pair.streams, key=lambda each: each.id)
    for name, (_, far) in links.items():
        assert [max(each.size, len(each.payload)) for each in received if each.link is far] == sent[name]
