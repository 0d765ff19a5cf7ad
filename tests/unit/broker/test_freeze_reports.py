"""Locking bugs reported against other projects, replayed against exchange freezes."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.errors import FreezeReentryError, FreezeTimeoutError, IllegalStateError
from tests.support.broker.frozen import ACCEPTED, Play
from tests.support.broker.pubsub import subscriber


def fanout() -> Play:
    play = Play()
    play.exchange(type="fanout")
    play.queues("q")
    play.bind("x", "q", "")
    return play


def test_unbind_with_parked_message_does_not_deadlock() -> None:
    """QPID-4672: the write lock was requested while the read lock was held."""
    play = fanout()
    freeze = play.held()
    peer = play.connect()
    sender = play.publisher("x", peer)
    sender.send("m")
    receiver = subscriber(peer, topic="x", credit=0)  # its bind waits behind the message
    receiver.detach()
    play.broker.delete_queue("q")  # unbinds while the exchange is held
    play.thaw(freeze)
    assert play.bound() == [] and play.all_open()


def test_binding_iterator_sees_snapshot() -> None:
    """QPID-1963, QPID-1971: queries walked a structure that was being changed."""
    play = fanout()
    for number in range(100):
        play.queues(f"q{number}")
    freeze = play.held()
    walk = iter(play.broker.nodes.exchanges.require("x").table)
    next(walk)
    for number in range(100):
        play.stage(freeze, f"q{number}", "")
    play.thaw(freeze)
    assert list(walk) == [] and len(play.bound()) == 101


def test_other_exchange_can_be_bound_during_freeze() -> None:
    """RabbitMQ 1900: bind and unbind locked both ends and blocked each other."""
    play = fanout()
    play.exchange("y", "fanout")
    play.held()
    assert play.binds("q", "", exchange="y").result(0) is True


def test_queue_with_many_bindings_is_unbound_atomically() -> None:
    """RabbitMQ 12926: deleting such a queue stopped publishing for tens of seconds."""
    play = Play()
    exchange = play.exchange(type="topic")
    play.queues("q", "r")
    play.broker.exchange("x").rebind(add=[("q", f"k{number}.*") for number in range(3000)])
    play.bind("x", "r", "#")
    freeze = play.held()
    table = exchange.table
    play.broker.delete_queue("q")
    assert exchange.table is table
    play.thaw(freeze)
    assert play.bound() == [("r", "#")]


def test_concurrent_subscribers_do_not_deadlock() -> None:
    """andes 711: the binding lock was held during calls to other components."""
    play = Play()
    for name in ("x", "y"):
        play.exchange(name, "topic")
    both = play.held("x", "y")
    peers = [play.connect() for _ in range(4)]
    receivers = [subscriber(peer, topic=name) for peer in peers for name in ("x", "y", "x")]
    assert not any(receiver.link.remote_attached for receiver in receivers)
    play.thaw(both)
    assert all(receiver.link.remote_attached for receiver in receivers)


def test_holder_reenters_while_writer_waits() -> None:
    """fasteners 86 and 4, minemeld 295: taking a read lock under a write lock hung if another writer waited."""
    play = fanout()
    outer = play.held()
    waiting = play.freeze(owner="other")
    inner = play.held()  # granted ahead of the waiting freeze
    assert [bound.binding.queue for bound in inner.hold_of("x").changes.table] == ["q"]
    assert [binding.queue for binding in play.broker.exchange("x").bindings()] == ["q"]
    play.thaw(inner)
    assert not waiting.granted.done()
    play.thaw(outer)
    assert waiting.granted.done()


def test_holder_write_outside_freeze_raises() -> None:
    """Waggle-mcp 67: upgrading a read lock hung silently."""
    play = fanout()
    play.held()
    with pytest.raises(FreezeReentryError):
        play.binds("q", "", owner="holder")


def test_new_readers_queue_behind_waiting_writer() -> None:
    """crewAI 4541, configcat 11: steady readers starved the writer."""
    play = fanout()
    first = play.held()
    sender = play.publisher("x")
    answers = [sender.send(f"m{number}")[0] for number in range(3)]
    second = play.freeze(owner="second")
    answers += [sender.send(f"n{number}")[0] for number in range(3)]
    play.thaw(first)
    assert second.granted.done() and answers == [[ACCEPTED]] * 3 + [[]] * 3


@pytest.mark.parametrize("cancelled", [(0,), (1,), (0, 1), (0, 1, 2)])
def test_cancelled_waiters_leave_no_state(cancelled: tuple[int, ...]) -> None:
    """sglang 39984, aiorwlock 170, cpython 1031, anyio 1145: a cancelled waiter kept the lock or lost a wakeup."""
    play = fanout()
    first = play.held()
    waiting = [play.freeze(owner=number) for number in range(3)]
    (answer,) = play.publisher("x").send("m")
    bound = play.binds("q", "")
    for number in cancelled:
        play.freezes.cancel(waiting[number])
        with pytest.raises(IllegalStateError, match="cancelled"):
            waiting[number].granted.result(0)
        play.freezes.cancel(waiting[number])  # idempotent
    play.thaw(first)
    for number, freeze in enumerate(waiting):
        if number not in cancelled:
            assert freeze.granted.result(0) is None
            play.thaw(freeze)
    assert answer == [ACCEPTED] and bound.result(0) is False and play.all_open()


def test_cancel_after_grant_releases_freeze() -> None:
    play = fanout()
    first = play.held()
    second = play.freeze(owner="second")
    play.freezes.release(first)
    assert second.granted.done()  # the requester has not seen the grant yet
    play.freezes.cancel(second)
    assert play.all_open()


@pytest.mark.parametrize("timeout", [0, 1])
def test_timed_out_change_is_not_applied_later(timeout: float) -> None:
    play = fanout()
    play.queues("r")
    first = play.held()
    bound: Any = play.binds("r", "", timeout=timeout)
    behind = play.binds("q", "")
    play.let_time_pass(1)
    with pytest.raises(FreezeTimeoutError):
        bound.result(0)
    play.thaw(first)
    assert play.bound() == [("q", "")] and behind.result(0) is False
