"""Build management requests and process them directly."""

from __future__ import annotations

from typing import Any

from jmsish.broker.management.operations import process_request
from jmsish.codec.message import AMQP_VALUE, ReceivedMessage, encode_message
from tests.support.broker.world import Peer, World

NODE = "org.amqp.management"


def request(
    operation: str | None, kind: str | None, body: Any = None, *, reply_to: str | None = "back",
    message_id: Any = "m1", correlation_id: Any = None, section: int = AMQP_VALUE, **named: Any,
) -> bytes:  # fmt: skip
    requested = {"operation": operation, "type": kind, **named}
    return encode_message(
        properties=[message_id, None, None, None, reply_to, correlation_id],
        application_properties={name: value for name, value in requested.items() if value is not None},
        body=(section, body),
    )


def manage(world: World, *args: Any, **named: Any) -> tuple[int, str, Any]:
    """Process a request without a connection. Return the response's status, description and body."""
    reply_to, payload = process_request(world.broker, request(*args, **named))
    assert reply_to == "back"
    response = ReceivedMessage(payload)
    properties = response.application_properties()
    assert type(properties["statusCode"]) is int  # AMQP int, not long
    return properties["statusCode"], properties["statusDescription"], response.body()[1]


def manage_as(peer: Peer, operation: str, kind: str, body: Any = None, **named: Any) -> tuple[int, str, Any]:
    _, payload = process_request(peer.world.broker, request(operation, kind, body, **named), peer.connection)
    assert isinstance(payload, bytes) or payload.done()
    response = ReceivedMessage(payload if isinstance(payload, bytes) else payload.result())
    properties = response.application_properties()
    return properties["statusCode"], properties["statusDescription"], response.body()[1]
