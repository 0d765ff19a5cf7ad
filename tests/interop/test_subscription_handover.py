"""A durable subscription created by jmsish can be resumed and removed by Qpid JMS, and the reverse.

This works only if both clients derive the same container id and link name.
"""

from __future__ import annotations

import subprocess
import uuid
from collections.abc import Iterator

import pytest

import jmsish
from tests.interop import fetch
from tests.interop.support import PEERS, drain, retry_client_id

KINDS = [("durable", "alice"), ("shared durable", "alice"), ("shared durable", None)]
RED = "colour = 'red'"


class JmsishClient:
    """The operations of SubscriberPeer.java, implemented with jmsish."""

    def __init__(self, url: str) -> None:
        self.url = url

    def connect(self, client_id: str | None) -> jmsish.Connection:
        return retry_client_id(lambda: jmsish.connect(self.url, client_id=client_id))

    def consume(
        self, client_id: str | None, kind: str, topic: str, name: str, selector: str | None, count: int = 0
    ) -> list[str]:
        with self.connect(client_id) as connection, connection.create_session() as session:
            create_consumer = (
                session.create_durable_consumer if kind == "durable" else session.create_shared_durable_consumer
            )
            with create_consumer(session.create_topic(topic), name, selector) as consumer:
                return drain(consumer, count)

    def unsubscribe(self, client_id: str | None, name: str) -> None:
        with self.connect(client_id) as connection:
            connection.create_session().unsubscribe(name)

    def publish(self, client_id: str | None, topic: str, body: str, colour: str) -> None:
        with self.connect(client_id) as connection, connection.create_session() as session:
            session.create_producer(session.create_topic(topic)).send(body, properties={"colour": colour})


ERRORS = {"InvalidDestination": jmsish.InvalidDestinationError, "InvalidClientID": jmsish.InvalidClientIDError}


class QpidJmsClient:
    """Controls SubscriberPeer.java through its standard input."""

    def __init__(self, url: str) -> None:
        command = [*fetch.JAVA, "-cp", fetch.qpid_jms(PEERS / "SubscriberPeer.java"), "SubscriberPeer", url]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def request(self, *fields: str | None) -> str:
        return retry_client_id(lambda: self._request_once(*fields))

    def _request_once(self, *fields: str | None) -> str:
        assert self.process.stdin is not None and self.process.stdout is not None
        self.process.stdin.write("\t".join("-" if word is None else word for word in fields) + "\n")
        self.process.stdin.flush()
        status, _, rest = self.process.stdout.readline().rstrip("\n").partition(" ")
        if status != "ok":
            raise ERRORS.get(rest.partition("Exception")[0], jmsish.JMSError)(rest)
        return rest

    def consume(
        self, client_id: str | None, kind: str, topic: str, name: str, selector: str | None, count: int = 0
    ) -> list[str]:
        bodies = self.request("take", client_id, kind, topic, name, selector, str(count))
        return bodies.split(",") if bodies else []

    def unsubscribe(self, client_id: str | None, name: str) -> None:
        self.request("unsubscribe", client_id, name)

    def publish(self, client_id: str | None, topic: str, body: str, colour: str) -> None:
        self.request("publish", client_id, topic, body, colour)

    def close(self) -> None:
        assert self.process.stdin is not None and self.process.stdout is not None
        self.process.stdin.close()
        self.process.wait(30)
        self.process.stdout.close()


@pytest.fixture(scope="module")
def clients(broker_url: str) -> Iterator[tuple[JmsishClient, QpidJmsClient]]:
    java = QpidJmsClient(broker_url)
    yield JmsishClient(broker_url), java
    java.close()


@pytest.mark.parametrize(("kind", "client_id"), KINDS)
@pytest.mark.parametrize("creator", ["jmsish", "qpid-jms"])
def test_other_client_resumes_and_unsubscribes(
    clients: tuple[JmsishClient, QpidJmsClient], creator: str, kind: str, client_id: str | None
) -> None:
    first, second = clients if creator == "jmsish" else reversed(clients)
    topic, name = f"handed.{uuid.uuid4().hex}", f"name-{uuid.uuid4().hex[:6]}"
    subscription = (client_id, kind, topic, name, RED)
    assert first.consume(*subscription) == []
    for number, publisher in enumerate((first, second, first), 1):
        publisher.publish(None, topic, f"r{number}", "red")
        publisher.publish(None, topic, f"b{number}", "blue")
    assert second.consume(*subscription, count=3) == ["r1", "r2", "r3"]
    second.publish(client_id, topic, "r4", "red")
    assert first.consume(*subscription, count=1) == ["r4"]
    second.unsubscribe(client_id, name)
    for client in clients:
        with pytest.raises(jmsish.InvalidDestinationError):
            client.unsubscribe(client_id, name)
    first.publish(None, topic, "r5", "red")
    assert second.consume(*subscription) == []
    first.unsubscribe(client_id, name)


@pytest.mark.parametrize(("kind", "client_id"), KINDS)
@pytest.mark.parametrize("creator", ["jmsish", "qpid-jms"])
def test_other_client_replaces_the_selector(
    clients: tuple[JmsishClient, QpidJmsClient], creator: str, kind: str, client_id: str | None
) -> None:
    """Changing the selector discards the messages collected so far."""
    first, second = clients if creator == "jmsish" else reversed(clients)
    topic, name = f"handed.{uuid.uuid4().hex}", f"name-{uuid.uuid4().hex[:6]}"
    first.consume(client_id, kind, topic, name, RED)
    first.publish(None, topic, "r1", "red")
    assert second.consume(client_id, kind, topic, name, None) == []
    first.publish(None, topic, "b2", "blue")
    assert first.consume(client_id, kind, topic, name, None, 1) == ["b2"]
    second.unsubscribe(client_id, name)
