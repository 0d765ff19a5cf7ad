"""Long jobs run in batches that preserve order and let other connections make progress."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

import pytest

from jmsish.broker.common.scheduler import MIN_BATCH
from jmsish.broker.queues.settlement import Settlement
from jmsish.broker.server import broker as broker_module
from jmsish.broker.server.connection import DISPOSITION_BATCH
from jmsish.codec import encode_described, encode_long, encode_map, encode_symbol
from jmsish.codec.states import (
    ACCEPTED,
    MODIFIED_FAILED,
    RELEASED,
    AmqpError,
    DeliveryState,
    Modified,
    Received,
    Rejected,
)
from jmsish.types import Symbol
from tests.support.broker.world import Peer, Receiver, World, in_transaction, message

TEN = [f"m{number}" for number in range(10)]


def holding(world: World, **options: Any) -> tuple[Peer, Receiver, list[Any]]:
    """Send ten messages and deliver them all to one receiver."""
    world.connect().sender().send(*TEN)
    peer = world.connect()
    receiver = peer.receiver(credit=10, **options)
    return peer, receiver, receiver.take()


def start_disposition(
    peer: Peer, receiver: Receiver, deliveries: list[Any], state: DeliveryState, settled: bool = True
) -> None:
    """Feed one range disposition to the broker, which processes its first batch."""
    for delivery in deliveries:
        receiver.session.disposition(delivery, state, settled)
    peer.flush()


def at_time(body: str, due: int, priority: int) -> bytes:
    """Encode a message with the delivery time ``due``, in milliseconds."""
    annotations = encode_map([encode_symbol("x-opt-delivery-time"), encode_long(due)])
    return message(body, priority=priority, annotations=encode_described(0x72, annotations))


def steps(world: World) -> list[tuple[int, int]]:
    """Step until idle and return (available, acquired) before and after each step."""
    seen = [world.depth()]
    while world.broker.unfinished:
        world.broker.step()
        seen.append(world.depth())
    return seen


@pytest.mark.parametrize("outcome", [RELEASED, MODIFIED_FAILED, Modified(undeliverable_here=True)])
def test_range_is_fully_requeued_before_dispatch(outcome: DeliveryState) -> None:
    world = World(batch_size=3)
    peer, receiver, held = holding(world)
    waiting = world.connect().receiver(credit=10)
    start_disposition(peer, receiver, held, outcome)
    assert world.depth() == (3, 7)
    seen = []
    while world.broker.unfinished:
        world.broker.step()
        for each in world.peers:
            each.poll()
        seen.append((world.depth(), len(waiting.arrived)))
    assert seen == [((6, 4), 0), ((9, 1), 0), ((0, 10), 10)]
    assert [text.partition("+")[0] for text in waiting.receive()] == TEN


def test_accept_is_batched() -> None:
    world = World(batch_size=4)
    peer, receiver, held = holding(world)
    start_disposition(peer, receiver, held, ACCEPTED)
    assert steps(world)[:3] == [(0, 6), (0, 2), (0, 0)]


def test_small_range_is_processed_immediately() -> None:
    world = World()
    peer, receiver, held = holding(world)
    start_disposition(peer, receiver, held, RELEASED)
    assert world.depth() == (10, 0) and not world.broker.unfinished
    assert DISPOSITION_BATCH >= 1000


def test_priority_order_holds_across_batches() -> None:
    """The highest priority is delivered last, so it is requeued in the last batch."""
    world = World(batch_size=2)
    sender = world.connect().sender()
    peer = world.connect()
    receiver = peer.receiver(credit=6)
    for priority in (4, 4, 5, 5, 9, 9):
        sender.send(f"p{priority}", priority=priority)
    waiting = world.connect().receiver(credit=6)
    start_disposition(peer, receiver, receiver.take(), RELEASED)
    world.run()
    assert waiting.receive() == ["p9", "p9", "p5", "p5", "p4", "p4"]


def test_dead_letters_keep_queue_order() -> None:
    world = World(batch_size=2)
    peer, receiver, held = holding(world)
    receiver.dispose(held[:5], RELEASED)
    receiver.flow(5)
    start_disposition(
        peer, receiver, held[5:] + receiver.take(), Rejected(None)
    )  # m5 to m9 have the lowest delivery ids
    world.run()
    assert world.bodies("DLQ") == TEN


def test_frames_after_range_wait_for_it() -> None:
    world = World(batch_size=2)
    peer, receiver, held = holding(world)
    sender = peer.sender("other")
    for delivery in held:
        receiver.session.disposition(delivery, RELEASED, True)
    sender.send("behind", run=False)
    receiver.flow(10, drain=True, run=False)
    peer.flush()
    while world.depth()[1]:
        assert world.queue("other").depth == 0
        world.broker.step()
    world.run()
    assert world.bodies("other") == ["behind"]
    assert receiver.receive() == TEN and receiver.link.credit == 0


def test_input_during_job_is_buffered_in_order() -> None:
    world = World(batch_size=2)
    peer, receiver, held = holding(world)
    sender = peer.sender("other")
    start_disposition(peer, receiver, held[:6], ACCEPTED)
    for delivery in held[6:]:
        receiver.session.disposition(delivery, RELEASED, True)
    outcomes = sender.send("a", "b", run=False)
    for byte in peer.engine.take_output():
        peer.connection.receive(bytes((byte,)))
    assert world.depth() == (0, 8) and world.queue("other").depth == 0
    world.run()
    assert world.bodies() == TEN[6:] and world.bodies("other") == ["a", "b"]
    assert outcomes == [[ACCEPTED], [ACCEPTED]]


def test_other_connections_run_between_batches() -> None:
    world = World(batch_size=1)
    peer, receiver, held = holding(world)
    other = world.connect()
    sender, consumer = other.sender("elsewhere"), other.receiver("elsewhere", credit=10)
    start_disposition(peer, receiver, held, RELEASED)
    for number in range(5):
        sender.send(f"e{number}", run=False)
        other.flush()
        world.broker.step()
        other.poll()
        assert len(consumer.arrived) == number + 1 and world.depth()[1]
    assert world.broker.unfinished


def test_connection_is_busy_only_during_job() -> None:
    world = World(batch_size=5)
    peer, receiver, held = holding(world)
    assert not peer.connection.is_busy
    start_disposition(peer, receiver, held, RELEASED)
    assert peer.connection.is_busy
    world.run()
    assert not peer.connection.is_busy


def test_unsettled_range_is_fully_settled() -> None:
    world = World(batch_size=3)
    peer, receiver, held = holding(world)
    start_disposition(peer, receiver, held, ACCEPTED, settled=False)
    world.run()
    assert [delivery.context for delivery in held] == [[ACCEPTED]] * 10
    assert world.queue().depth == 0


def test_batched_retirement_commits_completely() -> None:
    world = World(batch_size=3)
    peer, receiver, held = holding(world)
    controller = peer.controller()
    txn = controller.declare()
    for delivery in held:
        receiver.session.disposition(delivery, in_transaction(txn, ACCEPTED), True)
    assert controller.commit(txn) is None
    assert world.queue().depth == 0


# --- Interruptions


def force_close(world: World, peer: Peer) -> None:
    peer.connection.close(AmqpError("amqp:connection:forced", "closed by the test"))


def disconnect(world: World, peer: Peer) -> None:
    peer.cut_off = True
    peer.connection.receive_eof()


def stop_broker(world: World, peer: Peer) -> None:
    world.broker.close()


ENDS = pytest.mark.parametrize("end", [force_close, disconnect, stop_broker])


@ENDS
@pytest.mark.parametrize(("outcome", "left"), [(ACCEPTED, []), (RELEASED, TEN), (Rejected(None), [])])
def test_disposition_completes_after_connection_ends(
    end: Callable[[World, Peer], None], outcome: DeliveryState, left: list[str]
) -> None:
    world = World(batch_size=3)
    peer, receiver, held = holding(world, default_outcome=MODIFIED_FAILED)
    start_disposition(peer, receiver, held, outcome)
    world.broker.step()
    end(world, peer)
    world.run()
    assert world.bodies() == left and world.depth()[1] == 0
    taken = world.connect().receiver().drain() if end is not stop_broker else left
    assert taken == left  # delivery counts are unchanged
    assert (world.bodies("DLQ") if isinstance(outcome, Rejected) else TEN) == TEN
    assert peer.connection.ended and not peer.connection.is_busy and not world.broker.jobs


@ENDS
def test_connection_loss_requeues_in_batches(end: Callable[[World, Peer], None]) -> None:
    world = World(batch_size=3)
    peer, _, _ = holding(world, default_outcome=MODIFIED_FAILED)
    waiting = world.connect().receiver(credit=10)
    end(world, peer)
    assert sum(world.depth()) == 10
    if end is stop_broker:
        assert world.depth() == (10, 0)
        return
    assert world.depth() == (3, 7)
    world.run()
    assert waiting.receive() == [f"{body}+1" for body in TEN]


def test_session_end_requeues_in_batches() -> None:
    world = World(batch_size=3)
    peer = world.connect()
    world.connect().sender().send(*TEN)
    receiver = peer.receiver(session=peer.begin(), credit=10, default_outcome=RELEASED)
    other = peer.receiver(credit=10)
    receiver.session.end()
    peer.flush()
    assert steps(world) == [(3, 7), (6, 4), (9, 1), (0, 10)]
    world.run()
    assert other.receive() == TEN


def test_late_disposition_races_link_requeue() -> None:
    """Each delivery gets exactly one outcome."""
    world = World(batch_size=3)
    peer, receiver, held = holding(world, default_outcome=MODIFIED_FAILED)
    receiver.detach()
    world.monotonic += 1
    peer.connection.tick(world.monotonic)
    world.monotonic += 2
    peer.connection.tick(world.monotonic)
    assert world.depth() == (3, 7)
    start_disposition(peer, receiver, held[:2] + held[8:], ACCEPTED)
    world.run()
    assert world.connect().receiver().drain() == [f"{body}+1" for body in TEN[:8]]
    assert world.queue().dequeued == 2


def test_overlapping_jobs_requeue_once() -> None:
    world = World(batch_size=2)
    peer, receiver, _ = holding(world, default_outcome=MODIFIED_FAILED)
    receiver.detach()
    for _ in range(2):
        world.monotonic += 2
        peer.connection.tick(world.monotonic)
    assert world.depth() == (2, 8)
    peer.connection.receive_eof()
    world.run()
    assert world.depth() == (10, 0)
    assert world.connect().receiver().drain() == [f"{body}+1" for body in TEN]


def test_queue_deletion_during_job() -> None:
    world = World(batch_size=2)
    peer, receiver, held = holding(world)
    queue = world.queue()
    start_disposition(peer, receiver, held, RELEASED)
    world.broker.delete_queue("q")
    world.connect().sender().send("new")
    world.run()
    assert queue.is_deleted and world.bodies() == ["new"]
    assert receiver.error is not None and receiver.error.condition == "amqp:resource-deleted"
    assert not peer.connection.is_busy and not peer.closed


def test_annotation_limit_covers_whole_range() -> None:
    """Each batch alone would be within the limit."""
    world = World(batch_size=2)
    world.connect().sender().send(*(f"{number}" for number in range(300)))
    peer = world.connect()
    receiver = peer.receiver(credit=300)
    annotations = Modified(message_annotations={Symbol("x-opt-note"): "n" * 4000})
    start_disposition(peer, receiver, receiver.take(), annotations)
    world.run()
    (error,) = peer.ended
    assert error is not None and error.condition == "amqp:resource-limit-exceeded"
    assert world.depth() == (300, 0) and not peer.connection.is_busy


def test_job_failure_closes_only_its_connection(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    world = World(batch_size=2)
    peer, receiver, held = holding(world)
    waiting = world.connect().receiver(credit=10)
    start_disposition(peer, receiver, held, RELEASED)

    def fail(*_: object) -> bool:
        raise ZeroDivisionError

    with monkeypatch.context() as patch, caplog.at_level(logging.CRITICAL, "jmsish.broker"):
        patch.setattr(Settlement, "apply", fail)
        with pytest.raises(ZeroDivisionError):
            world.broker.step()
    world.run()
    assert peer.connection.ended and not peer.connection.is_busy and not world.broker.jobs
    assert waiting.receive() == ["m0", "m1", *(f"{body}+1" for body in TEN[2:])]


# --- Time


def test_expiry_is_batched() -> None:
    world = World({"queues": {"q": {"expiry_address": "late"}}}, batch_size=30)
    world.connect().sender().send(*TEN, ttl=1000)
    world.clock.now += 2
    world.broker.step()
    world.broker.tick(world.clock.now)
    seen = [world.queue("late").depth]
    while world.broker.unfinished:
        world.broker.step()
        seen.append(world.queue("late").depth)
    assert seen == [3, 6, 9, 10]
    assert world.bodies("late") == TEN and world.queue().depth == 0


def test_due_messages_are_all_enqueued_before_dispatch() -> None:
    world = World(batch_size=2)
    sender = world.connect().sender()
    due = int((world.clock.now + 1) * 1000)
    for number, priority in enumerate((0, 4, 4, 4, 9)):
        sender.send_payload(at_time(f"p{number}", due, priority=priority))
    waiting = world.connect().receiver(credit=10)
    world.clock.now += 2
    world.broker.step()
    world.broker.tick(world.clock.now)
    assert world.depth() == (2, 0) and world.queue().depth == 5
    world.run()
    assert waiting.receive() == ["p4", "p1", "p2", "p3", "p0"]


def test_queues_share_batch_budget() -> None:
    world = World(batch_size=3)
    for number in range(6):
        world.connect().sender(f"q{number}").send("a", "b", ttl=1000)
    world.clock.now += 2
    world.broker.step()
    world.broker.tick(world.clock.now)
    left = [sum(world.queue(f"q{number}").depth for number in range(6))]
    while world.broker.unfinished:
        world.broker.step()
        left.append(sum(world.queue(f"q{number}").depth for number in range(6)))
    assert left[:4] == [9, 6, 3, 0]


def test_dead_letter_batch_is_small() -> None:
    assert broker_module.DEAD_LETTERS_PER_STEP <= 200


def test_range_in_unknown_transaction_requeues_once() -> None:
    """The first delivery detaches the link, which requeues the rest of the range."""
    world = World(batch_size=2)
    peer, receiver, held = holding(world, default_outcome=MODIFIED_FAILED)
    start_disposition(peer, receiver, held, in_transaction(b"unknown", ACCEPTED))
    world.run()
    assert receiver.error is not None and receiver.error.condition == "amqp:transaction:unknown-id"
    assert world.depth() == (10, 0)
    assert world.connect().receiver().drain() == [f"{body}+1" for body in TEN]


@pytest.mark.parametrize("state", [ACCEPTED, Received(0, 0), None])
def test_range_without_requeue_does_not_pause_queue(state: DeliveryState | None) -> None:
    """Otherwise a peer could stall the queue by repeating an unsettled disposition."""
    world = World(batch_size=1)
    peer, receiver, held = holding(world)
    state = state or in_transaction(peer.controller().declare(), RELEASED)
    other = world.connect().receiver(credit=10)
    world.connect().sender().send("more", run=False)
    world.peers[-1].flush()
    start_disposition(peer, receiver, held, state, settled=False)
    world.broker.step()
    other.peer.poll()
    assert peer.connection.is_busy and len(other.arrived) == 1


def test_jobs_share_each_step() -> None:
    world = World(batch_size=4 * MIN_BATCH)
    done: list[str] = []

    class Endless:
        def __init__(self, name: str) -> None:
            self.name = name

        def run_batch(self, limit: int) -> int:
            done.extend([self.name] * limit)
            return limit if len(done) < 4000 else 0

    for name in "abcd":
        world.broker.jobs.add(Endless(name))
    world.broker.step()
    assert [done.count(name) for name in "abcd"] == [MIN_BATCH] * 4
    world.broker.jobs.finish()


def test_queue_resumes_before_next_disposition() -> None:
    world = World(batch_size=2)
    peer, receiver, held = holding(world)
    waiting = world.connect().receiver(credit=10)
    world.connect().sender("r").send(*TEN)
    another = peer.receiver("r", credit=10)
    for delivery in held:
        receiver.session.disposition(delivery, RELEASED, True)
    for delivery in another.take():
        another.session.disposition(delivery, MODIFIED_FAILED, True)
    peer.flush()
    while not waiting.arrived:
        world.broker.step()
        waiting.peer.poll()
    assert len(waiting.arrived) == 10 and world.depth("r") == (0, 10)
    world.run()
    assert world.depth("r") == (10, 0)
