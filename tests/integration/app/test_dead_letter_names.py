"""The default dead-letter queue of a source whose name looks like a Service Bus subscription."""

import pytest

import jmsish
from tests.support.app import run_until, take_bodies
from tests.support.scenarios.enum_scenarios import create_member


def fail(message):
    raise RuntimeError("no stock")


def dead_letter_one(app, broker, source, **options):
    broker.declare_queue(source)
    with jmsish.JMSTemplate(broker.url) as template:
        template.send(source, "a")
    worker = app.Worker(broker.url)
    worker.listener(source, max_attempts=1, **options)(fail)
    run_until(worker, dead_lettered=1)


@pytest.mark.parametrize(
    ("profile", "source", "expected"),
    [
        (None, "billing/subscriptions/renewed", "billing/subscriptions/renewed.dead"),
        ("artemis", "billing/subscriptions/renewed", "billing/subscriptions/renewed.dead"),
        (None, "billing/Subscriptions/renewed", "renewed.dead"),
        ("servicebus", "billing/subscriptions/renewed", "renewed.dead"),
        ("servicebus", "billing/Subscriptions/renewed", "renewed.dead"),
    ],
)
def test_only_service_bus_ignores_the_letter_case(app, profile, source, expected):
    with jmsish.EmbeddedBroker(profile=profile) as broker:
        broker.declare_queue(expected)
        dead_letter_one(app, broker, source)
        assert take_bodies(broker.url, expected) == ["a"]


def test_chosen_queue_is_kept(app, broker):
    dead_letter_one(app, broker, "billing/subscriptions/renewed", dead_letter="renewed.dead")
    assert take_bodies(broker.url, "renewed.dead") == ["a"]


def test_copy_of_a_dead_letter_for_a_topic_has_the_same_queue(app):
    with jmsish.EmbeddedBroker(profile="artemis") as broker:
        dead_letter_one(app, broker, "billing/subscriptions/renewed", dead_letter="topic://failures")
        assert take_bodies(broker.url, "billing/subscriptions/renewed.dead") == ["a"]


def test_copy_of_a_dead_letter_for_a_pattern_is_named_after_the_value_of_an_enum(app):
    topic = create_member()
    with jmsish.EmbeddedBroker(profile="artemis") as broker:
        worker = app.Worker(broker.url)
        worker.listener(jmsish.Topic("orders.#"), max_attempts=1, dead_letter=jmsish.Topic(topic))(fail)
        with worker, jmsish.JMSTemplate(broker.url) as template:
            template.send(jmsish.Topic("orders.new"), "a")
            assert take_bodies(broker.url, f"{topic.value}.dead") == ["a"]
