"""Exchange freezes: time limits, multiple exchanges, nesting, lost holders and transactions."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.broker.exchanges.freeze import DRAIN_BATCH
from jmsish.codec.states import ACCEPTED, RELEASED, TransactionalState
from jmsish.codec.transactions import Discharge
from jmsish.errors import (
    FreezeExpiredError,
    FreezeReentryError,
    FreezeTimeoutError,
    IllegalStateError,
    InvalidDestinationError,
)
from tests.support.broker.frozen import FreezeWorld, addressed, fanout
from tests.support.broker.pubsub import condition, durable
from tests.support.broker.world import Controller, in_transaction, message


def assert_denied(freeze: Any, error: type[Exception], match: str) -> None:
    with pytest.raises(error, match=match):
        freeze.granted.result(0)


# --- Time limits


def test_timed_out_freeze_changes_nothing() -> None:
    world = fanout()
    first = world.held()
    late = world.freeze(owner="late", timeout=2.5)
    (outcome,) = world.publisher("x").send("m")
    world.advance(2.4)
    assert not late.granted.done()
    world.advance(0.1)
    assert_denied(late, FreezeTimeoutError, r"2\.5 s; nothing was changed")
    assert not late.is_held and outcome == []
    world.thaw(first)
    assert outcome == [ACCEPTED] and world.all_open()


def test_broker_thaws_after_max_hold() -> None:
    world = fanout()
    world.queues("r")
    freeze = world.held(max_hold=5)
    world.swap(freeze, "q", "r", "")
    (outcome,) = world.publisher("x").send("m")
    world.advance(4.9)
    assert outcome == [] and freeze.is_held
    world.advance(0.1)
    assert outcome == [ACCEPTED] and world.bodies("q") == ["m"] and world.bound() == [("q", "")]
    with pytest.raises(FreezeExpiredError, match="held longer than 5 s"):
        freeze.hold_of("x")
    with pytest.raises(FreezeExpiredError, match="nothing was changed"):
        world.freezes.release(freeze)
    assert world.all_open()


def test_max_hold_defaults_to_30_seconds() -> None:
    world = fanout()
    freeze = world.held()
    world.advance(29.9)
    assert freeze.is_held
    world.advance(0.1)
    assert not freeze.is_held


def test_old_timer_does_not_end_later_freeze() -> None:
    world = fanout()
    world.thaw(world.held(max_hold=5))
    world.advance(3)
    second = world.held(max_hold=5)
    world.advance(4)
    assert second.is_held


def test_zero_timeout_does_not_wait() -> None:
    world = fanout()
    first = world.held(timeout=0)
    second = world.freeze(owner="second", timeout=0)
    assert_denied(second, FreezeTimeoutError, "0 s")
    world.thaw(first)
    world.thaw(world.held(owner="second", timeout=0))


@pytest.mark.parametrize("settled", [False, True])
@pytest.mark.parametrize("end", ["stays", "detach", "session", "connection"])
def test_parked_message_is_routed_at_most_once(end: str, settled: bool) -> None:
    """If the link ends, an unsettled message is dropped because it was never accepted. A settled one is routed."""
    world = fanout()
    freeze = world.held()
    sender = world.publisher("x")
    (outcome,) = sender.send("m", settled=settled)
    if end == "detach":
        sender.detach()
    elif end == "session":
        sender.peer.session.end()
        world.run()
    elif end == "connection":
        sender.peer.cut()
    world.thaw(freeze)
    assert world.bodies("q") == (["m"] if settled or end == "stays" else [])
    assert outcome == ([ACCEPTED] if end == "stays" and not settled else [])
    assert world.all_open() and world.gate().waiting == 0


def test_message_settled_while_parked_is_routed() -> None:
    world = fanout()
    freeze = world.held()
    sender = world.publisher("x")
    sender.send("m")
    (delivery,) = sender.peer.session.outgoing.values()
    sender.peer.session.disposition(delivery, None, True)
    world.run()
    sender.detach()
    world.thaw(freeze)
    assert world.bodies("q") == ["m"]


# --- Other exchanges and links


def test_freeze_does_not_block_rest_of_session() -> None:
    world = fanout()
    world.exchange("y", "fanout")
    world.queues("r")
    world.bind("y", "r", "")
    peer = world.connect()
    frozen, free, anonymous = world.publisher("x", peer), world.publisher("y", peer), world.publisher(None, peer)
    freeze = world.held(max_hold=1000)
    (parked,) = frozen.send("m")
    assert free.send("m") == [[ACCEPTED]]
    relayed = [anonymous.transfer(addressed(f"to {name}", name)) for name in ("x", "y", "q")]
    world.run()
    assert relayed == [[], [ACCEPTED], [ACCEPTED]]  # only the message addressed to x waits
    assert world.bodies("r") == ["m", "to y"] and world.bodies("q") == ["to q"]
    for _ in range(8):  # two minutes, kept alive by heartbeats
        world.advance(15)
        peer.engine.tick(world.monotonic)
        world.run()
    assert not peer.closed and not peer.failed
    assert free.send("still") == [[ACCEPTED]] and parked == []
    world.thaw(freeze)
    assert parked == [ACCEPTED] and relayed[0] == [ACCEPTED]
    assert world.bodies("q") == ["to q", "m", "to x"]


@pytest.mark.parametrize("address", ["x", None])
def test_credit_bounds_parked_messages(address: str | None) -> None:
    world = fanout()
    freeze = world.held()
    sender = world.publisher(address)
    count = 0
    while sender.link.credit > 0:
        sender.transfer(addressed("m", "x"))
        count += 1
        if count % 100 == 0:
            world.run()
    world.run()
    assert count == 1000 and sender.link.credit == 0 and world.gate().waiting == 1000
    world.thaw(freeze)
    assert world.depth("q") == (1000, 0) and sender.link.credit >= 500


def test_credit_is_replenished_while_some_are_parked() -> None:
    world = fanout()
    sender = world.publisher(None)
    freeze = world.held()
    for number in range(3000):
        sender.transfer(addressed("m", "x" if number < 200 else "q"))
        world.run()
        assert 0 < sender.link.credit <= 1000 - world.gate().waiting
    world.thaw(freeze)
    assert world.depth("q") == (3000, 0)


def test_freezes_of_different_exchanges_are_independent() -> None:
    world = fanout()
    world.exchange("y", "fanout")
    first, second = world.held("x", owner=1), world.held("y", owner=2)
    world.thaw(first)
    assert second.is_held and world.gate("y").closed and not world.gate("x").closed
    world.thaw(second)


def test_exchanges_are_acquired_in_name_order() -> None:
    world = FreezeWorld()
    for name in ("a", "b", "c"):
        world.exchange(name, "fanout")
    one = world.held("b", owner=1)
    two, three = world.freeze("c", "a", "b", owner=2), world.freeze("b", "c", "a", owner=3)
    assert two.names == three.names == ("a", "b", "c")
    assert not world.gate("c").closed  # c is acquired after b
    world.thaw(one)
    assert two.granted.done() and not three.granted.done()
    world.thaw(two)
    assert three.granted.done()
    world.thaw(three)
    assert world.all_open()


def test_multiple_exchanges_change_atomically() -> None:
    world = FreezeWorld()
    world.queues("old", "new")
    for name in ("a", "b"):
        world.exchange(name, "fanout")
        world.bind(name, "old", "")
    freeze = world.held("b", "a")
    for name in ("a", "b"):
        world.swap(freeze, "old", "new", "", exchange=name)
        world.publisher(name).send(f"by {name}")
    with pytest.raises(ValueError, match="'c' is not among"):
        freeze.hold_of("c")
    world.thaw(freeze)
    assert world.bodies("old") == [] and sorted(world.bodies("new")) == ["by a", "by b"]


# --- Nesting, re-entry and lost holders


def test_outermost_release_thaws() -> None:
    world = fanout()
    world.queues("r", "s")
    outer = world.held()
    world.stage(outer, "r", "")
    inner = world.held()
    assert inner.hold_of("x") is outer.hold_of("x")
    world.stage(inner, "s", "")
    world.thaw(inner)
    assert world.gate().closed and world.bound() == [("q", "")]
    assert outer.is_held and not inner.is_held
    world.thaw(outer)
    assert world.bound() == [("q", ""), ("r", ""), ("s", "")]


def test_aborted_inner_freeze_keeps_outer_changes() -> None:
    world = fanout()
    world.queues("r", "s")
    outer = world.held()
    world.stage(outer, "r", "")
    inner = world.held()
    world.stage(inner, "s", "")
    world.stage(inner, "r", "", remove=True)
    world.thaw(inner, commit=False)
    world.thaw(outer)
    assert world.bound() == [("q", ""), ("r", "")]


def test_inner_freeze_can_add_exchanges() -> None:
    world = fanout()
    world.exchange("y", "fanout")
    outer = world.held("x")
    inner = world.held("x", "y")
    world.stage(inner, "q", "", exchange="y")
    world.thaw(inner)
    assert world.bound("y") == [("q", "")] and not world.gate("y").closed and world.gate("x").closed
    world.thaw(outer)
    assert world.all_open()


def test_outer_max_hold_ends_inner_freeze() -> None:
    world = fanout()
    outer = world.held(max_hold=2)
    inner = world.held(max_hold=100)
    world.advance(2)
    assert world.all_open()
    for freeze in (inner, outer):
        with pytest.raises(FreezeExpiredError):
            world.freezes.release(freeze)


def test_deadlock_between_holders_is_detected() -> None:
    world = fanout()
    world.exchange("y", "fanout")
    one, two = world.held("x", owner=1), world.held("y", owner=2)
    waiting = world.freeze("y", owner=1)
    with pytest.raises(FreezeReentryError, match="would deadlock"):
        world.freeze("x", owner=2)
    world.thaw(two)
    assert waiting.granted.done()
    world.thaw(waiting)
    world.thaw(one)
    assert world.all_open()


@pytest.mark.parametrize("commit", [True, False])
def test_outer_freeze_can_end_before_inner(commit: bool) -> None:
    """Unlike ``with`` blocks, management leases can end in any order."""
    world = fanout()
    world.queues("r", "s")
    outer = world.held(max_hold=5)
    world.stage(outer, "r", "")
    inner = world.held(max_hold=50)
    world.thaw(outer, commit=commit)
    world.advance_broker_clock(10)  # the outer limit no longer applies
    assert world.gate().closed and inner.is_held and world.bound() == [("q", "")]
    world.stage(inner, "s", "")
    world.thaw(inner)
    assert world.bound() == [("q", ""), *([("r", "")] if commit else []), ("s", "")] and world.all_open()


def test_holder_cannot_bind_outside_its_freeze() -> None:
    world = fanout()
    freeze = world.held()
    with pytest.raises(FreezeReentryError, match="'x'"):
        world.submit_bind("q", "", owner="holder")
    other = world.submit_bind("q", "", owner="other")
    assert not other.done()
    world.thaw(freeze)
    assert other.result() is False  # already bound


def test_freeze_is_granted_between_any_input_chunks() -> None:
    world = fanout()
    sender = world.publisher("x")
    for number in range(40):
        sender.send(f"m{number}", run=False)
        data = sender.peer.engine.take_output()
        for at in range(0, len(data), 7):
            sender.peer.connection.receive(data[at : at + 7])
            freeze = world.held(timeout=0)
            world.freezes.release(freeze)
    world.run()
    assert world.depth("q") == (40, 0)


def test_blocking_exchange_reports_frozen_route() -> None:
    world = fanout()
    world.exchange("to x", "topic")
    world.broker.exchange("to x").bind_exchange("x", "there")
    freeze = world.held()
    blocking = world.freezes.blocking_exchange
    plain = message("m")
    assert blocking(freeze, "x", "queue", plain) == "x"
    assert blocking(freeze, "x/k", "topic", plain) == "x"
    assert blocking(freeze, "to x/there", "queue", plain) == "x"
    assert blocking(freeze, "to x/elsewhere", "queue", plain) is None
    assert blocking(freeze, "q", "queue", plain) is None
    assert blocking(freeze, "some topic", "topic", plain) is None
    assert blocking(freeze, "nobody", "queue", plain) is None
    assert len(world.broker.queues()) == 1 and world.broker.exchange("to x").received == 0


@pytest.mark.parametrize("staged", [False, True])
def test_holder_disconnect_aborts_freeze(staged: bool) -> None:
    world = fanout()
    world.queues("r")
    peer = world.connect()
    freeze = world.held(owner=peer.connection)
    inner = world.held(owner=peer.connection)
    if staged:
        world.swap(inner, "q", "r", "")
    (outcome,) = world.publisher("x").send("m")
    peer.cut()
    assert outcome == [ACCEPTED] and world.bodies("q") == ["m"] and world.bound() == [("q", "")]
    for each in (inner, freeze):
        with pytest.raises(FreezeExpiredError, match="disconnected"):
            world.freezes.release(each)
    assert world.all_open()


def test_disconnect_cancels_pending_freeze() -> None:
    world = fanout()
    first = world.held()
    peer = world.connect()
    waiting = world.freeze(owner=peer.connection)
    peer.cut()
    assert_denied(waiting, IllegalStateError, "disconnected")
    world.thaw(first)
    assert world.all_open()


@pytest.mark.parametrize("when", ["before", "after"])
def test_dead_holder_is_detected_while_others_wait(when: str) -> None:
    world = fanout()
    alive = [True]
    freeze = world.held(alive=lambda: alive[0], max_hold=1000)
    if when == "before":
        alive[0] = False
        assert world.gate().closed  # liveness is checked only when there are waiters
    (outcome,) = world.publisher("x").send("m")
    if when == "after":
        world.advance(10)
        assert outcome == []
        alive[0] = False
        world.advance(1)
    assert outcome == [ACCEPTED] and world.all_open()
    with pytest.raises(FreezeExpiredError, match="has ended"):
        world.freezes.release(freeze)


# --- Shutdown, deletion, transactions and counters


def test_broker_close_releases_waiters() -> None:
    world = fanout()
    freeze = world.held()
    sender = world.publisher("x")
    unsettled, settled = sender.send("m")[0], sender.send("n", settled=True)[0]
    waiting = world.freeze(owner="other")
    bound = world.submit_bind("q", "")
    receiver = durable(world.connect("c"), topic="x")
    world.broker.close()
    world.run()
    assert unsettled == [RELEASED] and settled == [] and world.bodies("q") == []
    assert_denied(waiting, IllegalStateError, "the broker is stopping")
    assert isinstance(bound.exception(), IllegalStateError)
    assert sender.peer.closed and not receiver.link.remote_attached
    with pytest.raises(FreezeExpiredError, match="the broker was stopped"):
        world.freezes.release(freeze)


def test_broker_close_during_partial_acquisition() -> None:
    world = FreezeWorld()
    for name in ("a", "b"):
        world.exchange(name, "fanout")
    held, both = world.held("b"), world.freeze("a", "b", owner="both")
    inner = world.held("b")
    world.broker.close()
    world.run()
    assert_denied(both, IllegalStateError, "the broker is stopping")
    for freeze in (inner, held):
        with pytest.raises(FreezeExpiredError, match="stopped"):
            world.freezes.release(freeze)
    world.freezes.release_owner("holder")
    assert world.all_open()


def test_deletion_by_others_waits_for_thaw() -> None:
    world = fanout()
    freeze = world.held()
    deleted = world.write(lambda: world.broker.delete_exchange("x"))
    timed = world.write(lambda: world.broker.delete_exchange("x"), timeout=1)
    (outcome,) = world.publisher("x").send("m")
    world.advance(1)
    with pytest.raises(FreezeTimeoutError):
        timed.result(0)
    world.thaw(freeze)
    assert deleted.done() and outcome == []  # the earlier deletion detached the sender
    with pytest.raises(InvalidDestinationError):
        world.broker.exchange("x")


def test_holder_can_delete_exchange() -> None:
    world = fanout()
    world.exchange("y", "fanout")
    freeze = world.held("x", "y")
    sender, anonymous = world.publisher("x"), world.publisher(None)
    sender.send("m")
    relayed = anonymous.transfer(addressed("n", "x"))
    waiting = world.freeze(owner="other")
    world.run()
    world.stage(freeze, "q", "", exchange="y")
    world.broker.delete_exchange("x")
    world.run()
    assert condition(sender) == "amqp:resource-deleted"
    assert_denied(waiting, InvalidDestinationError, "deleted")
    assert relayed == [ACCEPTED] and world.bodies("x") == ["n"]  # the address now names a new queue
    world.thaw(freeze)
    assert world.bound("y") == [("q", "")] and world.all_open()


def test_auto_delete_happens_after_thaw() -> None:
    world = fanout(auto_delete=True)
    freeze = world.held()
    sender = world.publisher("x")
    sender.send("m", settled=True)
    sender.detach()
    world.stage(freeze, "q", "", remove=True)
    world.thaw(freeze)
    with pytest.raises(InvalidDestinationError):
        world.broker.exchange("x")
    assert world.all_open()


def test_freeze_prevents_auto_delete() -> None:
    world = FreezeWorld()
    world.exchange(type="fanout", auto_delete=True)
    world.queues("q")
    sender = world.publisher("x")
    freeze = world.held()
    sender.send("m", settled=True)
    sender.detach()
    world.stage(freeze, "q", "")
    world.thaw(freeze)
    assert world.bodies("q") == ["m"] and world.bound() == [("q", "")]


def test_released_freezes_do_not_accumulate_timers() -> None:
    world = fanout()
    for _ in range(1000):
        world.freezes.release(world.held(timeout=5))
    assert len(world.broker._timers) < 200


class TransactedSender:
    """A peer that sends to exchange x in a transaction."""

    def __init__(self, world: FreezeWorld, *, settled: bool = True) -> None:
        self.world = world
        self.peer = world.connect()
        self.sender = world.publisher("x", self.peer)
        self.controller: Controller = self.peer.controller()
        self.txn = self.controller.declare()
        self.settled = settled

    def post(self, *bodies: str) -> list[Any]:
        return self.sender.send(*bodies, state=in_transaction(self.txn), settled=self.settled)

    def discharge(self, *, fail: bool = False) -> list[Any]:
        return self.controller.command(Discharge(self.txn, fail))


def test_earlier_posts_commit_during_freeze() -> None:
    world = fanout()
    world.queues("r")
    producer = TransactedSender(world)
    producer.post("m1", "m2")
    freeze = world.held()
    world.swap(freeze, "q", "r", "")
    assert producer.discharge() == [ACCEPTED]
    assert world.bodies("q") == ["m1", "m2"]
    world.thaw(freeze)
    assert world.bodies("r") == []


@pytest.mark.parametrize("settled", [True, False])
def test_commit_waits_for_parked_posts(settled: bool) -> None:
    world = fanout()
    world.queues("r")
    producer = TransactedSender(world, settled=settled)
    producer.post("m1")
    freeze = world.held()
    world.swap(freeze, "q", "r", "")
    outcomes = producer.post("m2", "m3")
    committed = producer.discharge()
    assert committed == [] and outcomes == [[], []] and world.bodies("q") == []
    other = producer.controller.declare()  # the control link is not blocked
    assert world.publisher("q").send("straight") == [[ACCEPTED]]
    world.thaw(freeze)
    assert committed == [ACCEPTED]
    assert world.bodies("q") == ["straight", "m1"] and world.bodies("r") == ["m2", "m3"]
    if not settled:
        assert [type(state) for outcome in outcomes for state in outcome[:1]] == [TransactionalState] * 2
    assert other != producer.txn and world.all_open()


@pytest.mark.parametrize("settled", [True, False])
@pytest.mark.parametrize("how", ["rollback", "control link", "connection", "timeout"])
def test_rollback_does_not_wait(how: str, settled: bool) -> None:
    world = FreezeWorld({"policy": {"transaction_timeout": 10}})
    world.exchange(type="fanout")
    world.queues("q")
    world.bind("x", "q", "")
    producer = TransactedSender(world, settled=settled)
    freeze = world.held()
    outcomes = producer.post("m")
    if how == "rollback":
        assert producer.discharge(fail=True) == [ACCEPTED]
    elif how == "control link":
        producer.controller.detach()
    elif how == "connection":
        producer.peer.cut()
    else:
        world.advance(10)
    assert world.gate().waiting == 0
    if not settled and how != "connection":
        assert len(outcomes[0]) == 1 and not producer.sender.detached
    world.thaw(freeze)
    assert world.bodies("q") == [] and world.all_open()


@pytest.mark.parametrize("how", ["control link", "connection"])
def test_control_link_loss_rolls_back_waiting_commit(how: str) -> None:
    world = fanout()
    producer = TransactedSender(world)
    producer.post("m1")
    freeze = world.held()
    producer.post("m2")
    committed = producer.discharge()
    if how == "connection":
        producer.peer.cut()
    else:
        producer.controller.detach()
    world.thaw(freeze)
    assert committed == [] and world.bodies("q") == [] and world.all_open()


def test_parked_post_survives_link_detach() -> None:
    world = fanout()
    producer = TransactedSender(world, settled=False)
    freeze = world.held()
    producer.post("m")
    producer.sender.detach()
    committed = producer.discharge()
    world.thaw(freeze)
    assert committed == [ACCEPTED] and world.bodies("q") == ["m"]


def test_post_unroutable_at_thaw_fails_commit() -> None:
    world = FreezeWorld()
    world.exchange()
    world.queues("q")
    world.bind("x", "q", "")
    producer = TransactedSender(world)
    freeze = world.held()
    producer.post("m")
    committed = producer.discharge()
    world.stage(freeze, "q", "", remove=True)
    world.thaw(freeze)
    assert [type(state).__name__ for state in committed] == ["Rejected"]


def test_counters_update_once_at_thaw() -> None:
    world = fanout()
    exchange = world.broker.nodes.exchanges.require("x")
    world.queues("r", "s")
    freeze = world.held()
    tables = {id(exchange.table): exchange.table}
    for queue in ("r", "s"):
        world.stage(freeze, queue, "")
        tables[id(exchange.table)] = exchange.table
    assert len(tables) == 1 and exchange.table.size == 1
    world.publisher("x").send("m1", "m2")
    assert world.broker.exchange("x").received == 0
    world.thaw(freeze)
    assert exchange.table.size == 3 and world.broker.exchange("x").received == 2
    assert world.broker.exchange("x").routed == 2
    assert [world.queue(name).enqueued for name in ("q", "r", "s")] == [2, 2, 2]


# --- Backlogs and errors


def test_backlog_drains_in_batches() -> None:
    world = fanout()
    freeze = world.held()
    direct, *senders = world.publisher("q"), *(world.publisher("x") for _ in range(3))
    for sender in senders:
        for number in range(1000):
            sender.transfer(message(f"m{number}"))
    world.run()
    world.freezes.release(freeze)
    assert world.depth("q")[0] == DRAIN_BATCH and world.broker.unfinished and world.gate().closed
    (late,) = direct.send("straight", run=False)
    following = world.freeze(owner="next")
    assert not following.granted.done()
    world.run()
    assert world.depth("q") == (3001, 0) and late == [ACCEPTED] and following.granted.done()


def test_exchange_names_are_validated() -> None:
    world = FreezeWorld()
    with pytest.raises(ValueError, match="at least one exchange"):
        world.freezes.acquire((), 1)
    with pytest.raises(InvalidDestinationError, match="no exchange 'nowhere'"):
        world.freezes.acquire(("amq.topic", "nowhere"), 1)
    with pytest.raises(InvalidDestinationError):
        world.freezes.acquire(("",), 1)
    assert world.all_open()


def test_thaw_fails_if_staged_queue_was_deleted() -> None:
    world = fanout()
    world.queues("r", "s")
    freeze = world.held()
    world.swap(freeze, "q", "r", "")
    world.broker.delete_queue("r")
    with pytest.raises(InvalidDestinationError, match="queue r was deleted"):
        world.freezes.release(freeze)
    assert world.bound() == [("q", "")] and world.all_open()
