"""Scenarios for ordering, priority, expiry, delivery delay, message groups and zero prefetch.

In a script such as ``"m1 none"``, ``m1`` is the body of an expected message, and ``none`` means that none may arrive.
"""

from __future__ import annotations

from threading import Event
from time import monotonic

from jmsish.conformance.registry import scenario
from jmsish.conformance.stage import MismatchError, Stage, numbered
from jmsish.profiles.profile import DELAY, PRIORITIES


@scenario("order-001", "500 messages from one producer arrive in order")
def order(stage: Stage) -> None:
    session = stage.session()
    consumer = session.create_consumer(stage.queue())
    stage.send(numbered(500))
    stage.expect(consumer, f"{numbered(500)} none")


@scenario("order-002", "two consumers of a queue get each message once")
def once(stage: Stage) -> None:
    stage.send(numbered(20))
    consumers = [stage.connect(prefetch=1).create_session().create_consumer(stage.queue()) for _ in range(2)]
    actual: list[str] = []
    while len(actual) < 20:
        before = len(actual)
        actual += [m.body for m in (c.receive(timeout=stage.timeout) for c in consumers) if m is not None]
        if len(actual) == before:
            break
    if sorted(actual) != sorted(numbered(20).split()):
        raise MismatchError(f"expected each message once, got {' '.join(sorted(actual))}")


@scenario("order-003", "with zero prefetch, each receive fetches one message")
def no_prefetch(stage: Stage) -> None:
    stage.send("m1 m2")
    first = stage.connect(prefetch=0).create_session().create_consumer(stage.queue())
    second = stage.connect(prefetch=0).create_session().create_consumer(stage.queue())
    stage.expect(first, "m1")
    stage.expect(second, "m2 none")
    stage.expect(first, "none")


@scenario("order-004", "receive_no_wait returns a message that is on the queue")
def no_wait(stage: Stage) -> None:
    session = stage.session()
    consumer = session.create_consumer(stage.queue())
    if consumer.receive_no_wait() is not None:
        raise MismatchError("the queue was not empty")
    stage.send("m1")
    message = consumer.receive_no_wait()
    if message is None:
        raise MismatchError("receive_no_wait missed a message that the broker had accepted")


@scenario("priority-001", "messages with higher priority are delivered first", PRIORITIES)
def priority(stage: Stage) -> None:
    for body, level in (("m1", 1), ("m9", 9), ("m4", 4)):
        stage.send(body, priority=level)
    stage.expect(stage.session().create_consumer(stage.queue()), "m9 m4 m1 none")


@scenario("expiry-001", "an expired message is not delivered")
def expired(stage: Stage) -> None:
    stage._send_to_discard("m1", time_to_live=0.3)
    stage.send("m2")
    Event().wait(1.0)
    stage.expect(stage.session().create_consumer(stage.queue()), "m2 none")


@scenario("expiry-002", "an unexpired message is delivered with its expiration time")
def not_expired(stage: Stage) -> None:
    stage.send("m1", time_to_live=60)
    message = stage.expect(stage.session().create_consumer(stage.queue()), "m1")[0]
    if not message.jms_expiration:
        raise MismatchError("the message has no expiration time")


@scenario("delay-001", "a delayed message is not delivered early", DELAY)
def delayed(stage: Stage) -> None:
    consumer = stage.session().create_consumer(stage.queue())
    started = monotonic()
    stage.send("m1", delivery_delay=1.0)
    stage.expect(consumer, "m1")
    if monotonic() - started < 0.9:
        raise MismatchError(f"a message delayed by 1 s arrived after {monotonic() - started:.2f} s")


@scenario("group-001", "the messages of a group go to one consumer, in order")
def groups(stage: Stage) -> None:
    consumers = [stage.connect(prefetch=1).create_session().create_consumer(stage.queue()) for _ in range(2)]
    stage.send(numbered(6), properties={"JMSXGroupID": "g"})
    # Call receive on both consumers before draining either. With some brokers, a consumer has no credit until its first
    # receive, so the second could otherwise never be sent any of the group.
    first = [consumer.receive(timeout=stage.quiet) for consumer in consumers]
    actual = [[] if message is None else [message.body] for message in first]
    for consumer, bodies in zip(consumers, actual, strict=True):
        while (message := consumer.receive(timeout=stage.quiet)) is not None:
            bodies.append(message.body)
    if sorted(actual) != [[], numbered(6).split()]:
        raise MismatchError(f"expected one consumer to receive the whole group, got {actual}")
