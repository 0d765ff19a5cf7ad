"""Scenarios for topics and for durable and shared subscriptions.

In a script such as ``"m1 none"``, ``m1`` is the body of an expected message, and ``none`` means that none may arrive.
"""

from __future__ import annotations

from collections.abc import Callable

import jmsish
from jmsish.conformance.registry import UNIQUE_CLIENT_IDS, scenario
from jmsish.conformance.stage import MismatchError, Stage, expect_raises, numbered
from jmsish.profiles.profile import DURABLE, SHARED, TOPIC_CONSUMERS


@scenario("topic-fanout", "each subscriber of a topic gets each message", TOPIC_CONSUMERS)
def fanout(stage: Stage) -> None:
    session = stage.session()
    consumers = [session.create_consumer(stage.topic()) for _ in range(3)]
    stage.send("m1 m2", stage.topic())
    for consumer in consumers:
        stage.expect(consumer, "m1 m2 none")


@scenario("topic-late", "a subscriber receives only messages published after it subscribed", TOPIC_CONSUMERS)
def late(stage: Stage) -> None:
    session = stage.session()
    first = session.create_consumer(stage.topic())
    stage.send("m1", stage.topic())
    second = session.create_consumer(stage.topic())
    stage.send("m2", stage.topic())
    stage.expect(first, "m1 m2 none")
    stage.expect(second, "m2 none")


@scenario("topic-no-local", "no_local hides messages from the same connection", TOPIC_CONSUMERS)
def no_local(stage: Stage) -> None:
    consumer = stage.session().create_consumer(stage.topic(), no_local=True)
    stage.send("m1", stage.topic())
    other = stage.connect().create_session()
    other.create_producer(stage.topic()).send("m2")
    stage.expect(consumer, "m2 none")


@scenario("topic-durable", "a durable subscription keeps messages while it has no consumer", TOPIC_CONSUMERS, DURABLE)
def durable(stage: Stage) -> None:
    owner, name = stage.client_id(), stage.subscription(stage.client_id())
    connection = stage.connect(client_id=owner)
    connection.create_session().create_durable_consumer(stage.topic(), name).close()
    connection.close()
    stage.send("m1 m2", stage.topic())
    session = stage.connect(client_id=owner).create_session()
    stage.expect(session.create_durable_consumer(stage.topic(), name), "m1 m2 none")


@scenario("topic-unsubscribe", "unsubscribing discards the subscription's messages", TOPIC_CONSUMERS, DURABLE)
def unsubscribe(stage: Stage) -> None:
    name = stage.subscription(stage.client_id())
    session = stage.connect(client_id=stage.client_id()).create_session()
    session.create_durable_consumer(stage.topic(), name).close()
    stage.send("m1", stage.topic())
    session.unsubscribe(name)
    stage.expect(session.create_durable_consumer(stage.topic(), name), "none")


@scenario("topic-unsubscribe-unknown", "unsubscribing from an unknown subscription fails", TOPIC_CONSUMERS, DURABLE)
def unknown(stage: Stage) -> None:
    session = stage.connect(client_id=stage.client_id()).create_session()
    expect_raises(jmsish.JMSError, session.unsubscribe, stage.name("never"))


@scenario("topic-shared", "a shared subscription delivers each message to one consumer", TOPIC_CONSUMERS, SHARED)
def shared(stage: Stage) -> None:
    _expect_shared_delivery(stage, lambda session: session.create_shared_consumer(stage.topic(), stage.name("shared")))


@scenario(
    "topic-shared-durable",
    "a shared durable subscription delivers each message to one consumer",
    TOPIC_CONSUMERS,
    SHARED,
    DURABLE,
)
def shared_durable(stage: Stage) -> None:
    name = stage.subscription()
    _expect_shared_delivery(stage, lambda session: session.create_shared_durable_consumer(stage.topic(), name))


def _expect_shared_delivery(stage: Stage, subscribe: Callable[[jmsish.Session], jmsish.MessageConsumer]) -> None:
    first = stage.connect(prefetch=1)
    # A client ID is part of a subscription's identity, and only one connection can have it.
    second = first if first.client_id else stage.connect(prefetch=1)
    consumers = [subscribe(connection.create_session()) for connection in (first, second)]
    stage.send(numbered(10), stage.topic())
    actual: list[str] = []
    quiet = 0
    while quiet < 2:
        quiet = 0
        for consumer in consumers:
            message = consumer.receive(timeout=stage.quiet)
            if message is None:
                quiet += 1
            else:
                actual.append(message.body)
    if sorted(actual) != sorted(numbered(10).split()):
        raise MismatchError(f"expected each message once, got {' '.join(sorted(actual))}")


@scenario("topic-client-id", "a second connection with the same client ID is rejected", UNIQUE_CLIENT_IDS)
def client_id(stage: Stage) -> None:
    stage.connect(client_id=stage.client_id()).create_session()
    expect_raises(jmsish.InvalidClientIDError, stage.connect, client_id=stage.client_id())
