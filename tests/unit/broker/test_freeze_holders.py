"""Exchange freezes: time limits, multiple exchanges, nesting, lost holders and transactions."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.broker.exchanges.freeze import DRAIN_BATCH
from jmsish.codec.transactions import RELEASED, Discharge, TransactionalState
from jmsish.errors import (
    FreezeExpiredError,
    FreezeReentryError,
    FreezeTimeoutError,
    IllegalStateError,
    InvalidDestinationError,
)
from tests.support.broker.frozen import ACCEPTED, Play, addressed
from tests.support.broker.pubsub import condition, durable
from tests.support.broker.world import Controller, in_transaction, message


def fanout(**settings: Any) -> Play:
    play = Play()
    play.exchange(type="fanout", **settings)
    play.queues("q")
    play.bind("x", "q", "")
    return play


def assert_denied(freeze: Any, error: type[Exception], match: str) -> None:
    with pytest.raises(error, match=match):
        freeze.granted.result(0)


# --- Time limits


def test_timed_out_freeze_changes_nothing() -> None:
    play = fanout()
    first = play.held()
    late = play.freeze(owner="late", timeout=2.5)
    (answer,) = play.publisher("x").send("m")
    play.advance(2.4)
    assert not late.granted.done()
    play.advance(0.1)
    assert_denied(late, FreezeTimeoutError, r"2\.5 s; nothing was changed")
    assert not late.is_held and answer == []
    play.thaw(first)
    assert answer == [ACCEPTED] and play.all_open()


def test_broker_thaws_after_max_hold() -> None:
    play = fanout()
    play.queues("r")
    freeze = play.held(max_hold=5)
    play.swap(freeze, "q", "r", "")
    (answer,) = play.publisher("x").send("m")
    play.advance(4.9)
    assert answer == [] and freeze.is_held
    play.advance(0.1)
    assert answer == [ACCEPTED] and play.bodies("q") == ["m"] and play.bound() == [("q", "")]
    with pytest.raises(FreezeExpiredError, match="held longer than 5 s"):
        freeze.hold_of("x")
    with pytest.raises(FreezeExpiredError, match="nothing was changed"):
        play.freezes.release(freeze)
    assert play.all_open()


def test_max_hold_defaults_to_30_seconds() -> None:
    play = fanout()
    freeze = play.held()
    play.advance(29.9)
    assert freeze.is_held
    play.advance(0.1)
    assert not freeze.is_held


def test_old_timer_does_not_end_later_freeze() -> None:
    play = fanout()
    play.thaw(play.held(max_hold=5))
    play.advance(3)
    second = play.held(max_hold=5)
    play.advance(4)
    assert second.is_held


def test_zero_timeout_does_not_wait() -> None:
    play = fanout()
    first = play.held(timeout=0)
    second = play.freeze(owner="second", timeout=0)
    assert_denied(second, FreezeTimeoutError, "0 s")
    play.thaw(first)
    play.thaw(play.held(owner="second", timeout=0))


@pytest.mark.parametrize("settled", [False, True])
@pytest.mark.parametrize("end", ["stays", "detach", "session", "connection"])
def test_parked_message_is_routed_at_most_once(end: str, settled: bool) -> None:
    """If the link ends, an unsettled message is dropped because it was never accepted. A settled one is routed."""
    play = fanout()
    freeze = play.held()
    sender = play.publisher("x")
    (answer,) = sender.send("m", settled=settled)
    if end == "detach":
        sender.detach()
    elif end == "session":
        sender.peer.session.end()
        play.run()
    elif end == "connection":
        sender.peer.cut()
    play.thaw(freeze)
    assert play.bodies("q") == (["m"] if settled or end == "stays" else [])
    assert answer == ([ACCEPTED] if end == "stays" and not settled else [])
    assert play.all_open() and play.gate().waiting == 0


def test_message_settled_while_parked_is_routed() -> None:
    play = fanout()
    freeze = play.held()
    sender = play.publisher("x")
    sender.send("m")
    (delivery,) = sender.peer.session.outgoing.values()
    sender.peer.session.disposition(delivery, None, True)
    play.run()
    sender.detach()
    play.thaw(freeze)
    assert play.bodies("q") == ["m"]


# --- Other exchanges and links


def test_freeze_does_not_block_rest_of_session() -> None:
    play = fanout()
    play.exchange("y", "fanout")
    play.queues("r")
    play.bind("y", "r", "")
    peer = play.connect()
    frozen, free, anonymous = play.publisher("x", peer), play.publisher("y", peer), play.publisher(None, peer)
    freeze = play.held(max_hold=1000)
    (parked,) = frozen.send("m")
    assert free.send("m") == [[ACCEPTED]]
    relayed = [anonymous.transfer(addressed(f"to {name}", name)) for name in ("x", "y", "q")]
    play.run()
    assert relayed == [[], [ACCEPTED], [ACCEPTED]]  # only the message addressed to x waits
    assert play.bodies("r") == ["m", "to y"] and play.bodies("q") == ["to q"]
    for _ in range(8):  # two minutes, kept alive by heartbeats
        play.advance(15)
        peer.engine.tick(play.monotonic)
        play.run()
    assert not peer.closed and not peer.failed
    assert free.send("still") == [[ACCEPTED]] and parked == []
    play.thaw(freeze)
    assert parked == [ACCEPTED] and relayed[0] == [ACCEPTED]
    assert play.bodies("q") == ["to q", "m", "to x"]


@pytest.mark.parametrize("address", ["x", None])
def test_credit_bounds_parked_messages(address: str | None) -> None:
    play = fanout()
    freeze = play.held()
    sender = play.publisher(address)
    count = 0
    while sender.link.credit > 0:
        sender.transfer(addressed("m", "x"))
        count += 1
        if count % 100 == 0:
            play.run()
    play.run()
    assert count == 1000 and sender.link.credit == 0 and play.gate().waiting == 1000
    play.thaw(freeze)
    assert play.depth("q") == (1000, 0) and sender.link.credit >= 500


def test_credit_is_replenished_while_some_are_parked() -> None:
    play = fanout()
    sender = play.publisher(None)
    freeze = play.held()
    for number in range(3000):
        sender.transfer(addressed("m", "x" if number < 200 else "q"))
        play.run()
        assert 0 < sender.link.credit <= 1000 - play.gate().waiting
    play.thaw(freeze)
    assert play.depth("q") == (3000, 0)


def test_freezes_of_different_exchanges_are_independent() -> None:
    play = fanout()
    play.exchange("y", "fanout")
    first, second = play.held("x", owner=1), play.held("y", owner=2)
    play.thaw(first)
    assert second.is_held and play.gate("y").closed and not play.gate("x").closed
    play.thaw(second)


def test_exchanges_are_acquired_in_name_order() -> None:
    play = Play()
    for name in ("a", "b", "c"):
        play.exchange(name, "fanout")
    one = play.held("b", owner=1)
    two, three = play.freeze("c", "a", "b", owner=2), play.freeze("b", "c", "a", owner=3)
    assert two.names == three.names == ("a", "b", "c")
    assert not play.gate("c").closed  # c is acquired after b
    play.thaw(one)
    assert two.granted.done() and not three.granted.done()
    play.thaw(two)
    assert three.granted.done()
    play.thaw(three)
    assert play.all_open()


def test_multiple_exchanges_change_atomically() -> None:
    play = Play()
    play.queues("old", "new")
    for name in ("a", "b"):
        play.exchange(name, "fanout")
        play.bind(name, "old", "")
    freeze = play.held("b", "a")
    for name in ("a", "b"):
        play.swap(freeze, "old", "new", "", exchange=name)
        play.publisher(name).send(f"by {name}")
    with pytest.raises(ValueError, match="'c' is not among"):
        freeze.hold_of("c")
    play.thaw(freeze)
    assert play.bodies("old") == [] and sorted(play.bodies("new")) == ["by a", "by b"]


# --- Nesting, re-entry and lost holders


def test_outermost_release_thaws() -> None:
    play = fanout()
    play.queues("r", "s")
    outer = play.held()
    play.stage(outer, "r", "")
    inner = play.held()
    assert inner.hold_of("x") is outer.hold_of("x") and outer.hold_of("x").depth == 2
    play.stage(inner, "s", "")
    play.thaw(inner)
    assert play.gate().closed and play.bound() == [("q", "")]
    assert outer.hold_of("x").depth == 1
    play.thaw(outer)
    assert play.bound() == [("q", ""), ("r", ""), ("s", "")]


def test_aborted_inner_freeze_keeps_outer_changes() -> None:
    play = fanout()
    play.queues("r", "s")
    outer = play.held()
    play.stage(outer, "r", "")
    inner = play.held()
    play.stage(inner, "s", "")
    play.stage(inner, "r", "", remove=True)
    play.thaw(inner, commit=False)
    play.thaw(outer)
    assert play.bound() == [("q", ""), ("r", "")]


def test_inner_freeze_can_add_exchanges() -> None:
    play = fanout()
    play.exchange("y", "fanout")
    outer = play.held("x")
    inner = play.held("x", "y")
    play.stage(inner, "q", "", exchange="y")
    play.thaw(inner)
    assert play.bound("y") == [("q", "")] and not play.gate("y").closed and play.gate("x").closed
    play.thaw(outer)
    assert play.all_open()


def test_outer_max_hold_ends_inner_freeze() -> None:
    play = fanout()
    outer = play.held(max_hold=2)
    inner = play.held(max_hold=100)
    play.advance(2)
    assert play.all_open()
    for freeze in (inner, outer):
        with pytest.raises(FreezeExpiredError):
            play.freezes.release(freeze)


def test_deadlock_between_holders_is_detected() -> None:
    play = fanout()
    play.exchange("y", "fanout")
    one, two = play.held("x", owner=1), play.held("y", owner=2)
    waiting = play.freeze("y", owner=1)
    with pytest.raises(FreezeReentryError, match="would deadlock"):
        play.freeze("x", owner=2)
    play.thaw(two)
    assert waiting.granted.done()
    play.thaw(waiting)
    play.thaw(one)
    assert play.all_open()


@pytest.mark.parametrize("commit", [True, False])
def test_outer_freeze_can_end_before_inner(commit: bool) -> None:
    """Unlike ``with`` blocks, management leases can end in any order."""
    play = fanout()
    play.queues("r", "s")
    outer = play.held(max_hold=5)
    play.stage(outer, "r", "")
    inner = play.held(max_hold=50)
    play.thaw(outer, commit=commit)
    play.let_time_pass(10)  # the outer limit no longer applies
    assert play.gate().closed and inner.is_held and play.bound() == [("q", "")]
    play.stage(inner, "s", "")
    play.thaw(inner)
    assert play.bound() == [("q", ""), *([("r", "")] if commit else []), ("s", "")] and play.all_open()


def test_holder_cannot_bind_outside_its_freeze() -> None:
    play = fanout()
    freeze = play.held()
    with pytest.raises(FreezeReentryError, match="'x'"):
        play.binds("q", "", owner="holder")
    other = play.binds("q", "", owner="other")
    assert not other.done()
    play.thaw(freeze)
    assert other.result() is False  # already bound


def test_freeze_is_granted_between_any_input_chunks() -> None:
    play = fanout()
    sender = play.publisher("x")
    for number in range(40):
        sender.send(f"m{number}", run=False)
        data = sender.peer.engine.take_output()
        for at in range(0, len(data), 7):
            sender.peer.connection.receive(data[at : at + 7])
            freeze = play.held(timeout=0)
            play.freezes.release(freeze)
    play.run()
    assert play.depth("q") == (40, 0)


def test_blocking_exchange_reports_frozen_route() -> None:
    play = fanout()
    play.exchange("to x", "topic")
    play.broker.exchange("to x").bind_exchange("x", "there")
    freeze = play.held()
    blocking = play.freezes.blocking_exchange
    plain = message("m")
    assert blocking(freeze, "x", "queue", plain) == "x"
    assert blocking(freeze, "x/k", "topic", plain) == "x"
    assert blocking(freeze, "to x/there", "queue", plain) == "x"
    assert blocking(freeze, "to x/elsewhere", "queue", plain) is None
    assert blocking(freeze, "q", "queue", plain) is None
    assert blocking(freeze, "some topic", "topic", plain) is None
    assert blocking(freeze, "nobody", "queue", plain) is None
    assert len(play.broker.queues()) == 1 and play.broker.exchange("to x").received == 0


@pytest.mark.parametrize("staged", [False, True])
def test_holder_disconnect_aborts_freeze(staged: bool) -> None:
    play = fanout()
    play.queues("r")
    peer = play.connect()
    freeze = play.held(owner=peer.connection)
    inner = play.held(owner=peer.connection)
    if staged:
        play.swap(inner, "q", "r", "")
    (answer,) = play.publisher("x").send("m")
    peer.cut()
    assert answer == [ACCEPTED] and play.bodies("q") == ["m"] and play.bound() == [("q", "")]
    for each in (inner, freeze):
        with pytest.raises(FreezeExpiredError, match="its holder is gone"):
            play.freezes.release(each)
    assert play.all_open()


def test_disconnect_cancels_pending_freeze() -> None:
    play = fanout()
    first = play.held()
    peer = play.connect()
    waiting = play.freeze(owner=peer.connection)
    peer.cut()
    assert_denied(waiting, IllegalStateError, "gone")
    play.thaw(first)
    assert play.all_open()


@pytest.mark.parametrize("when", ["before", "after"])
def test_dead_holder_is_detected_while_others_wait(when: str) -> None:
    play = fanout()
    alive = [True]
    freeze = play.held(alive=lambda: alive[0], max_hold=1000)
    if when == "before":
        alive[0] = False
        assert play.gate().closed  # liveness is checked only when there are waiters
    (answer,) = play.publisher("x").send("m")
    if when == "after":
        play.advance(10)
        assert answer == []
        alive[0] = False
        play.advance(1)
    assert answer == [ACCEPTED] and play.all_open()
    with pytest.raises(FreezeExpiredError, match="has ended"):
        play.freezes.release(freeze)


# --- Shutdown, deletion, transactions and counters


def test_broker_close_releases_waiters() -> None:
    play = fanout()
    freeze = play.held()
    sender = play.publisher("x")
    unsettled, settled = sender.send("m")[0], sender.send("n", settled=True)[0]
    waiting = play.freeze(owner="other")
    bound = play.binds("q", "")
    receiver = durable(play.connect("c"), topic="x")
    play.broker.close()
    play.run()
    assert unsettled == [RELEASED] and settled == [] and play.bodies("q") == []
    assert_denied(waiting, IllegalStateError, "the broker is stopping")
    assert isinstance(bound.exception(), IllegalStateError)
    assert sender.peer.closed and not receiver.link.remote_attached
    with pytest.raises(FreezeExpiredError, match="the broker was stopped"):
        play.freezes.release(freeze)


def test_broker_close_during_partial_acquisition() -> None:
    play = Play()
    for name in ("a", "b"):
        play.exchange(name, "fanout")
    held, both = play.held("b"), play.freeze("a", "b", owner="both")
    inner = play.held("b")
    play.broker.close()
    play.run()
    assert_denied(both, IllegalStateError, "the broker is stopping")
    for freeze in (inner, held):
        with pytest.raises(FreezeExpiredError, match="stopped"):
            play.freezes.release(freeze)
    play.freezes.release_owner("holder")
    assert play.all_open()


def test_deletion_by_others_waits_for_thaw() -> None:
    play = fanout()
    freeze = play.held()
    deleted = play.write(lambda: play.broker.delete_exchange("x"))
    timed = play.write(lambda: play.broker.delete_exchange("x"), timeout=1)
    (answer,) = play.publisher("x").send("m")
    play.advance(1)
    with pytest.raises(FreezeTimeoutError):
        timed.result(0)
    play.thaw(freeze)
    assert deleted.done() and answer == []  # the earlier deletion detached the sender
    with pytest.raises(InvalidDestinationError):
        play.broker.exchange("x")


def test_holder_can_delete_exchange() -> None:
    play = fanout()
    play.exchange("y", "fanout")
    freeze = play.held("x", "y")
    sender, anonymous = play.publisher("x"), play.publisher(None)
    sender.send("m")
    relayed = anonymous.transfer(addressed("n", "x"))
    waiting = play.freeze(owner="other")
    play.run()
    play.stage(freeze, "q", "", exchange="y")
    play.broker.delete_exchange("x")
    play.run()
    assert condition(sender) == "amqp:resource-deleted"
    assert_denied(waiting, InvalidDestinationError, "deleted")
    assert relayed == [ACCEPTED] and play.bodies("x") == ["n"]  # the address now names a new queue
    play.thaw(freeze)
    assert play.bound("y") == [("q", "")] and play.all_open()


def test_auto_delete_happens_after_thaw() -> None:
    play = fanout(auto_delete=True)
    freeze = play.held()
    sender = play.publisher("x")
    sender.send("m", settled=True)
    sender.detach()
    play.stage(freeze, "q", "", remove=True)
    play.thaw(freeze)
    with pytest.raises(InvalidDestinationError):
        play.broker.exchange("x")
    assert play.all_open()


def test_freeze_prevents_auto_delete() -> None:
    play = Play()
    play.exchange(type="fanout", auto_delete=True)
    play.queues("q")
    sender = play.publisher("x")
    freeze = play.held()
    sender.send("m", settled=True)
    sender.detach()
    play.stage(freeze, "q", "")
    play.thaw(freeze)
    assert play.bodies("q") == ["m"] and play.bound() == [("q", "")]


def test_released_freezes_do_not_accumulate_timers() -> None:
    play = fanout()
    for _ in range(1000):
        play.freezes.release(play.held(timeout=5))
    assert len(play.broker._timers) < 200


class TransactedSender:
    """A peer that sends to exchange x in a transaction."""

    def __init__(self, play: Play, *, settled: bool = True) -> None:
        self.play = play
        self.peer = play.connect()
        self.sender = play.publisher("x", self.peer)
        self.controller: Controller = self.peer.controller()
        self.txn = self.controller.declare()
        self.settled = settled

    def post(self, *bodies: str) -> list[Any]:
        return self.sender.send(*bodies, state=in_transaction(self.txn), settled=self.settled)

    def discharge(self, *, fail: bool = False) -> list[Any]:
        return self.controller.command(Discharge(self.txn, fail))


def test_earlier_posts_commit_during_freeze() -> None:
    play = fanout()
    play.queues("r")
    producer = TransactedSender(play)
    producer.post("m1", "m2")
    freeze = play.held()
    play.swap(freeze, "q", "r", "")
    assert producer.discharge() == [ACCEPTED]
    assert play.bodies("q") == ["m1", "m2"]
    play.thaw(freeze)
    assert play.bodies("r") == []


@pytest.mark.parametrize("settled", [True, False])
def test_commit_waits_for_parked_posts(settled: bool) -> None:
    play = fanout()
    play.queues("r")
    producer = TransactedSender(play, settled=settled)
    producer.post("m1")
    freeze = play.held()
    play.swap(freeze, "q", "r", "")
    answers = producer.post("m2", "m3")
    committed = producer.discharge()
    assert committed == [] and answers == [[], []] and play.bodies("q") == []
    other = producer.controller.declare()  # the control link is not blocked
    assert play.publisher("q").send("straight") == [[ACCEPTED]]
    play.thaw(freeze)
    assert committed == [ACCEPTED]
    assert play.bodies("q") == ["straight", "m1"] and play.bodies("r") == ["m2", "m3"]
    if not settled:
        assert [type(state) for answer in answers for state in answer[:1]] == [TransactionalState] * 2
    assert other != producer.txn and play.all_open()


@pytest.mark.parametrize("settled", [True, False])
@pytest.mark.parametrize("how", ["rollback", "control link", "connection", "timeout"])
def test_rollback_does_not_wait(how: str, settled: bool) -> None:
    play = Play({"policy": {"transaction_timeout": 10}})
    play.exchange(type="fanout")
    play.queues("q")
    play.bind("x", "q", "")
    producer = TransactedSender(play, settled=settled)
    freeze = play.held()
    answers = producer.post("m")
    if how == "rollback":
        assert producer.discharge(fail=True) == [ACCEPTED]
    elif how == "control link":
        producer.controller.detach()
    elif how == "connection":
        producer.peer.cut()
    else:
        play.advance(10)
    assert play.gate().waiting == 0
    if not settled and how != "connection":
        assert len(answers[0]) == 1 and not producer.sender.detached
    play.thaw(freeze)
    assert play.bodies("q") == [] and play.all_open()


@pytest.mark.parametrize("how", ["control link", "connection"])
def test_control_link_loss_rolls_back_waiting_commit(how: str) -> None:
    play = fanout()
    producer = TransactedSender(play)
    producer.post("m1")
    freeze = play.held()
    producer.post("m2")
    committed = producer.discharge()
    if how == "connection":
        producer.peer.cut()
    else:
        producer.controller.detach()
    play.thaw(freeze)
    assert committed == [] and play.bodies("q") == [] and play.all_open()


def test_parked_post_survives_link_detach() -> None:
    play = fanout()
    producer = TransactedSender(play, settled=False)
    freeze = play.held()
    producer.post("m")
    producer.sender.detach()
    committed = producer.discharge()
    play.thaw(freeze)
    assert committed == [ACCEPTED] and play.bodies("q") == ["m"]


def test_post_unroutable_at_thaw_fails_commit() -> None:
    play = Play()
    play.exchange()
    play.queues("q")
    play.bind("x", "q", "")
    producer = TransactedSender(play)
    freeze = play.held()
    producer.post("m")
    committed = producer.discharge()
    play.stage(freeze, "q", "", remove=True)
    play.thaw(freeze)
    assert [type(state).__name__ for state in committed] == ["Rejected"]


def test_counters_update_once_at_thaw() -> None:
    play = fanout()
    exchange = play.broker.nodes.exchanges.require("x")
    play.queues("r", "s")
    freeze = play.held()
    tables = {id(exchange.table): exchange.table}
    for queue in ("r", "s"):
        play.stage(freeze, queue, "")
        tables[id(exchange.table)] = exchange.table
    assert len(tables) == 1 and exchange.table.size == 1
    play.publisher("x").send("m1", "m2")
    assert play.broker.exchange("x").received == 0
    play.thaw(freeze)
    assert exchange.table.size == 3 and play.broker.exchange("x").received == 2
    assert play.broker.exchange("x").routed == 2
    assert [play.queue(name).enqueued for name in ("q", "r", "s")] == [2, 2, 2]


# --- Backlogs and errors


def test_backlog_drains_in_batches() -> None:
    play = fanout()
    freeze = play.held()
    direct, *senders = play.publisher("q"), *(play.publisher("x") for _ in range(3))
    for sender in senders:
        for number in range(1000):
            sender.transfer(message(f"m{number}"))
    play.run()
    play.freezes.release(freeze)
    assert play.depth("q")[0] == DRAIN_BATCH and play.broker.unfinished and play.gate().closed
    (late,) = direct.send("straight", run=False)
    following = play.freeze(owner="next")
    assert not following.granted.done()
    play.run()
    assert play.depth("q") == (3001, 0) and late == [ACCEPTED] and following.granted.done()


def test_exchange_names_are_validated() -> None:
    play = Play()
    with pytest.raises(ValueError, match="at least one exchange"):
        play.freezes.acquire((), 1)
    with pytest.raises(InvalidDestinationError, match="no exchange 'nowhere'"):
        play.freezes.acquire(("amq.topic", "nowhere"), 1)
    with pytest.raises(InvalidDestinationError):
        play.freezes.acquire(("",), 1)
    assert play.all_open()


def test_thaw_fails_if_staged_queue_was_deleted() -> None:
    play = fanout()
    play.queues("r", "s")
    freeze = play.held()
    play.swap(freeze, "q", "r", "")
    play.broker.delete_queue("r")
    with pytest.raises(InvalidDestinationError, match="queue r was deleted"):
        play.freezes.release(freeze)
    assert play.bound() == [("q", "")] and play.all_open()
