"""Scenarios for the isolation and atomicity of transactions.

In a script such as ``"m1[R2] none"``, ``m1`` is an expected body, ``[R2]`` its delivery count, and ``none`` no message.
"""

from __future__ import annotations

from jmsish import DeliveryMode
from jmsish.conformance.registry import transacted
from jmsish.conformance.stage import Stage, numbered


@transacted("transaction-001", "a sent message is invisible until the commit")
def send_is_isolated(stage: Stage) -> None:
    session = stage.transacted()
    session.create_producer(stage.queue()).send("m1")
    other = stage.connect().create_session()
    consumer = other.create_consumer(stage.queue())
    stage.expect(consumer, "none")
    session.commit()
    stage.expect(consumer, "m1 none")


@transacted("transaction-002", "a received message is unavailable to other consumers before the commit")
def receive_is_isolated(stage: Stage) -> None:
    session = stage.transacted()
    stage.send("m1")
    stage.expect(session.create_consumer(stage.queue()), "m1")
    stage.expect_queue("")
    session.commit()
    stage.expect_queue("")


@transacted("transaction-003", "two sessions on one connection have independent transactions")
def two_sessions(stage: Stage) -> None:
    one, two = stage.transacted(), stage.transacted()
    one.create_producer(stage.queue()).send("one")
    two.create_producer(stage.queue()).send("two")
    one.rollback()
    two.commit()
    stage.expect_queue("two")


@transacted("transaction-004", "one transaction receives and forwards ten messages")
def consume_and_forward(stage: Stage) -> None:
    session = stage.transacted()
    stage.send(numbered(10))
    consumer = session.create_consumer(stage.queue())
    producer = session.create_producer(stage.queue("q2"))
    for body in numbered(10).split():
        producer.send(stage.expect(consumer, body)[0].body)
    session.commit()
    stage.expect_queue("")
    stage.expect_queue(numbered(10), stage.queue("q2"))


@transacted("transaction-005", "closing a connection rolls back its sends and receives")
def close_rolls_back(stage: Stage) -> None:
    connection = stage.connect()
    session = connection.create_session(transacted=True)
    stage.send("m1")
    stage.expect(session.create_consumer(stage.queue()), "m1")
    session.create_producer(stage.queue()).send("x")
    connection.close()
    stage.expect_queue("m1[R2]")


@transacted("transaction-006", "non-persistent messages in a transaction")
def not_persistent(stage: Stage) -> None:
    session = stage.transacted()
    producer = session.create_producer(stage.queue())
    producer.send("x", delivery_mode=DeliveryMode.NON_PERSISTENT)
    session.rollback()
    producer.send("m1", delivery_mode=DeliveryMode.NON_PERSISTENT)
    session.commit()
    stage.expect_queue("m1")


@transacted("transaction-007", "100 consecutive transactions")
def many_transactions(stage: Stage) -> None:
    session = stage.transacted()
    producer = session.create_producer(stage.queue())
    for body in numbered(100).split():
        producer.send(body)
        session.commit()
    stage.expect_queue(numbered(100))


@transacted("transaction-008", "1,000 messages in one transaction")
def large_transaction(stage: Stage) -> None:
    session = stage.transacted()
    producer = session.create_producer(stage.queue())
    for body in numbered(1000).split():
        producer.send(body)
    session.commit()
    stage.expect_queue(numbered(1000))
