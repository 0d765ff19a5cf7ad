"""Queue and topic prefixes are added to addresses on the wire and hidden from the application."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.client.receive import receive
from jmsish.codec.message import AMQP_VALUE, encode_message
from jmsish.destination import Queue, TemporaryQueue, TemporaryTopic, Topic
from jmsish.message import Message
from jmsish.modes import AcknowledgeMode
from tests.support.protocol.peer import Peer


def received(peer: Peer, payload: bytes) -> Message:
    consumer = peer.consumer(peer.session(AcknowledgeMode.AUTO))
    peer.messages = [payload]
    peer.pump()
    delivery: Any = peer.run(receive(consumer, None, wait=False))
    message: Message = delivery.context
    return message


def test_prefixes_advertised_by_the_broker_are_used() -> None:
    peer = Peer(properties={"queue-prefix": "queue://", "topic-prefix": "topic://"})
    payload = encode_message(properties=[None, None, "queue://q", None, "queue://answers"], body=(AMQP_VALUE, "x"))
    message = received(peer, payload)
    assert (message.jms_destination, message.jms_reply_to) == (Queue("q"), Queue("answers"))
    attach = next(frame for frame in peer.frames if frame.name == "attach")
    assert attach.fields["source"].fields["address"] == "queue://q"


def test_options_override_advertised_prefixes() -> None:
    peer = Peer(properties={"queue-prefix": "queue://"}, queue_prefix="mine.", topic_prefix="t.")
    payload = encode_message(
        annotations={"x-opt-jms-reply-to": 1}, properties=[None, None, "mine.q", None, "t.answers"]
    )
    message = received(peer, payload)
    assert (message.jms_destination, message.jms_reply_to) == (Queue("q"), Topic("answers"))


def test_names_are_unchanged_without_prefixes() -> None:
    message = received(Peer(), encode_message(properties=[None, None, "queue://q"], body=(AMQP_VALUE, "x")))
    assert message.jms_destination == Queue("queue://q")


@pytest.mark.parametrize(
    ("queue_prefix", "reply_to"),
    [
        ("queue://", TemporaryQueue("temp-queue://ID:1")),
        ("queue://", TemporaryTopic("temp-topic://ID:1")),
        ("queue://", Queue("answers")),
        ("", Queue("temp-queue://ID:1")),
    ],
)
def test_unmarked_reply_address_is_temporary_only_if_a_prefix_would_spoil_it(queue_prefix: str, reply_to: Any) -> None:
    peer = Peer(queue_prefix=queue_prefix, topic_prefix="topic://")
    message = received(peer, encode_message(properties=[None, None, None, None, reply_to.name]))
    assert message.jms_reply_to == reply_to
