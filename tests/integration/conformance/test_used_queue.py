"""The scenarios leave the messages of others on the bundled broker."""

import pytest

import jmsish
from jmsish import conformance
from tests.support.scenarios.used_queue_scenarios import UsedQueueScenarios


@pytest.fixture
def url(broker):
    return broker.url


@pytest.fixture
def name(broker):
    return broker.declare_queue("orders").name


class TestUsedQueue(UsedQueueScenarios):
    pass


def test_queue_with_a_consumer_is_refused(url, name):
    with jmsish.connect(url) as connection:
        connection.create_session().create_consumer(name)
        with pytest.raises(jmsish.IllegalStateError, match="has messages or consumers"):
            conformance.check(url, only=["message-text"], queue=name)


def test_message_that_arrives_between_scenarios_stays_uncounted(broker, url, name):
    def send_order(result):
        with jmsish.JMSTemplate(url) as jms:
            jms.send(name, "order")

    with pytest.raises(jmsish.IllegalStateError, match="another sender"):
        conformance.check(url, only=["message-text", "message-bytes"], queue=name, on_result=send_order)
    assert [(each.body, each.delivery_count) for each in broker.queue(name).messages()] == [("order", 1)]


def test_scenario_without_acknowledgements_does_not_use_the_queue(url, name):
    [result] = conformance.check(url, only=["acknowledge-005"], queue=name).results
    assert result.result == conformance.NOT_SUPPORTED


def test_streamed_message_is_recognised_as_the_scenarios_own(url, name):
    card = conformance.check(url, only=["message-large"], queue=name, stream_threshold=1000, quiet=0.01)
    assert card.passed == 1
