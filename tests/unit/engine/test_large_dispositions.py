"""A large disposition is reported in batches, before any later frame."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.codec.states import ACCEPTED, RELEASED, AmqpError
from jmsish.engine import events
from jmsish.engine.delivery import Delivery
from jmsish.engine.limits import Limits
from jmsish.engine.session import EngineSession
from tests.support.engine.pair import RawPeer, event_names, expect
from tests.support.protocol.frames import RECEIVER, SENDER, composite, write

BATCHES_OF_THREE = Limits(disposition_batch=3)


def with_unsettled(count: int = 10, **options: Any) -> tuple[RawPeer, EngineSession, list[Delivery]]:
    """Send ``count`` deliveries from an engine that reports three per event."""
    peer = RawPeer(limits=BATCHES_OF_THREE, **options).open()
    session = peer.begin()
    link = peer.attach(role=RECEIVER)
    peer.send("flow", incoming_window=1000, next_outgoing_id=0, outgoing_window=1000, handle=0, delivery_count=0,
              link_credit=1000)  # fmt: skip
    peer.events()
    deliveries = [link.send(b"m%d" % number) for number in range(count)]
    peer.read()
    return peer, session, [delivery for delivery in deliveries if delivery is not None]


def disposed(peer: RawPeer) -> list[list[int]]:
    """Return the delivery-ids of each DISPOSED event."""
    return [[delivery.id for delivery in event[2]] for event in peer.events() if event[0] == events.DISPOSED]


def disposition(first: int, last: int, state: str = "accepted", settled: bool = True) -> bytes:
    return write("disposition", role=RECEIVER, first=first, last=last, settled=settled, state=composite(state))


@pytest.mark.parametrize("settled", [True, False])
def test_range_is_reported_in_batches(settled: bool) -> None:
    peer, session, deliveries = with_unsettled()
    peer.raw(disposition(0, 9, settled=settled))
    found = disposed(peer)
    while peer.engine.pending_disposition is not None:
        assert not peer.engine.has_events
        peer.engine.continue_disposition()
        found += disposed(peer)
    assert found == [[0, 1, 2], [3, 4, 5], [6, 7, 8], [9]]
    assert all(delivery.remote_state == ACCEPTED and delivery.remote_settled == settled for delivery in deliveries)
    assert len(session.outgoing) == (0 if settled else 10)


def test_range_within_the_limit_is_one_event() -> None:
    peer, _, _ = with_unsettled(3)
    peer.raw(disposition(0, 2))
    assert disposed(peer) == [[0, 1, 2]] and peer.engine.pending_disposition is None


def test_sender_dispositions_are_batched_too() -> None:
    peer = RawPeer(limits=BATCHES_OF_THREE).open()
    session = peer.begin()
    link = peer.attach(role=SENDER, rcv_settle_mode=1)
    link.flow(10)
    for number in range(5):
        peer.send("transfer", payload=b"m", handle=0, delivery_id=number, delivery_tag=b"%d" % number)
    peer.events()
    peer.send("disposition", role=SENDER, first=0, last=4, settled=True)
    assert disposed(peer) == [[0, 1, 2]] and len(session.incoming) == 2
    peer.engine.continue_disposition()
    assert disposed(peer) == [[3, 4]] and not session.incoming


@pytest.mark.parametrize("cut", [0, 1, 8, 20])
def test_later_frames_wait_for_the_last_batch(cut: int) -> None:
    peer, session, _ = with_unsettled()
    later = disposition(20, 20) + write("begin", 5, next_outgoing_id=0, incoming_window=9, outgoing_window=9)
    later += write("end", 5)
    peer.raw(disposition(0, 4, "released") + later[:cut])
    assert disposed(peer) == [[0, 1, 2]]
    peer.raw(later[cut:])
    assert not peer.events() and peer.engine.pending_disposition is not None
    peer.engine.continue_disposition()
    assert event_names(peer.engine) == ["DISPOSED"]
    peer.engine.continue_disposition()
    assert event_names(peer.engine) == ["BEGUN", "ENDED"]
    assert peer.engine.pending_disposition is None and len(session.outgoing) == 5


def test_consecutive_ranges_keep_their_order() -> None:
    peer, _, deliveries = with_unsettled()
    peer.raw(disposition(0, 4, "released") + disposition(5, 9) + write("close"))
    found = disposed(peer)
    for _ in range(2):
        peer.engine.continue_disposition()
        found += disposed(peer)
    assert found == [[0, 1, 2], [3, 4], [5, 6, 7]]
    peer.engine.continue_disposition()
    assert event_names(peer.engine) == ["DISPOSED"]
    peer.engine.continue_disposition()
    assert event_names(peer.engine) == ["CLOSED"]
    assert [delivery.remote_state for delivery in deliveries] == [RELEASED] * 5 + [ACCEPTED] * 5


def test_forgotten_delivery_is_skipped() -> None:
    peer, session, deliveries = with_unsettled()
    peer.raw(disposition(0, 9))
    session.forget(deliveries[4])
    found = disposed(peer)
    while peer.engine.pending_disposition is not None:
        peer.engine.continue_disposition()
        found += disposed(peer)
    assert found == [[0, 1, 2], [3, 5], [6, 7, 8], [9]]


def test_failed_session_gets_no_more_batches() -> None:
    peer, session, _ = with_unsettled()
    peer.raw(disposition(0, 9) + disposition(0, 9))
    session.fail(AmqpError("amqp:internal-error", "for a reason"))
    assert event_names(peer.engine) == ["DISPOSED", "ENDED"]
    while peer.engine.pending_disposition is not None:
        peer.engine.continue_disposition()
    assert not peer.events() and len(session.outgoing) == 7


def test_finish_returns_the_remainder() -> None:
    peer, session, _ = with_unsettled()
    peer.raw(disposition(0, 9) + write("end"))
    expect(peer.engine, events.DISPOSED)
    [event] = peer.engine.finish_disposition()
    assert [delivery.id for delivery in event[2]] == [3, 4, 5, 6, 7, 8, 9] and not session.outgoing
    assert peer.engine.finish_disposition() == [] and not peer.events()
    peer.engine.continue_disposition()
    expect(peer.engine, events.ENDED)


def test_idle_timeout_is_suspended_while_paused() -> None:
    peer, _, _ = with_unsettled(idle_timeout=1.0)
    peer.engine.tick(100.0)
    peer.raw(disposition(0, 9) + write("end")[:5])
    for second in range(200):
        peer.engine.tick(101.0 + second)
    assert peer.engine.error is None
    while peer.engine.pending_disposition is not None:
        peer.engine.continue_disposition()
    peer.engine.tick(400.0)
    peer.engine.tick(402.0)
    assert peer.engine.error is not None
