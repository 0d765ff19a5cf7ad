"""jmsish reads messages without JMS annotations as Qpid JMS does, and preserves the AMQP type of an id."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any
from uuid import UUID

import pytest

import jmsish
from jmsish import EmbeddedBroker
from jmsish.codec.message.forwarding import copy_for_forwarding
from jmsish.message import fields
from tests.interop import fetch
from tests.interop.message_cases import describe
from tests.interop.support import PEERS, TIMEOUT

UNIQUE = UUID("12345678-1234-5678-1234-567812345678")


IDS: dict[str, tuple[Any, str]] = {
    "string-with-prefix": ("ID:7", "ID:7"),
    "string": ("7", "ID:AMQP_NO_PREFIX:7"),
    "string-that-looks-encoded": ("ID:AMQP_UUID:7", "ID:AMQP_STRING:ID:AMQP_UUID:7"),
    "uuid": (UNIQUE, f"ID:AMQP_UUID:{UNIQUE}"),
    "ulong": (2**64 - 1, f"ID:AMQP_ULONG:{2**64 - 1}"),
    "binary": (b"\x00\xff\x10", "ID:AMQP_BINARY:00FF10"),
}
"""Each AMQP message id and its JMS string form."""

# Body, Proton's `inferred` flag (data or sequence section instead of a value), content type, JMS message type.
BODIES: dict[str, tuple[Any, bool, str | None, str]] = {
    "value-string": ("text", False, None, "TextMessage"),
    "nothing": (None, False, None, "BytesMessage"),  # Proton writes no section.
    "value-binary": (b"\x00\xff", False, None, "BytesMessage"),
    "value-boolean": (True, False, None, "ObjectMessage"),
    "value-list": (["a", True, None], False, None, "ObjectMessage"),
    "value-map": ({"a": "b", "c": True}, False, None, "ObjectMessage"),
    "sequence": (["a", True], True, None, "ObjectMessage"),
    "data": (b"\x00\xff", True, None, "BytesMessage"),
    "data-bytes": (b"\x00\xff", True, "application/octet-stream", "BytesMessage"),
    "data-text": ("Grüße".encode(), True, "text/plain", "TextMessage"),
    "data-text-charset": ("Grüße".encode("utf-16-be"), True, "text/plain;charset=utf-16be", "TextMessage"),
    "data-latin-1": ("Grüße".encode("latin-1"), True, "text/plain;charset=ISO-8859-1", "TextMessage"),
    "data-utf-16-without-bom": ("Grüße".encode("utf-16-be"), True, "text/plain;charset=UTF-16", "TextMessage"),
    "data-json": (b'{"a": 1}', True, "application/json", "TextMessage"),
    "data-xml": (b"<a/>", True, "application/xml", "TextMessage"),
    "data-image": (b"\x00\xff", True, "image/png", "BytesMessage"),
}


@dataclass
class Results:
    java: dict[str, Any] = field(default_factory=dict)
    python: dict[str, jmsish.Message] = field(default_factory=dict)
    replies: dict[str, jmsish.Message] = field(default_factory=dict)


def _messages() -> Iterator[Any]:
    from proton import Message, ulong

    for name, (amqp_id, _) in IDS.items():
        typed_id = ulong(amqp_id) if isinstance(amqp_id, int) else amqp_id
        yield Message("x", id=typed_id, properties={"case": f"id-{name}"})
    for name, (body, inferred, content_type, _) in BODIES.items():
        message = Message(body, inferred=inferred, id="ID:1", properties={"case": f"body-{name}"})
        if content_type is not None:
            message.content_type = content_type
        yield message


def _send(url: str, addresses: list[str]) -> None:
    from proton.utils import BlockingConnection

    from tests.interop.peers.proton_blocking import QueueNode

    connection = BlockingConnection(url, timeout=TIMEOUT)
    for address in addresses:
        sender = connection.create_sender(address, options=QueueNode())
        for message in _messages():
            sender.send(message)
    connection.close()


def _read(session: jmsish.Session, queue: str, results: dict[str, jmsish.Message]) -> None:
    consumer = session.create_consumer(session.create_queue(queue))
    for _ in range(len(IDS) + len(BODIES)):
        received = consumer.receive(timeout=TIMEOUT)
        assert received is not None, f"received only {list(results)}"
        results[received.properties["case"]] = received


@pytest.fixture(scope="module")
def results() -> Iterator[Results]:
    fetch.proton()
    classes = fetch.qpid_jms(PEERS / "MatrixPeer.java")
    results = Results()
    with EmbeddedBroker() as broker:
        url = broker.listen().url
        _send(url, ["there", "here"])
        with jmsish.connect(url) as connection:
            session = connection.create_session()
            _read(session, "here", results.python)
            producer = session.create_producer(session.create_queue("there"))
            for name in BODIES:
                duplicate = copy_for_forwarding(results.python[f"body-{name}"])
                producer.send(duplicate, properties={"case": f"forwarded-{name}"})
            producer.send("", properties={"case": "last"})
            command = [*fetch.JAVA, "-cp", classes, "MatrixPeer", url, "there", "back"]
            process = subprocess.run(command, capture_output=True, text=True, timeout=100)
            assert process.returncode == 0, process.stderr[-3000:]
            results.java = {line["case"]: line for line in map(json.loads, process.stdout.splitlines())}
            _read(session, "back", results.replies)
            yield results


@pytest.mark.parametrize("name", BODIES)
def test_message_type_and_body_match_qpid_jms(results: Results, name: str) -> None:
    received = results.java[f"body-{name}"]["received"]
    python = describe(results.python[f"body-{name}"])
    assert python["type"] == received["type"] == BODIES[name][3]
    assert python["body"] == received["body"]


@pytest.mark.parametrize("name", BODIES)
def test_qpid_jms_reads_a_forwarded_body_as_it_reads_the_original(results: Results, name: str) -> None:
    original, forwarded = (results.java[f"{way}-{name}"]["received"] for way in ("body", "forwarded"))
    assert (forwarded["type"], forwarded["body"]) == (original["type"], original["body"])


@pytest.mark.parametrize("name", IDS)
def test_message_id_matches_qpid_jms(results: Results, name: str) -> None:
    amqp_id, text = IDS[name]
    python = results.python[f"id-{name}"]
    assert python.jms_message_id == results.java[f"id-{name}"]["received"]["message_id"] == text
    assert python._source.property(fields.MESSAGE_ID) == amqp_id


@pytest.mark.parametrize("name", IDS)
def test_reply_correlation_id_keeps_the_amqp_type(results: Results, name: str) -> None:
    amqp_id, text = IDS[name]
    reply = results.replies[f"id-{name}"]
    assert reply.jms_correlation_id in (text, amqp_id)
    received = reply._source.property(fields.CORRELATION_ID)
    assert received == amqp_id and isinstance(received, type(amqp_id))
