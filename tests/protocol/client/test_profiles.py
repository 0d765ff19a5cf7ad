"""How broker profiles change the frames that the client sends."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.client.consumer import ClientConsumer
from jmsish.client.producer import ClientProducer
from jmsish.client.receive import receive
from jmsish.client.subscriptions import Subscription
from jmsish.codec.states import Modified
from jmsish.destination import Queue, Topic
from jmsish.engine.link import Link
from jmsish.errors import OperationTimeoutError, UnsupportedFeatureError
from jmsish.modes import AcknowledgeMode
from tests.support.client.rig import new_consumer
from tests.support.protocol.peer import SESSION_CALLS, Peer

AUTO = AcknowledgeMode.AUTO
RABBIT_3 = {"product": "RabbitMQ", "version": "3.10.8"}
RABBIT_4 = {"product": "RabbitMQ", "version": "4.1.0"}
ARTEMIS = {"product": "apache-activemq-artemis", "version": "2.40.0"}


def attach_of(peer: Peer) -> Any:
    return next(frame.fields for frame in reversed(peer.frames) if frame.name == "attach")


def consumer_of(peer: Peer, destination: Any = None, **options: Any) -> ClientConsumer:
    session = peer.run(peer.core.create_session(AUTO))
    consumer = new_consumer(session, destination or Queue("q"), prefetch=10, **options)
    peer.run(session.add_consumer(consumer))
    return consumer


@pytest.mark.parametrize("properties", [RABBIT_3, RABBIT_4, {"product": "Solace"}])
def test_unsupported_transactions_are_refused_locally(properties: dict[str, Any]) -> None:
    peer = Peer(properties=properties)
    peer.take_log()
    with pytest.raises(UnsupportedFeatureError, match="transactions"):
        peer.run(peer.core.create_session(AcknowledgeMode.TRANSACTED))
    assert peer.take_log() == []


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"browsing": True}, "cannot browse"),
        ({"selector": "a = 1"}, "no selectors"),
        ({"destination": Topic("t")}, "topics.*bind"),
        ({"destination": Topic("t"), "subscription": Subscription("s", durable=False, shared=True)}, "subscriptions"),
        ({"destination": Topic("t"), "subscription": Subscription("s", durable=True, shared=False)}, "subscriptions"),
    ],
)
def test_unsupported_rabbitmq_consumers_are_refused_locally(options: dict[str, Any], reason: str) -> None:
    peer = Peer(properties=RABBIT_4, client_id="c")
    with pytest.raises(UnsupportedFeatureError, match=reason):
        consumer_of(peer, **options)
    assert "attach" not in peer.take_log()


def test_unsupported_temporary_queue_is_refused_locally() -> None:
    peer = Peer(properties=RABBIT_3)
    with pytest.raises(UnsupportedFeatureError, match="no temporary destinations"):
        peer.run(peer.core.temporary.create(False))
    assert "attach" not in peer.take_log()


def test_delay_is_refused_if_the_broker_would_ignore_it() -> None:
    peer = Peer(properties=RABBIT_4)
    producer = peer.producer(peer.session(AUTO))
    with pytest.raises(UnsupportedFeatureError, match="no delayed delivery"):
        producer.check_delay(Queue("q"))


def test_servicebus_supports_delay() -> None:
    peer = Peer(profile="servicebus")
    peer.producer(peer.session(AUTO)).check_delay(Queue("q"))


def test_rabbitmq_addresses() -> None:
    peer = Peer(properties=RABBIT_4)
    session = peer.session(AUTO)
    peer.run(ClientProducer(session, Queue("a b")).attach())
    assert attach_of(peer)["target"].address == "/queues/a%20b"
    peer.run(ClientProducer(session, Topic("t")).attach())
    assert attach_of(peer)["target"].address == "/exchanges/amq.topic/t"
    consumer_of(peer, Queue("a b"))
    assert attach_of(peer)["source"].address == "/queues/a%20b"


def test_prefix_precedence_is_options_broker_profile() -> None:
    advertised = {"product": "ActiveMQ", "queue-prefix": "Q."}
    assert Peer(properties=advertised).core.prefixes == ("Q.", "topic://")
    assert Peer(properties=advertised, queue_prefix="mine.").core.prefixes == ("mine.", "topic://")
    assert Peer(properties=advertised, queue_prefix="").core.prefixes == ("", "topic://")


@pytest.mark.parametrize("kind", [Queue, Topic])
def test_ibm_mq_attach_always_has_the_destination_type(kind: Any) -> None:
    """Without the capability, IBM MQ treats a queue as a topic."""
    peer = Peer(profile="ibmmq")
    producer = ClientProducer(peer.session(AUTO), kind("x"))
    peer.run(producer.attach())
    assert tuple(attach_of(peer)["target"].capabilities) == (kind.capability,)
    consumer_of(peer, kind("x"))
    assert tuple(attach_of(peer)["source"].capabilities) == (kind.capability,)


def test_ibm_mq_shared_subscription_link_name() -> None:
    peer = Peer(profile="ibmmq", offers=("SHARED-SUBS",))
    consumer_of(peer, Topic("news"), subscription=Subscription("s", durable=False, shared=True))
    assert attach_of(peer)["name"] == "share:s:news"


# --- Outcomes


def test_rabbitmq_3_gets_released_instead_of_modified() -> None:
    """RabbitMQ 3 ends the session when it receives `modified`."""
    peer = Peer(properties=RABBIT_3)
    session = peer.session(AcknowledgeMode.CLIENT)
    consumer = peer.consumer(session)
    source = attach_of(peer)["source"]
    assert source.default_outcome.name == "released" and "amqp:modified:list" not in source.outcomes
    peer.enqueue(2)
    peer.receive(consumer, 2)
    peer.take_log()
    peer.run(session.recover())
    assert "released 0-1" in peer.take_log()


def test_rabbitmq_3_gets_rejected_for_undeliverable_here() -> None:
    peer = Peer(properties=RABBIT_3)
    session = peer.session(AcknowledgeMode.CLIENT)
    consumer = peer.consumer(session)
    peer.enqueue(1)
    delivery = consumer.buffer.popleft()
    peer.take_log()
    session.deliveries.send_outcome(delivery, Modified(delivery_failed=True, undeliverable_here=True))
    assert peer.take_log() == ["rejected 0"]


def test_rabbitmq_4_gets_modified() -> None:
    peer = Peer(properties=RABBIT_4)
    session = peer.session(AcknowledgeMode.CLIENT)
    consumer = peer.consumer(session)
    peer.enqueue(1)
    peer.receive(consumer, 1)
    peer.take_log()
    peer.run(session.recover())
    assert "failed 0" in peer.take_log()


@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_only_accepted_is_sent_in_a_transaction(end: str) -> None:
    """With other outcomes, Artemis and ActiveMQ Classic leave the message stuck, and Broker-J can lose it."""
    peer = Peer(properties=ARTEMIS, cancel_on_commit="always")
    session = peer.session()
    consumer = peer.consumer(session)
    peer.enqueue(5)
    peer.receive(consumer, 2)
    peer.run(SESSION_CALLS[end](session))
    lines = [line for line in peer.take_log() if "in a transaction" in line]
    assert lines and all(line.startswith("accepted in a transaction") for line in lines)
    assert peer.core.profile.outcomes_in_transaction == ("accepted",)


# --- Drain


def _ignore_drains(peer: Peer) -> None:
    """Behave like RabbitMQ 3: echo flows, but never complete a drain."""
    peer.answers_drains = False


def test_rabbitmq_3_credit_is_revoked_without_a_drain() -> None:
    peer = Peer(properties=RABBIT_3)
    _ignore_drains(peer)
    consumer = consumer_of(peer)
    peer.take_log()
    assert peer.run(receive(consumer, None, wait=False)) is None
    lines = peer.take_log()
    assert "credit 0" in lines and "drain" not in lines
    assert lines[-1] == "credit 10", "the credit must be restored"


def test_message_in_flight_survives_revoking_the_credit() -> None:
    peer = Peer(properties=RABBIT_3)
    _ignore_drains(peer)
    consumer = consumer_of(peer)
    steps = peer.begin(receive(consumer, None, wait=False))
    peer.messages.append(b"\x00\x53\x77\xa1\x02m1")
    link: Link = peer.links[0]
    link.send(peer.messages.pop())  # Sent before the broker sees the revocation.
    assert peer.run(steps) is not None


def test_missing_echo_times_out() -> None:
    peer = Peer(properties=RABBIT_3)
    consumer = consumer_of(peer)
    steps = receive(consumer, None, wait=False)
    next(steps)
    with pytest.raises(OperationTimeoutError):
        for _ in range(20):
            steps.throw(OperationTimeoutError("nothing came"))
            peer.core.now += 3600
    assert consumer.drain.future is None


def test_rabbitmq_3_termini_are_durable() -> None:
    """Otherwise its plugin creates transient queues, and a restart loses even persistent messages."""
    peer = Peer(properties=RABBIT_3)
    consumer_of(peer)
    assert attach_of(peer)["source"].durable == 1
    session = next(iter(peer.core.sessions))
    peer.run(ClientProducer(session, Queue("q")).attach())
    assert attach_of(peer)["target"].durable == 1


def test_other_brokers_get_non_durable_termini() -> None:
    peer = Peer(properties=ARTEMIS)
    consumer_of(peer)
    assert attach_of(peer)["source"].durable in (None, 0)
