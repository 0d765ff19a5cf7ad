"""Heartbeats, the idle timeout and the open timeout."""

from __future__ import annotations

import pytest

from jmsish.codec.states import AmqpError
from jmsish.engine import events
from tests.support.engine.pair import Pair, RawPeer, expect
from tests.support.protocol.frames import read, wrap


def test_half_of_the_timeout_is_advertised() -> None:
    peer = RawPeer(idle_timeout=3.0).open()
    [opened] = [frame for frame in peer.frames if frame.name == "open"]
    assert opened.idle_time_out == 1500


@pytest.mark.parametrize("timeout", [8_589_934.592, 1e10, 1e300])
def test_advertised_timeout_is_clamped(timeout: float) -> None:
    peer = RawPeer(idle_timeout=timeout).open()
    [opened] = [frame for frame in peer.frames if frame.name == "open"]
    assert opened.idle_time_out == (1 << 32) - 1


def test_no_timeouts_no_deadline() -> None:
    peer = RawPeer().open()
    assert peer.engine.tick(100.0) is None


def test_idle_connection_sends_heartbeats() -> None:
    peer = RawPeer().open(idle_time_out=10_000)
    now = 1000.0
    deadline = peer.engine.tick(now)
    assert deadline == now + 5.0
    assert peer.engine.tick(now + 4.9) == now + 5.0 and peer.read() == []
    deadline = peer.engine.tick(now + 5.0)
    assert [frame.name for frame in peer.read()] == ["empty"] and deadline == now + 10.0
    # A write counts from the previous tick, the earliest time it could have happened.
    peer.begin()
    assert peer.engine.tick(now + 8.0) == now + 10.0
    assert peer.engine.tick(now + 9.0) == now + 10.0
    peer.engine.tick(now + 10.0)
    assert [frame.name for frame in peer.read()] == ["empty"]


@pytest.mark.parametrize("pace", [0.1, 1.0, 2.4, 4.9])
def test_write_gaps_stay_within_the_timeout(pace: float) -> None:
    peer = RawPeer().open(idle_time_out=10_000)
    now, last = 0.0, 0.0
    due = peer.engine.tick(now)
    assert due is not None
    for step in range(400):
        now = min(now + pace, due)
        due = peer.engine.tick(now)
        assert due is not None
        if step % 7 == 0:
            peer.engine.sessions.clear()
        if peer.read():
            assert now - last <= 10.0
            last = now
    assert last > now - 10.0


def test_idle_peer_is_disconnected() -> None:
    peer = RawPeer(idle_timeout=4.0).open()
    assert peer.engine.tick(50.0) == 54.0
    peer.raw(wrap(b""))
    assert peer.engine.tick(53.0) == 57.0
    assert peer.engine.tick(56.9) == 57.0 and peer.events() == []
    assert peer.engine.tick(57.0) is None
    [close] = peer.read()
    assert close.name == "close" and close.condition == "amqp:resource-limit-exceeded"
    [(_, error)] = expect(peer.engine, events.FAILED)
    assert "local-idle-timeout expired" in error.description
    assert peer.engine.closed and peer.engine.error == error


def test_two_engines_keep_each_other_alive() -> None:
    pair = Pair(client={"idle_timeout": 2.0}, server={"idle_timeout": 3.0}).open()
    now = 0.0
    for _ in range(100):
        due = [engine.tick(now) for engine in (pair.client, pair.server)]
        pair.pump()
        now = min(deadline for deadline in due if deadline is not None)
    assert now > 20.0 and pair.client.error is None and pair.server.error is None


def test_no_heartbeats_after_close() -> None:
    peer = RawPeer(idle_timeout=2.0).open(idle_time_out=1000)
    peer.engine.tick(0.0)
    peer.engine.close(AmqpError("amqp:connection:forced"))
    assert peer.engine.tick(100.0) is None
    assert [frame.name for frame in read(peer.engine.take_output())] == ["close"]


def test_open_timeout_disconnects() -> None:
    peer = RawPeer(opening_timeout=10.0)
    assert peer.engine.tick(100.0) == 110.0
    assert peer.engine.tick(109.9) == 110.0
    assert peer.engine.tick(110.0) is None
    ((kind, error),) = peer.events()
    assert kind == events.FAILED and error.condition == "amqp:connection:forced"
    assert peer.engine.tick(120.0) is None


def test_open_cancels_the_open_timeout() -> None:
    peer = RawPeer(opening_timeout=10.0)
    assert peer.engine.tick(100.0) == 110.0
    peer.open()
    assert peer.engine.tick(200.0) is None
