"""Large QUERY requests run in batches and delay only the connection that sent them."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.broker.management.entities import QueueEntity
from jmsish.broker.management.operations import process_request
from jmsish.broker.management.query import ROW_COST
from jmsish.codec.message import ReceivedMessage
from jmsish.codec.termini import Target
from tests.support.broker.management import NODE, request
from tests.support.broker.world import Peer, Receiver, Sender, World

NAMES = [f"q{number}" for number in range(9)]


def parse_response(payload: bytes) -> tuple[int, list[str]]:
    """Return the status of a response and the queue names in its first column."""
    response = ReceivedMessage(payload)
    body = response.body()[1]
    return response.application_properties()["statusCode"], [
        row[0] for row in body["results"]
    ] if "results" in body else []


def all_queues(message_id: str = "m1", **named: Any) -> bytes:
    body = {"attributeNames": ["name", "depth"]}
    return request("QUERY", NODE, body, message_id=message_id, entityType="queue", **named)


class Client:
    """A connection with a request link and a reply link to the management node."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.peer: Peer = world.connect()
        self.receiver: Receiver = self.peer.receiver("$management", target=Target(address="back"), credit=100)
        self.sender: Sender = self.peer.sender("$management")

    def send(self, *payloads: bytes) -> None:
        for payload in payloads:
            self.sender.transfer(payload, settled=True)
        self.peer.flush()

    def responses(self) -> list[tuple[Any, int, list[str]]]:
        """Return the new responses as (correlation id, status, queue names)."""
        return [
            (ReceivedMessage(each.payload).property(5), *parse_response(each.payload)) for each in self.receiver.take()
        ]


def world_of_queues(rows: int) -> World:
    world = World({"queues": {name: {} for name in NAMES}}, batch_size=rows * ROW_COST)
    world.broker.step()
    return world


@pytest.mark.parametrize("rows", [1, 2, 4, 100])
def test_query_is_batched(rows: int) -> None:
    world = world_of_queues(rows)
    client = Client(world)
    client.send(all_queues())
    steps = 0
    while client.peer.connection.is_busy:
        assert world.broker.unfinished
        world.broker.step()
        steps += 1
    world.run()
    assert client.responses() == [("m1", 200, NAMES)]
    assert (steps > 0) == (rows < 10)


def test_paged_query_is_batched() -> None:
    world = world_of_queues(1)
    client = Client(world)
    client.send(all_queues(offset=2, count=4))
    world.run()
    assert client.responses() == [("m1", 200, NAMES[2:6])]


def test_concurrent_queries_share_step_budget() -> None:
    world = world_of_queues(2)
    clients = [Client(world) for _ in range(3)]
    for client in clients:
        client.send(all_queues("first"), all_queues("second"))
    described = []
    original = QueueEntity.describe
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(QueueEntity, "describe", lambda kind, each: described.append(each.name) or original(kind, each))
        while world.broker.unfinished:
            before = len(described)
            world.broker.step()
            assert len(described) - before <= 4
    world.run()
    for client in clients:
        assert client.responses() == [("first", 200, NAMES), ("second", 200, NAMES)]
        assert not client.peer.connection.is_busy


def test_short_requests_overtake_query() -> None:
    world = world_of_queues(1)
    client, other = Client(world), Client(world)
    client.send(all_queues("long"), request("READ", "queue", message_id="short", name="q3"))
    other.send(request("CREATE", "queue", message_id="made", name="new"))
    world.broker.step()
    for each in (client, other):
        each.peer.poll()
    assert [found[0] for found in client.responses()] == ["short"]
    assert [found[:2] for found in other.responses()] == [("made", 201)]
    world.run()
    assert [found[0] for found in client.responses()] == ["long"]


def test_queue_deletion_during_query() -> None:
    world = world_of_queues(1)
    client = Client(world)
    client.send(all_queues())
    world.broker.delete_queue("q8")
    world.broker.declare_queue("later")
    world.run()
    assert client.responses() in ([("m1", 200, NAMES)], [("m1", 200, NAMES[:8])])


def test_disconnect_cancels_only_own_queries() -> None:
    world = world_of_queues(1)
    gone, other = Client(world), Client(world)
    gone.send(all_queues(), all_queues())
    other.send(all_queues())
    gone.peer.cut()
    assert other.responses() == [("m1", 200, NAMES)]
    assert not world.broker.jobs


def test_unencodable_row_fails_only_its_query(monkeypatch: pytest.MonkeyPatch) -> None:
    world = world_of_queues(1)
    client = Client(world)
    original = QueueEntity.describe
    monkeypatch.setattr(
        QueueEntity, "describe", lambda kind, each: {"name": object()} if each.name == "q5" else original(kind, each)
    )
    client.send(all_queues("first"))
    world.run()
    monkeypatch.undo()
    client.send(all_queues("second"))
    world.run()
    assert client.responses() == [("first", 500, []), ("second", 200, NAMES)]


def test_in_process_query_returns_future() -> None:
    world = world_of_queues(1)
    reply_to, later = process_request(world.broker, all_queues())
    assert reply_to == "back" and not isinstance(later, bytes) and not later.done()
    world.run()
    assert parse_response(later.result()) == (200, NAMES)
