"""Publishing to an exchange on real RabbitMQ."""

import pytest

import jmsish
from tests.interop.support import on_brokers
from tests.support.app import TIMEOUT, wait_for
from tests.support.scenarios.publishing_scenarios import PublishingScenarios


@on_brokers("rabbitmq")
class TestRabbitMQ(PublishingScenarios):
    @pytest.fixture
    def url(self, server):
        return server.url

    @pytest.mark.parametrize("key", ["New York", "New%20York"])
    def test_subscription_records_its_topic_as_written(self, server, session, exchange, key):
        """Earlier releases did so too, and another spelling would make a consumer replace their queue."""
        topic = jmsish.Topic(f"/exchanges/{exchange}/{key}")
        session.create_durable_consumer(topic, "audit")
        assert server.list_queues()[f"{exchange}.audit.subscription"]["x-jmsish-topic"] == topic.name

    def test_auto_delete_exchange_is_to_be_used_undeclared(self, server, other, name):
        server.manage("PUT", f"exchanges/%2F/{name}", {"type": "topic", "durable": True, "auto_delete": True})
        with pytest.raises(jmsish.IllegalStateError, match="use it without declaring it"):
            other.declare_exchange(name, "topic")

    @pytest.mark.extended
    def test_bound_queue_expires_after_its_consumer(self, server, connection, other, name):
        other.declare_queue(name, arguments={"x-expires": 3000})
        other.bind_queue(name, "amq.direct", name)
        with connection.create_session().create_consumer(name) as consumer:
            other.send(f"/exchanges/amq.direct/{name}", "event")
            assert consumer.receive(TIMEOUT).body == "event"
        wait_for(lambda: name not in server.list_queues())
