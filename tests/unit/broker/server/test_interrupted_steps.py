"""Work left over when an error or Ctrl-C (over ``vm://``) aborts a step is done in a later step."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.broker.queues.dispatch import serve
from jmsish.broker.server import broker as module
from tests.support.broker.world import World, body_of


def bodies(deliveries: list[Any]) -> list[str]:
    return [body_of(each.payload) for each in deliveries]


def attach_three_queues(world: World) -> tuple[dict[str, Any], dict[str, Any]]:
    """Attach a sender and a receiver to each of three queues."""
    peer = world.connect("peer")
    return {name: peer.sender(name) for name in "abc"}, {name: peer.receiver(name, credit=10) for name in "abc"}


def interrupted(*_: object) -> None:
    raise KeyboardInterrupt


def test_error_in_one_queue_does_not_stall_others(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    """Queues still marked as scheduled would never be scheduled again.

    The failing queue is not retried immediately, since it would break the next step too.
    """
    senders, receivers = attach_three_queues(world)
    failures = [RuntimeError("injected failure")]

    def failing(queue: Any, *arguments: Any) -> None:
        if failures:
            raise failures.pop()
        serve(queue, *arguments)

    monkeypatch.setattr(module, "serve", failing)
    for name, sender in senders.items():
        sender.send(f"one of {name}", run=False)
    senders["a"].peer.flush()
    with pytest.raises(RuntimeError):
        world.broker.step()
    for name in "bc":
        senders[name].send(f"two of {name}")
        assert bodies(receivers[name].take()) == [f"one of {name}", f"two of {name}"]


INTERRUPT_POINTS = [
    "server.broker.serve",
    "queues.dispatch._serve_consumers",
    "queues.dispatch._answer_drains",
    "server.broker.Broker.wake",
    "links.outgoing.OutgoingLink.deliver",
    "links.outgoing.OutgoingLink.can_take",
]


@pytest.mark.parametrize("where", INTERRUPT_POINTS)
def test_no_queue_stalls_after_interrupt(world: World, where: str) -> None:
    senders, receivers = attach_three_queues(world)
    other = world.connect("other").receiver("d")
    with pytest.MonkeyPatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(f"jmsish.broker.{where}", interrupted)
        other.flow(10, drain=True, run=False)
        other.peer.flush()
        for name, sender in senders.items():
            sender.send(f"one of {name}", run=False)
        senders["a"].peer.flush()
        world.broker.step()
    world.broker.interrupted()
    world.run()
    assert other.link.credit == 0
    for name in "abc":
        senders[name].send(f"two of {name}")
        assert bodies(receivers[name].take())[-1] == f"two of {name}"
