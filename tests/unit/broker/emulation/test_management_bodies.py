"""An emulation's management node does not ignore the body of a request that changes something."""

import pytest

from jmsish.codec.message import AMQP_VALUE, ReceivedMessage, encode_message
from jmsish.message.fields import SUBJECT
from tests.support.broker.world import World, message


def with_message(profile):
    world = World(profile=profile)
    world.broker.declare_queue("q")
    world.broker.nodes.queues["q"].append(message("m1"), 4)
    return world


def execute(world, body, **sections):
    payload = encode_message(body=(AMQP_VALUE, body), **sections)
    connection = world.connect().connection
    node = connection.request_node("/management") or connection.request_node("activemq.management")
    return ReceivedMessage(node.execute(connection, payload)[1])


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("DELETE", "/queues/q/messages", '{"selector": "n = 1"}'),
        ("DELETE", "/queues/q", {"if_empty": True}),
        ("PUT", "/queues/q", '{"durable": true}'),
        ("PUT", "/exchanges/x", {"durable": None}),
    ],
)
def test_rabbitmq_refuses_body(method, path, body):
    world = with_message("rabbitmq")
    assert execute(world, body, properties=["1", None, path, method]).property(SUBJECT) == "400"
    assert world.queue().depth == 1


def test_rabbitmq_query_does_not_replace_body():
    body = {"arguments": {"x-max-length": 5}}
    response = execute(World(profile="rabbitmq"), body, properties=["1", None, "/queues/q?x=1", "PUT"])
    assert response.body()[1]["arguments"]["x-max-length"] == 5


@pytest.mark.parametrize("body", [{"selector": "n = 1"}, ["n = 1"], '["n = 1"]', "n = 1", b"\xff"])
def test_artemis_refuses_purge_with_arguments(body):
    world = with_message("artemis")
    action = {"_AMQ_ResourceName": "queue.q", "_AMQ_OperationName": "removeAllMessages"}
    response = execute(world, body, application_properties=action)
    assert response.application_properties()["_AMQ_OperationSucceeded"] is False
    assert world.queue().depth == 1
