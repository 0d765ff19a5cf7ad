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
