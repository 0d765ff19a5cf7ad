"""Text and bytes messages between stomp.py and jmsish, through Artemis."""

from __future__ import annotations

import queue
import uuid
from collections.abc import Iterator
from typing import Any
from urllib.parse import urlsplit

import pytest

import jmsish
from jmsish.cli.main import main
from tests.interop import fetch
from tests.interop.support import wait_until

TIMEOUT = 20.0
TEXTS = {"plain": "order 7", "empty": "", "unicode": "Grüße, 世界, 🎉", "lines": "one\ntwo\n\n", "long": "ä" * 70_000}
BINARIES = {"empty": b"", "every": bytes(range(256)), "zeros": bytes(5), "long": bytes(range(256)) * 300}
QUEUE = {"destination-type": "ANYCAST"}
"""Selects a queue instead of a topic."""


class Peer:
    """stomp.py, connected to a broker."""

    def __init__(self, url: str, *, binary: bool) -> None:
        import stomp

        peer = self
        address = urlsplit(url)
        # Artemis treats a frame with a content-length header as bytes, and one without as text.
        self.connection: Any = stomp.Connection12(
            [(address.hostname, address.port)], auto_content_length=binary, auto_decode=not binary
        )

        class Listener(stomp.ConnectionListener):  # type: ignore[misc]
            def on_message(self, frame: Any) -> None:
                peer.frames.put(frame)

        self.frames: queue.Queue[Any] = queue.Queue()
        self.connection.set_listener("", Listener())
        self.connection.connect(wait=True)

    def send(self, name: str, body: Any, **headers: str) -> None:
        receipt = uuid.uuid4().hex
        self.connection.send(name, body, headers={**QUEUE, **headers}, receipt=receipt)

    def receive(self, name: str) -> Any:
        self.connection.subscribe(name, id="1", headers={"subscription-type": "ANYCAST"})
        return self.frames.get(timeout=TIMEOUT)

    def close(self) -> None:
        self.connection.disconnect()


@pytest.fixture
def name() -> str:
    return f"stomp.{uuid.uuid4().hex[:12]}"


@pytest.fixture
def text_peer(artemis: str) -> Iterator[Peer]:
    fetch.stomp()
    peer = Peer(artemis, binary=False)
    yield peer
    peer.close()


@pytest.fixture
def binary(artemis: str) -> Iterator[Peer]:
    fetch.stomp()
    peer = Peer(artemis, binary=True)
    yield peer
    peer.close()


@pytest.fixture
def session(artemis: str) -> Iterator[jmsish.Session]:
    with jmsish.connect(artemis) as connection:
        yield connection.create_session()


def receive(session: jmsish.Session, name: str) -> jmsish.Message:
    message = session.create_consumer(session.create_queue(name)).receive(timeout=TIMEOUT)
    assert message is not None
    return message


@pytest.mark.parametrize("case", TEXTS)
def test_text_from_stomp(text_peer: Peer, session: jmsish.Session, name: str, case: str) -> None:
    text_peer.send(name, TEXTS[case], colour="red")
    message = receive(session, name)
    assert type(message) is jmsish.TextMessage
    assert message.body == TEXTS[case]
    assert message.properties["colour"] == "red"


@pytest.mark.parametrize("case", TEXTS)
def test_text_to_stomp(text_peer: Peer, session: jmsish.Session, name: str, case: str) -> None:
    session.create_producer(session.create_queue(name)).send(TEXTS[case], properties={"colour": "red"})
    frame = text_peer.receive(name)
    assert frame.body == TEXTS[case]
    assert frame.headers["colour"] == "red"


# stomp.py omits content-length for an empty body, which makes it a text message.
@pytest.mark.parametrize("case", [case for case in BINARIES if case != "empty"])
def test_bytes_from_stomp(binary: Peer, session: jmsish.Session, name: str, case: str) -> None:
    binary.send(name, BINARIES[case])
    message = receive(session, name)
    assert type(message) is jmsish.BytesMessage
    assert message.body == BINARIES[case]


@pytest.mark.parametrize("case", BINARIES)
def test_bytes_to_stomp(binary: Peer, session: jmsish.Session, name: str, case: str) -> None:
    session.create_producer(session.create_queue(name)).send(BINARIES[case])
    frame = binary.receive(name)
    assert (frame.body or b"") == BINARIES[case]


def test_dead_letter_from_stomp_is_replayed(artemis: str, text_peer: Peer, session: jmsish.Session, name: str) -> None:
    """Artemis records the origin of such a message in properties, and not in annotations."""
    text_peer.send(name, "order 7", test=name)
    with jmsish.connect(artemis) as connection:
        failing = connection.create_session(transacted=True)
        consumer = failing.create_consumer(name)
        for _ in range(10):  # the default of max-delivery-attempts
            assert consumer.receive(TIMEOUT).body == "order 7"
            failing.rollback()
    selector = f"test = '{name}'"
    wait_until(lambda: list(session.create_browser("DLQ", selector)), "the dead letter")
    assert main(["move", artemis, "DLQ", "--selector", selector]) == 0
    assert receive(session, name).body == "order 7"
