"""Scenarios for message selectors.

In a script such as ``"m1 none"``, ``m1`` is the body of an expected message, and ``none`` means that none may arrive.
"""

from __future__ import annotations

import jmsish
from jmsish.conformance.registry import scenario
from jmsish.conformance.stage import Stage, bodies, expect_equal, expect_raises
from jmsish.profiles.profile import BROWSING, SELECTORS, TOPIC_CONSUMERS

CASES: tuple[tuple[str, str, str], ...] = (
    ("text", "colour = 'red'", "m1 m3"),
    ("number", "weight >= 2", "m2 m3"),
    ("and-or", "colour = 'blue' AND weight = 2 OR weight > 2", "m2 m3"),
    ("in", "colour IN ('blue', 'green')", "m2"),
    ("like", "colour LIKE 'r%'", "m1 m3"),
    ("between", "weight BETWEEN 2 AND 3", "m2 m3"),
    ("null", "missing IS NULL AND colour IS NOT NULL", "m1 m2 m3"),
    ("arithmetic", "weight * 2 + 1 = 5", "m2"),
)


def _send_samples(stage: Stage, destination: jmsish.Destination | None = None) -> None:
    for body, colour, weight in (("m1", "red", 1), ("m2", "blue", 2), ("m3", "red", 3)):
        stage.send(body, destination, properties={"colour": colour, "weight": weight})


def _register(suffix: str, selector: str, expected: str) -> None:
    @scenario(f"selector-{suffix}", f"a consumer with the selector {selector}", SELECTORS)
    def run(stage: Stage) -> None:
        _send_samples(stage)
        stage.expect(stage.session().create_consumer(stage.queue(), selector), f"{expected} none")


for _case in CASES:
    _register(*_case)


@scenario("selector-headers", "headers in a selector: JMSType, JMSPriority, JMSCorrelationID", SELECTORS)
def headers(stage: Stage) -> None:
    session = stage.session()
    producer = session.create_producer(stage.queue())
    for body, priority in (("m1", 3), ("m2", 7)):
        message = session.create_text_message(body)
        message.jms_type, message.jms_correlation_id = "order", f"c-{body}"
        producer.send(message, priority=priority)
    selector = "JMSType = 'order' AND JMSPriority > 4 AND JMSCorrelationID = 'c-m2'"
    stage.expect(session.create_consumer(stage.queue(), selector), "m2 none")


@scenario("selector-invalid", "an invalid selector is rejected")
def invalid(stage: Stage) -> None:
    expect_raises(jmsish.InvalidSelectorError, stage.session().create_consumer, stage.queue(), "colour = = 'red'")


@scenario("selector-topic", "a selector on a topic", SELECTORS, TOPIC_CONSUMERS)
def on_a_topic(stage: Stage) -> None:
    consumer = stage.session().create_consumer(stage.topic(), "colour = 'red'")
    _send_samples(stage, stage.topic())
    stage.expect(consumer, "m1 m3 none")


@scenario("selector-browser", "a browser with a selector", SELECTORS, BROWSING)
def on_a_browser(stage: Stage) -> None:
    _send_samples(stage)
    with stage.session().create_browser(stage.queue(), "weight > 1") as browser:
        expect_equal(bodies(browser), ["m2", "m3"], "browsed messages")
