"""Backlogs behind a freeze that take several steps to drain, on chained exchanges."""

from __future__ import annotations

import random

import pytest

from jmsish import InvalidDestinationError
from jmsish.broker.exchanges import freeze as freezes
from jmsish.broker.links import attach
from jmsish.codec.states import ACCEPTED
from tests.support.broker.frozen import FreezeWorld
from tests.support.broker.pubsub import subject, subscriber
from tests.support.broker.world import message


def test_backlogs_on_chained_exchanges_drain() -> None:
    world = FreezeWorld()
    for name in ("a", "b"):
        world.exchange(name, "fanout")
    world.queues("q")
    world.bind("b", "q", "")
    world.broker.exchange("a").bind_exchange("b", "")
    senders = [world.publisher("a") for _ in range(5)]
    freeze = world.held("a", "b")
    for number in range(1000):
        for sender in senders:
            sender.transfer(message(f"m{number}"))
    world.run()
    world.freezes.release(freeze)
    for _ in range(10):
        world.broker.step()
    assert world.all_open() and world.depth("q") == (5000, 0)


@pytest.mark.parametrize("batch_size", [1, 2, 3])
@pytest.mark.parametrize("seed", range(10))
def test_batched_drain_keeps_order_and_count(seed: int, batch_size: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(freezes, "DRAIN_BATCH", batch_size)
    world, rng = FreezeWorld(), random.Random(seed)
    chain = ("a", "b", "c")
    for name in chain:
        world.exchange(name, "fanout")
        world.queues(f"q{name}")
        world.bind(name, f"q{name}", "")
    for name, following in zip(chain, "bca", strict=True):  # a cycle, so every message reaches every queue
        world.broker.exchange(name).bind_exchange(following, "")
    senders = {name: world.publisher(name) for name in chain}
    sent, outcomes = dict.fromkeys(chain, 0), []
    for round in range(10):
        held = world.freeze(*rng.sample(chain, 3), owner=round, timeout=0)
        for _ in range(12):
            name = rng.choice(chain)
            outcomes += senders[name].send(f"{name}:{sent[name]}", settled=rng.random() < 0.2)
            sent[name] += 1
        if held.is_held:
            world.freezes.release(held)
        for _ in range(rng.randrange(20)):
            world.broker.step()
    for _ in range(1000):
        world.broker.step()
    world.run()
    assert world.all_open() and world.bodies("qa") == world.bodies("qb") == world.bodies("qc")
    for name, count in sent.items():
        numbers = [int(body.partition(":")[2]) for body in world.bodies("qa") if body.startswith(name)]
        assert numbers == list(range(count))


def test_parked_messages_reduce_new_credit() -> None:
    world = FreezeWorld()
    for name, type in (("x", "direct"), ("y", "fanout")):
        world.exchange(name, type)
    world.queues("q")
    world.bind("x", "q", "free")
    world.broker.exchange("x").bind_exchange("y", "held")
    world.bind("y", "q", "")
    sender = world.publisher("x")
    freeze = world.held("y")
    for number in range(1000):  # one write; routing the first 600 triggers a credit top-up
        sender.transfer(message("m", properties=subject("free" if number < 600 else "held")))
    world.run()
    assert world.depth("q") == (600, 0) and world.gate("y").waiting == 400
    while sender.link.credit:
        sender.transfer(message("m", properties=subject("held")))
    world.run()
    assert world.gate("y").waiting == 1000
    world.thaw(freeze)
    assert sender.link.credit > 500 and world.all_open()


def test_attach_failure_at_thaw_is_isolated(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = FreezeWorld()
    world.exchange("news", "topic")
    world.queues("q")
    world.bind("news", "q", "#")
    freeze = world.held("news")
    receiver = subscriber(world.connect("c"))
    (outcomes,) = world.publisher("news").send("m")

    def fail(*_: object, **__: object) -> None:
        raise RuntimeError("injected failure")

    with monkeypatch.context() as patch:
        patch.setattr(attach, "_subscribe", fail)
        world.thaw(freeze)
    assert receiver.detached and world.bodies("q") == ["m"] and outcomes == [ACCEPTED] and world.all_open()


def test_hold_of_deleted_exchange_raises() -> None:
    world = FreezeWorld()
    world.exchange("x")
    world.exchange("y")
    freeze = world.held("x", "y")
    world.broker.delete_exchange("x")
    with pytest.raises(InvalidDestinationError, match="'x' was deleted"):
        freeze.hold_of("x")
    with pytest.raises(ValueError, match="'z' is not among"):
        freeze.hold_of("z")
    world.thaw(freeze)
    assert world.all_open()
