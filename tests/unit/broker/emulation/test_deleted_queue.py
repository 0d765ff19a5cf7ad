"""A deleted queue passes on the dead letters that only waited for the disk."""

import pytest

from jmsish.broker.emulation.rabbitmq_arguments import Declaration
from jmsish.codec.states import Modified, Rejected
from jmsish.types import Symbol
from tests.support.broker.stored import StoredWorld
from tests.support.broker.world import message

FAILED_WITH_NOTE = Modified(delivery_failed=True, message_annotations={Symbol("x-opt-note"): "bad"})


@pytest.fixture
def rabbit(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr("jmsish.broker.persistence.moves.MAX_PENDING_BYTES", 1)
    world = StoredWorld(tmp_path, paged=True, profile="rabbitmq")
    exchange = world.broker.declare_exchange("x", "fanout")
    for name in ("dead", "audit"):
        world.broker.declare_queue(name)
        exchange.bind(name)
    world.broker.declare_queue("q", max_delivery_attempts=1)
    world.broker.nodes.queues["q"].declare(Declaration({"x-dead-letter-exchange": "x"}))
    yield world
    world.store.close()
    assert not [record for record in caplog.get_records("call") if record.exc_info]


def delete_with_dead_letters(world, outcome=None):
    """Delete a queue in which "a" and "b" have got an outcome, or else have expired."""
    peer = world.connect()
    sender = peer.sender("/queues/q")
    sender.send("a", "b", durable=True, ttl=1000)
    sender.send("alive", durable=True)
    receiver = peer.receiver("/queues/q", credit=0 if outcome is None else 3)
    world.broker.journal.trim_cache()
    world.sync_held = True
    if outcome is None:
        world.advance(2)
    else:
        receiver.dispose(receiver.take()[:2], outcome)
    world.broker.delete_queue("q")


@pytest.mark.parametrize("outcome", [None, Rejected(), FAILED_WITH_NOTE])
def test_dead_letters_reach_every_queue_of_their_exchange(rabbit, outcome):
    delete_with_dead_letters(rabbit, outcome)
    rabbit.release_sync()
    assert rabbit.rows("bodies") == 4
    index_size = rabbit.broker.journal.index_size
    rabbit.crash()
    assert rabbit.bodies("dead") == ["a", "b"]
    assert rabbit.bodies("audit") == ["a", "b"]
    assert rabbit.broker.journal.index_size == index_size


def test_stop_finishes_the_dead_letters(rabbit):
    delete_with_dead_letters(rabbit)
    rabbit.restart()
    assert rabbit.bodies("dead") == ["a", "b"]


@pytest.mark.parametrize(("syncs", "stored"), [(2, ["a"]), (4, ["a", "b"])])
def test_crash_neither_repeats_a_dead_letter_nor_leaves_a_record(rabbit, syncs, stored):
    delete_with_dead_letters(rabbit)
    for _ in range(syncs):
        rabbit.sync_once()
    rabbit.crash()
    assert rabbit.bodies("dead") == stored
    assert rabbit.rows("bodies") == 2 * len(stored)


def test_deleted_queue_holds_no_dead_letter(rabbit):
    rabbit.broker.freezes.acquire(["x"], "owner")
    delete_with_dead_letters(rabbit)
    rabbit.release_sync()
    assert rabbit.rows("bodies") == 0


def test_truncated_message_whose_body_is_loading_is_dead_lettered(tmp_path):
    world = StoredWorld(tmp_path, paged=True)
    peer = world.connect()
    peer.sender().send_payload(message("first", durable=True)[:-1])
    peer.sender().send("whole", durable=True)
    receiver = peer.receiver(credit=2)
    world.broker.journal.trim_cache()
    world.sync_held = True
    receiver.dispose(receiver.take(), Modified(undeliverable_here=True))
    world.broker.delete_queue("q")
    world.release_sync()
    assert world.rows("bodies") == 1
    index_size = world.broker.journal.index_size
    world.crash()
    (letter,) = world.payloads("DLQ")
    assert letter.endswith(b"firs")
    assert world.broker.journal.index_size == index_size
    world.store.close()
