"""Locking bugs reported against other projects, replayed against exchange freezes. Each docstring states the bug."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.codec.states import ACCEPTED
from jmsish.errors import FreezeReentryError, FreezeTimeoutError, IllegalStateError
from tests.support.broker.frozen import FreezeWorld, fanout
from tests.support.broker.pubsub import subscriber


def test_unbind_with_parked_message_does_not_deadlock() -> None:
    """The write lock was requested while the read lock was held."""
    world = fanout()
    freeze = world.held()
    peer = world.connect()
    sender = world.publisher("x", peer)
    sender.send("m")
    receiver = subscriber(peer, topic="x", credit=0)  # its bind waits behind the message
    receiver.detach()
    world.broker.delete_queue("q")  # unbinds while the exchange is held
    world.thaw(freeze)
    assert world.bound() == [] and world.all_open()


def test_binding_iterator_sees_snapshot() -> None:
    """Queries walked a structure that was being changed."""
    world = fanout()
    for number in range(100):
        world.queues(f"q{number}")
    freeze = world.held()
    walk = iter(world.broker.nodes.exchanges.require("x").table)
    next(walk)
    for number in range(100):
        world.stage(freeze, f"q{number}", "")
    world.thaw(freeze)
    assert list(walk) == [] and len(world.bound()) == 101


def test_other_exchange_can_be_bound_during_freeze() -> None:
    """Bind and unbind locked both ends and blocked each other."""
    world = fanout()
    world.exchange("y", "fanout")
    world.held()
    assert world.submit_bind("q", "", exchange="y").result(0) is True


def test_queue_with_many_bindings_is_unbound_atomically() -> None:
    """Deleting such a queue stopped publishing for tens of seconds."""
    world = FreezeWorld()
    exchange = world.exchange(type="topic")
    world.queues("q", "r")
    world.broker.exchange("x").rebind(add=[("q", f"k{number}.*") for number in range(3000)])
    world.bind("x", "r", "#")
    freeze = world.held()
    table = exchange.table
    world.broker.delete_queue("q")
    assert exchange.table is table
    world.thaw(freeze)
    assert world.bound() == [("r", "#")]


def test_concurrent_subscribers_do_not_deadlock() -> None:
    """The binding lock was held during calls to other components."""
    world = FreezeWorld()
    for name in ("x", "y"):
        world.exchange(name, "topic")
    both = world.held("x", "y")
    peers = [world.connect() for _ in range(4)]
    receivers = [subscriber(peer, topic=name) for peer in peers for name in ("x", "y", "x")]
    assert not any(receiver.link.remote_attached for receiver in receivers)
    world.thaw(both)
    assert all(receiver.link.remote_attached for receiver in receivers)


def test_holder_reenters_while_writer_waits() -> None:
    """Taking a read lock under a write lock hung if another writer waited."""
    world = fanout()
    outer = world.held()
    waiting = world.freeze(owner="other")
    inner = world.held()  # granted ahead of the waiting freeze
    assert [bound.binding.queue for bound in inner.hold_of("x").changes.table] == ["q"]
    assert [binding.queue for binding in world.broker.exchange("x").bindings()] == ["q"]
    world.thaw(inner)
    assert not waiting.granted.done()
    world.thaw(outer)
    assert waiting.granted.done()


def test_holder_write_outside_freeze_raises() -> None:
    """Upgrading a read lock hung silently."""
    world = fanout()
    world.held()
    with pytest.raises(FreezeReentryError):
        world.submit_bind("q", "", owner="holder")


def test_new_readers_queue_behind_waiting_writer() -> None:
    """Steady readers starved the writer."""
    world = fanout()
    first = world.held()
    sender = world.publisher("x")
    outcomes = [sender.send(f"m{number}")[0] for number in range(3)]
    second = world.freeze(owner="second")
    outcomes += [sender.send(f"n{number}")[0] for number in range(3)]
    world.thaw(first)
    assert second.granted.done() and outcomes == [[ACCEPTED]] * 3 + [[]] * 3


@pytest.mark.parametrize("cancelled", [(0,), (1,), (0, 1), (0, 1, 2)])
def test_cancelled_waiters_leave_no_state(cancelled: tuple[int, ...]) -> None:
    """A cancelled waiter kept the lock or lost a wakeup."""
    world = fanout()
    first = world.held()
    waiting = [world.freeze(owner=number) for number in range(3)]
    (outcome,) = world.publisher("x").send("m")
    bound = world.submit_bind("q", "")
    for number in cancelled:
        world.freezes.cancel(waiting[number])
        with pytest.raises(IllegalStateError, match="cancelled"):
            waiting[number].granted.result(0)
        world.freezes.cancel(waiting[number])  # idempotent
    world.thaw(first)
    for number, freeze in enumerate(waiting):
        if number not in cancelled:
            assert freeze.granted.result(0) is None
            world.thaw(freeze)
    assert outcome == [ACCEPTED] and bound.result(0) is False and world.all_open()


def test_cancel_after_grant_releases_freeze() -> None:
    world = fanout()
    first = world.held()
    second = world.freeze(owner="second")
    world.freezes.release(first)
    assert second.granted.done()  # the requester has not seen the grant yet
    world.freezes.cancel(second)
    assert world.all_open()


@pytest.mark.parametrize("timeout", [0, 1])
def test_timed_out_change_is_not_applied_later(timeout: float) -> None:
    world = fanout()
    world.queues("r")
    first = world.held()
    bound: Any = world.submit_bind("r", "", timeout=timeout)
    behind = world.submit_bind("q", "")
    world.advance_broker_clock(1)
    with pytest.raises(FreezeTimeoutError):
        bound.result(0)
    world.thaw(first)
    assert world.bound() == [("q", "")] and behind.result(0) is False
