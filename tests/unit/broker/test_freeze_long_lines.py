"""Backlogs behind a freeze that take several steps to drain, on chained exchanges."""

from __future__ import annotations

import random

import pytest

from jmsish import InvalidDestinationError
from jmsish.broker.exchanges import freeze as freezes
from jmsish.broker.links import attach
from jmsish.codec import encode_string
from tests.support.broker.frozen import ACCEPTED, Play
from tests.support.broker.pubsub import subscriber
from tests.support.broker.world import message, properties


def subject(subject: str) -> bytes:
    return properties(b"\x40", b"\x40", b"\x40", encode_string(subject))


def test_backlogs_on_chained_exchanges_drain() -> None:
    play = Play()
    for name in ("a", "b"):
        play.exchange(name, "fanout")
    play.queues("q")
    play.bind("b", "q", "")
    play.broker.exchange("a").bind_exchange("b", "")
    senders = [play.publisher("a") for _ in range(5)]
    freeze = play.held("a", "b")
    for number in range(1000):
        for sender in senders:
            sender.transfer(message(f"m{number}"))
    play.run()
    play.freezes.release(freeze)
    for _ in range(10):
        play.broker.step()
    assert play.all_open() and play.depth("q") == (5000, 0)


@pytest.mark.parametrize("batch_size", [1, 2, 3])
@pytest.mark.parametrize("seed", range(10))
def test_batched_drain_keeps_order_and_count(seed: int, batch_size: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(freezes, "DRAIN_BATCH", batch_size)
    play, chance = Play(), random.Random(seed)
    chain = ("a", "b", "c")
    for name in chain:
        play.exchange(name, "fanout")
        play.queues(f"q{name}")
        play.bind(name, f"q{name}", "")
    for name, following in zip(chain, "bca", strict=True):  # a cycle, so every message reaches every queue
        play.broker.exchange(name).bind_exchange(following, "")
    senders = {name: play.publisher(name) for name in chain}
    sent, answers = dict.fromkeys(chain, 0), []
    for round in range(10):
        held = play.freeze(*chance.sample(chain, 3), owner=round, timeout=0)
        for _ in range(12):
            name = chance.choice(chain)
            answers += senders[name].send(f"{name}:{sent[name]}", settled=chance.random() < 0.2)
            sent[name] += 1
        if held.is_held:
            play.freezes.release(held)
        for _ in range(chance.randrange(20)):
            play.broker.step()
    for _ in range(1000):
        play.broker.step()
    play.run()
    assert play.all_open() and play.bodies("qa") == play.bodies("qb") == play.bodies("qc")
    for name, count in sent.items():
        numbers = [int(body.partition(":")[2]) for body in play.bodies("qa") if body.startswith(name)]
        assert numbers == list(range(count))


def test_parked_messages_reduce_new_credit() -> None:
    play = Play()
    for name, type in (("x", "direct"), ("y", "fanout")):
        play.exchange(name, type)
    play.queues("q")
    play.bind("x", "q", "free")
    play.broker.exchange("x").bind_exchange("y", "held")
    play.bind("y", "q", "")
    sender = play.publisher("x")
    freeze = play.held("y")
    for number in range(1000):  # one write; routing the first 600 triggers a credit top-up
        sender.transfer(message("m", properties=subject("free" if number < 600 else "held")))
    play.run()
    assert play.depth("q") == (600, 0) and play.gate("y").waiting == 400
    while sender.link.credit:
        sender.transfer(message("m", properties=subject("held")))
    play.run()
    assert play.gate("y").waiting == 1000
    play.thaw(freeze)
    assert sender.link.credit > 500 and play.all_open()


def test_attach_failure_at_thaw_is_isolated(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    play = Play()
    play.exchange("news", "topic")
    play.queues("q")
    play.bind("news", "q", "#")
    freeze = play.held("news")
    receiver = subscriber(play.connect("c"))
    (answers,) = play.publisher("news").send("m")

    def fail(*_: object, **__: object) -> None:
        raise RuntimeError("injected failure")

    with monkeypatch.context() as patch:
        patch.setattr(attach, "_subscribe", fail)
        play.thaw(freeze)
    assert receiver.detached and play.bodies("q") == ["m"] and answers == [ACCEPTED] and play.all_open()


def test_hold_of_deleted_exchange_raises() -> None:
    play = Play()
    play.exchange("x")
    play.exchange("y")
    freeze = play.held("x", "y")
    play.broker.delete_exchange("x")
    with pytest.raises(InvalidDestinationError, match="'x' was deleted"):
        freeze.hold_of("x")
    with pytest.raises(ValueError, match="'z' is not among"):
        freeze.hold_of("z")
    play.thaw(freeze)
    assert play.all_open()
