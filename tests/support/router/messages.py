"""Encode, deliver and decode messages for router tests."""

from __future__ import annotations

from typing import Any

from jmsish.codec import decode, encode_described, encode_list, encode_string
from jmsish.codec.message import AMQP_VALUE, encode_message
from jmsish.codec.message.sections import offset_after
from tests.support.broker.world import message
from tests.support.router.network import Network


def bodies(deliveries: list[Any]) -> list[str]:
    return [decode(delivery.payload, offset_after(delivery.payload, 0x76))[0].value for delivery in deliveries]


def message_to(address: str, body: str) -> bytes:
    properties = encode_described(0x73, encode_list((b"\x40", b"\x40", encode_string(address))))
    return properties + message(body)


def deliver_split(network: Network, sender: Any, *offsets: int) -> None:
    """Deliver a sender's output in chunks split at the given offsets."""
    data = sender.peer.engine.take_output()
    start = 0
    for end in (*offsets, len(data)):
        sender.peer.connection.receive(data[start:end])
        network.run()
        start = end


def request(
    operation: str,
    kind: str,
    body: Any = None,
    *,
    reply_to: str | None = "back",
    to: str | None = None,
    **properties: Any,
) -> bytes:
    return encode_message(
        properties=["m1", None, to, None, reply_to],
        application_properties={"operation": operation, "type": kind, **properties},
        body=(AMQP_VALUE, body),
    )
