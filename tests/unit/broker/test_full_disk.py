"""A disk that refuses large writes never stops consumers, and loses nothing."""

import random

import pytest

from jmsish.broker.persistence import moves, queue
from jmsish.codec.message import message_annotations_at, split_header
from jmsish.codec.states import ACCEPTED, MODIFIED_FAILED, AmqpError, Modified, Rejected
from jmsish.codec.termini import Source, Target
from jmsish.codec.transactions import Discharge
from jmsish.embedded.store import maintenance, pieces
from jmsish.types import Symbol
from tests.support.broker.stored import StoredWorld
from tests.support.broker.world import SETTLED, body_of, described, in_transaction

NOTE = Modified(delivery_failed=True, message_annotations={Symbol("x-note"): "retry"})


@pytest.fixture(params=["cached", "paged"])
def world(request, tmp_path):
    world = StoredWorld(tmp_path, paged=request.param == "paged")
    yield world
    world.store.close()


def fill(world, *bodies, address="q", **header):
    assert world.connect().sender(address).send(*bodies, durable=True, **header) == [[ACCEPTED]] * len(bodies)


def drain(world, address="q", **options):
    return world.connect().receiver(address, **options).drain()


def fill_disk(world, records=5):
    """Refuse new bodies, and transactions that touch the pages of more than a few bodies or many records."""

    def error(changes):
        too_large = len(changes.messages) > (20 * records if changes.keeps_bodies else records)
        return "disk full" if changes.bodies or too_large else None

    world.write_error = error


def free_disk(world):
    world.write_error = lambda changes: None
    world.broker.journal.retry_moves()
    world.run()


def names(count):
    return [f"m{number}" for number in range(count)]


@pytest.mark.parametrize("removal", ["purge", "delete", "expire", "acknowledge", "commit"])
def test_removing_many_messages_frees_their_space(world, removal):
    fill(world, *names(60), ttl=1000)
    fill(world, "unrelated", address="other")
    fill_disk(world)
    if removal == "purge":
        world.queue().purge()
    elif removal == "delete":
        world.broker.delete_queue("q")
    elif removal == "expire":
        world.advance(2)
    else:
        peer = world.connect()
        receiver, controller = peer.receiver(credit=60), peer.controller()
        txn_id = controller.declare()
        receiver.dispose(receiver.take(), in_transaction(txn_id, ACCEPTED) if removal == "commit" else ACCEPTED)
        assert controller.commit(txn_id) is None
    assert drain(world, "other") == ["unrelated"]
    assert (world.rows("messages"), world.rows("bodies")) == (1, 1)


def test_bodies_that_a_crash_leaves_behind_a_large_commit_are_deleted_at_the_next_start(world):
    fill(world, *names(60))
    peer = world.connect()
    receiver, controller = peer.receiver(credit=60), peer.controller()
    txn_id = controller.declare()
    receiver.dispose(receiver.take(), in_transaction(txn_id, ACCEPTED))
    world.write_error = lambda changes: None if changes.keeps_bodies else "disk full"
    assert controller.commit(txn_id) is None
    assert (world.rows("messages"), world.rows("bodies")) == (0, 60)
    fill_disk(world)
    world.crash()
    assert world.rows("bodies") == 0


def test_commit_that_does_not_fit_fails_alone(world):
    fill(world, *names(50))
    commits = []
    for count in (49, 1):
        peer = world.connect()
        receiver, controller = peer.receiver(credit=count), peer.controller()
        commits.append((controller, controller.declare()))
        receiver.dispose(receiver.take(), in_transaction(commits[-1][1], ACCEPTED))
    fill_disk(world, records=1)
    world.sync_held = True
    large, small = (controller.command(Discharge(txn_id, False)) for controller, txn_id in commits)
    world.release_sync()
    assert large == [Rejected(AmqpError("amqp:transaction:rollback", "disk full"))]
    assert small == [ACCEPTED]
    world.crash()
    assert world.bodies() == names(49)


def test_large_purge_is_written_in_pieces_even_if_it_fits(world, monkeypatch):
    monkeypatch.setattr(pieces, "MAX_PIECE", 25)
    fill(world, *names(60))
    sizes = []
    world.write_error = lambda changes: sizes.append(len(changes.messages))
    world.queue().purge()
    world.run()
    assert sizes == [25, 25, 10, 0]


@pytest.mark.parametrize("writes", range(0, 12, 3))
def test_message_that_changes_queues_in_a_divided_write_is_in_exactly_one(world, writes):
    world.broker.declare_queue("peer")
    world.broker.redirect(world.broker.declare_queue("q").name, "peer")
    fill(world, *names(20))
    allowed = iter(range(writes))
    world.write_error = lambda changes: "full" if len(changes.messages) > 5 or next(allowed, None) is None else None
    world.broker.end_redirect("q")
    world.run()
    world.write_error = lambda changes: None
    world.crash()
    assert world.bodies() + world.bodies("peer") == names(20)


def move_to_dead_letters(world, cause, *bodies):
    """Make messages leave q for DLQ on a full disk."""
    world.broker.declare_queue("q", expiry_address="DLQ", max_delivery_attempts=1)
    fill(world, *bodies, ttl=1000 if cause == "expired" else None)
    fill(world, "stays")
    fill_disk(world)
    if cause == "expired":
        world.advance(2)
    else:
        receiver = world.connect().receiver(credit=len(bodies))
        receiver.dispose(receiver.take(), Rejected(None) if cause == "rejected" else MODIFIED_FAILED)
        receiver.detach()


causes = pytest.mark.parametrize("cause", ["expired", "rejected", "max-delivery-attempts"])


@causes
@pytest.mark.parametrize("restarts", [0, 2])
def test_move_that_does_not_fit_is_postponed(world, cause, restarts):
    move_to_dead_letters(world, cause, "a", "b")
    for _ in range(restarts):
        world.crash()
    assert drain(world, snd_settle_mode=SETTLED) == ["stays"]
    free_disk(world)
    assert not world.broker.journal.moves.by_body
    world.crash()
    assert [cause.encode() in payload for payload in world.payloads("DLQ")] == [True, True]
    assert (drain(world), drain(world, "DLQ"), world.rows("bodies")) == ([], ["a", "b"], 2)


@causes
@pytest.mark.parametrize("removal", ["purge", "acknowledge", "commit"])
def test_removing_a_postponed_message_frees_its_space(world, cause, removal):
    move_to_dead_letters(world, cause, "a")
    if removal == "purge":
        world.queue("DLQ").purge()
        world.run()
    else:
        peer = world.connect()
        receiver, controller = peer.receiver("DLQ", credit=1), peer.controller()
        txn_id = controller.declare()
        receiver.dispose(receiver.take(), in_transaction(txn_id, ACCEPTED) if removal == "commit" else ACCEPTED)
        world.sync_held = True
        answers = controller.command(Discharge(txn_id, False))
        while not answers:
            world.sync_once()
    world.crash()
    assert (world.bodies(), world.rows("bodies")) == (["stays"], 1)


def recreate(broker):
    broker.delete_queue("q")
    broker.declare_queue("q", dead_letter="")


def make_non_durable(broker):
    broker.queue("q").purge()
    broker.declare_queue("q", durable=False, expiry_address="DLQ")


SOURCE_CHANGES = {
    "deleted": lambda broker: broker.delete_queue("q"),
    "recreated": recreate,
    "non-durable": make_non_durable,
    "discarding": lambda broker: broker.declare_queue("q", dead_letter=""),
}


def dead_letter_annotations(world):
    found = [message_annotations_at(payload, split_header(payload)[1])[0] for payload in world.payloads("DLQ")]
    return [{key: value for key, value in each.items() if not key.endswith("-time")} for each in found]


def saved_moves(world):
    return sum(kind == "moves" for kind, _ in world.store.load().definitions)


@causes
@pytest.mark.parametrize("change", SOURCE_CHANGES.values(), ids=SOURCE_CHANGES)
def test_postponed_move_survives_a_change_of_its_source(world, cause, change):
    move_to_dead_letters(world, cause, "a", "b")
    annotations = dead_letter_annotations(world)
    change(world.broker)
    world.run()
    assert maintenance.check(world.directory, lambda *progress: None).queues["DLQ"] == 2
    for step in (world.crash, world.restart, lambda: free_disk(world), world.crash):
        step()
        assert world.bodies("DLQ") == ["a", "b"]
        assert dead_letter_annotations(world) == annotations
    assert world.rows("bodies") == sum(each.depth for each in world.broker.queues())
    assert not saved_moves(world)


def test_saved_move_ends_when_its_message_is_consumed(world):
    move_to_dead_letters(world, "rejected", "consumed", "seen", "unseen")
    world.broker.delete_queue("q")
    world.run()
    world.crash()
    receiver = world.connect().receiver("DLQ", credit=2)
    receiver.accept(receiver.take()[:1])
    world.crash()
    assert (drain(world, "DLQ"), world.rows("bodies")) == (["seen+1", "unseen"], 2)


def test_saved_moves_do_not_pile_up(world):
    for body in "abc":
        free_disk(world)
        move_to_dead_letters(world, "rejected", body)
        world.broker.delete_queue("q")
        world.run()
    assert saved_moves(world) == 1
    world.crash()
    assert world.bodies("DLQ") == ["a", "b", "c"]


def test_postponed_move_survives_the_end_of_its_subscription(world):
    source = Source(address="news", expiry_policy="never", capabilities=("topic",))
    receiver = world.connect().receiver(source=source, credit=1)
    world.connect().sender(target=Target(address="news", capabilities=("topic",))).send("a", durable=True)
    fill_disk(world)
    receiver.dispose(receiver.take(), Rejected(AmqpError("amqp:decode-error", "unreadable")))
    annotations = dead_letter_annotations(world)
    receiver.detach()
    world.crash()
    assert not world.broker.subscriptions()
    assert world.bodies("DLQ") == ["a"]
    assert dead_letter_annotations(world) == annotations


def test_message_with_postponed_annotations_survives_the_queue_that_it_was_redirected_to(world):
    world.broker.redirect(world.broker.declare_queue("q").name, world.broker.declare_queue("peer").name)
    fill(world, "a", ttl=1000)
    fill_disk(world)
    receiver = world.connect().receiver("peer", credit=1)
    receiver.dispose(receiver.take(), NOTE)
    world.broker.delete_queue("peer")
    world.run()
    world.crash()
    assert world.bodies() == ["a"]
    world.advance(2)
    assert world.bodies() == []


def test_postponed_message_that_was_delivered_is_flagged_after_a_crash(world):
    move_to_dead_letters(world, "rejected", "seen", "unseen")
    assert world.connect().receiver("DLQ").receive(1) == ["seen"]
    world.crash()
    world.crash()
    assert drain(world, "DLQ") == ["seen+1", "unseen"]


@causes
def test_postponed_moves_use_bounded_memory_and_keep_their_order(world, cause, monkeypatch):
    monkeypatch.setattr(moves, "MAX_PENDING_BYTES", 2000)
    move_to_dead_letters(world, cause, *names(20))
    assert world.queue("DLQ").depth < 5
    assert world.queue().depth + world.queue("DLQ").depth == 21
    assert drain(world) == ["stays"]
    assert drain(world, "DLQ", snd_settle_mode=SETTLED)[:3] == names(3)
    free_disk(world)
    world.crash()
    remaining = world.bodies("DLQ")
    assert remaining == names(20)[20 - len(remaining) :]
    assert world.rows("bodies") == len(remaining) + 1


@causes
def test_move_waits_while_there_is_no_memory_for_the_copy(world, cause, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(queue, "_can_allocate", lambda size: False)
        move_to_dead_letters(world, cause, "a")
        assert world.queue().depth == 2
    free_disk(world)
    assert (world.bodies(), world.bodies("DLQ")) == (["stays"], ["a"])


def test_purge_removes_the_messages_that_wait_for_their_move(world, monkeypatch):
    monkeypatch.setattr(moves, "MAX_PENDING_BYTES", 2000)
    move_to_dead_letters(world, "expired", *names(20))
    assert world.queue().purge() + world.queue("DLQ").purge() == 21
    world.run()
    assert (world.queue().depth, world.rows("bodies")) == (0, 0)


def test_send_that_fits_is_not_rejected_for_a_move_that_does_not(world):
    fill(world, "large" * 100)
    receiver, sender = world.connect().receiver(credit=1), world.connect().sender()
    world.write_error = lambda changes: "disk full" if sum(map(len, changes.bodies.values())) > 500 else None
    world.sync_held = True
    receiver.dispose(receiver.take(), Rejected(None))
    answers = sender.send("small", durable=True)
    world.release_sync()
    assert answers == [[ACCEPTED]]


def test_annotations_that_do_not_fit_leave_the_message_flagged(world):
    fill(world, "a")
    fill_disk(world)
    for expected in ("a", "a+1"):
        receiver = world.connect().receiver(credit=1)
        assert list(map(described, receiver.arrived)) == [expected]
        receiver.dispose(receiver.take(), NOTE)
        receiver.detach()
    world.crash()
    assert drain(world) == ["a+1"]


@pytest.mark.parametrize("seed", range(5))
def test_random_work_on_a_disk_that_fills_loses_and_duplicates_nothing(world, seed, monkeypatch):
    """Messages circle between two queues as dead letters, also while a write is in flight."""
    monkeypatch.setattr(moves, "MAX_PENDING_BYTES", 3000)
    choice, alive = random.Random(seed).choice, set(names(12))
    world.broker.declare_queue("q", dead_letter="r", expiry_address="r")
    world.broker.declare_queue("r", dead_letter="q")
    fill(world, *names(12), ttl=3000)

    def settle(peer, receiver, controller):
        outcome, transacted = choice((ACCEPTED, NOTE, MODIFIED_FAILED, *[Rejected(None)] * 3)), choice((True, False))
        deliveries, txn_id = receiver.take(), controller.declare() if transacted else None
        receiver.dispose(deliveries, in_transaction(txn_id, outcome) if transacted else outcome)
        answers = controller.command(Discharge(txn_id, False)) if transacted else [ACCEPTED]
        if outcome is ACCEPTED:
            accepted.append((answers, {body_of(delivery.payload) for delivery in deliveries}))

    for _ in range(12):
        accepted = []
        fill_disk(world, records=3) if choice((0, 1, 1)) else free_disk(world)
        peers = [world.connect() for _ in range(3)]
        consumers = [(peer, peer.receiver(choice("qr"), credit=2), peer.controller()) for peer in peers]
        world.sync_held = True
        world.advance(1)
        for consumer in consumers:
            settle(*consumer) if choice((0, 1)) else world.sync_once(lambda consumer=consumer: settle(*consumer))
        world.release_sync()
        for peer in peers:
            peer.close()
        alive.difference_update(*(bodies for answers, bodies in accepted if answers == [ACCEPTED]))
        if choice((0, 1)):
            world.crash()
        assert sorted(world.bodies("q", True) + world.bodies("r", True)) == sorted(alive)
        assert world.rows("messages") == world.rows("bodies") == len(alive)
