"""Scenarios for browsers, temporary destinations, anonymous producers and delivery outcomes.

In a script such as ``"m1[R2] none"``, ``m1`` is an expected body, ``[R2]`` its delivery count, and ``none`` no message.
"""

from __future__ import annotations

import jmsish
from jmsish.conformance.registry import scenario
from jmsish.conformance.stage import MismatchError, Stage, bodies, expect_equal
from jmsish.profiles.profile import BROWSING, TEMPORARY, TOPIC_CONSUMERS


@scenario("browse-001", "a browser shows messages in order without consuming them", BROWSING)
def browse(stage: Stage) -> None:
    stage.send("m1 m2 m3")
    with stage.session().create_browser(stage.queue()) as browser:
        expect_equal(bodies(browser), ["m1", "m2", "m3"], "browsed messages")
    stage.expect_queue("m1 m2 m3")


@scenario("temporary-001", "request and reply over a temporary queue", TEMPORARY)
def reply(stage: Stage) -> None:
    session = stage.session()
    reply_queue = session.create_temporary_queue()
    consumer = session.create_consumer(reply_queue)
    request = session.create_text_message("request")
    request.jms_reply_to = reply_queue
    session.create_producer(stage.queue()).send(request)
    server = stage.connect().create_session()
    received = stage.expect(server.create_consumer(stage.queue()), "request")[0]
    if received.jms_reply_to is None:
        raise MismatchError("the request arrived without its reply-to address")
    server.create_producer(received.jms_reply_to).send("answer")
    stage.expect(consumer, "answer")


@scenario("temporary-002", "a temporary topic delivers to every subscriber", TEMPORARY, TOPIC_CONSUMERS)
def topic(stage: Stage) -> None:
    session = stage.session()
    news = session.create_temporary_topic()
    consumers = [session.create_consumer(news) for _ in range(2)]
    stage.send("m1", news)
    for consumer in consumers:
        stage.expect(consumer, "m1 none")


@scenario("anonymous-001", "an anonymous producer sends to several destinations")
def anonymous(stage: Stage) -> None:
    session = stage.session()
    producer = session.create_producer()
    producer.send("m1", destination=stage.queue())
    producer.send("m2", destination=stage.queue("q2"))
    stage.expect_queue("m1")
    stage.expect_queue("m2", stage.queue("q2"))


@scenario("outcome-released", "a released message is redelivered with the same count")
def released(stage: Stage) -> None:
    _settle_with(stage, 3, "m1")


@scenario("outcome-modified", "a message modified as delivery-failed is redelivered with a higher count")
def modified(stage: Stage) -> None:
    _settle_with(stage, 4, "m1[R2]")


@scenario("outcome-rejected", "a rejected message is not redelivered")
def rejected(stage: Stage) -> None:
    _settle_with(stage, 2, "")


def _settle_with(stage: Stage, ack_type: int, script: str) -> None:
    """Settle a message with the outcome that JMS_AMQP_ACK_TYPE selects, then check the queue."""
    session = stage.session(jmsish.AcknowledgeMode.INDIVIDUAL)
    (stage.send if script else stage._send_to_discard)("m1")
    consumer = session.create_consumer(stage.queue())
    message = stage.expect(consumer, "m1")[0]
    message.set_int_property("JMS_AMQP_ACK_TYPE", ack_type)
    consumer.close()
    message.acknowledge()
    session.close()
    stage.expect_queue(script)
