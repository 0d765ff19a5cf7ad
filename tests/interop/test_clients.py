"""Third-party clients use outcomes, transactions and authentication on the bundled broker."""

from __future__ import annotations

import uuid
from collections.abc import Iterator

import pytest

import jmsish
from jmsish import EmbeddedBroker
from tests.interop.clients import ALL, EXPECTED, PROTON_REACTOR, QPID_JMS, Peer


@pytest.fixture
def queue() -> str:
    return f"interop.{uuid.uuid4().hex[:12]}"


@pytest.mark.parametrize(
    ("peer", "scenario"), [pytest.param(peer, name, id=f"{peer}-{name}") for peer in ALL for name in peer.scenarios]
)
def test_scenario(peer: Peer, scenario: str, url: str, queue: str) -> None:
    assert peer.run(url, scenario, queue) == EXPECTED[scenario]


def test_proton_rolls_back_unsettled_retirements(url: str, queue: str) -> None:
    """Proton retires deliveries unsettled and releases them after the rollback.

    A release does not raise the delivery count, but some brokers, such as Artemis, count the rollback itself.
    """
    result = PROTON_REACTOR.run(url, "rollback_unsettled", queue)
    assert [body for body, _ in result["again"]] == ["m1", "m2", "m3", "m4", "m5"]
    assert [count for _, count in result["again"]] in ([0, 0, 0, 0, 0], [1, 1, 0, 0, 0])
    assert result["out"] == result["left"] == []


def test_qpid_jms_session_close_rolls_back(url: str, queue: str) -> None:
    """The messages return in order, and only the received one is counted as redelivered."""
    result = QPID_JMS.run(url, "drop", queue)
    assert result["received"] == [["m1", 0]]
    assert result["left"] == [["m1", 1], *([f"m{number}", 0] for number in range(2, 11))]


@pytest.mark.parametrize("peer", ALL, ids=str)
def test_peer_sends_and_jmsish_receives(peer: Peer, url: str, queue: str) -> None:
    result = peer.run(url, "send", queue)
    assert result in ({"outcomes": ["accepted"] * 3}, {"sent": 3})
    with jmsish.connect(url) as connection:
        session = connection.create_session()
        consumer = session.create_consumer(session.create_queue(queue))
        received = [consumer.receive(timeout=30) for _ in range(3)]
        assert [message.body for message in received if message] == ["m1", "m2", "m3"]
        assert [message.delivery_count for message in received if message] == [1, 1, 1]
        assert consumer.receive_no_wait() is None


@pytest.mark.parametrize("peer", ALL, ids=str)
def test_jmsish_sends_and_peer_receives(peer: Peer, url: str, queue: str) -> None:
    with jmsish.connect(url) as connection:
        session = connection.create_session(transacted=True)
        producer = session.create_producer(session.create_queue(queue))
        for body in ("m1", "m2", "m3"):
            producer.send(body)
        session.commit()
    assert peer.run(url, "receive", queue) == {"received": [["m1", 0], ["m2", 0], ["m3", 0]]}


@pytest.mark.parametrize("peer", ALL, ids=str)
def test_rejected_message_is_dead_lettered(peer: Peer, broker: EmbeddedBroker, queue: str) -> None:
    peer.run(broker.listen().url, "outcomes", queue)
    assert [message.body for message in broker.queue("DLQ").messages()] == ["m1"]
    assert broker.queue(queue).depth == 0
    assert not list(broker.transactions())


@pytest.fixture
def secured_address() -> Iterator[str]:
    """The host and port of a broker that requires a password."""
    with EmbeddedBroker(config={"users": {"alice": {"password": "secret"}}}) as broker:
        listener = broker.listen()
        yield f"{listener.host}:{listener.port}"


@pytest.mark.parametrize("peer", ALL, ids=str)
def test_credentials(peer: Peer, secured_address: str, queue: str) -> None:
    assert peer.run(f"amqp://alice:secret@{secured_address}", "send", queue)
    assert peer.start(f"amqp://alice:wrong@{secured_address}", "send", queue).returncode != 0
    assert peer.start(f"amqp://{secured_address}", "send", queue).returncode != 0
