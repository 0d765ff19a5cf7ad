"""Delivery counts on RabbitMQ, whose rules change with 4.3."""

import pytest

import jmsish
from tests.interop.brokers import rabbitmq_release
from tests.interop.support import TIMEOUT, on_brokers
from tests.support.scenarios.rabbitmq_count_scenarios import ClassicQueueScenarios

pytestmark = on_brokers("rabbitmq")


@pytest.fixture
def url(server):
    return server.url


class TestClassicQueue(ClassicQueueScenarios):
    @pytest.fixture
    def counts(self):
        return rabbitmq_release.CLASSIC_QUEUES_COUNT

    @pytest.fixture
    def crash_broker(self, server, jms):
        def crash(queue):
            jms.close()
            server.kill()
            server.start()
            # The script for 4.3 assumes this header. The message is released, which adds no failure.
            with jmsish.connect(server.url, profile="unknown", prefetch=0) as connection:
                session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT)
                message = session.create_consumer(f"/queues/{queue}").receive(TIMEOUT)
                message.properties["JMS_AMQP_ACK_TYPE"] = 3
                message.acknowledge()
            header = message._source.prefix.header
            assert (header.first_acquirer, header.delivery_count) == (False, rabbitmq_release.CLASSIC_QUEUES_COUNT)

        return crash
