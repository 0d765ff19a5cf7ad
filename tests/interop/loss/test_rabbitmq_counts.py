"""Delivery counts on RabbitMQ, whose rules change with 4.3."""

import pytest

import jmsish
from tests.interop.brokers import rabbitmq_release
from tests.interop.support import TIMEOUT, on_brokers
from tests.interop.test_rabbitmq_declare import add_user
from tests.interop.test_rabbitmq_production import alarm
from tests.support.app import take_bodies
from tests.support.scenarios.rabbitmq_count_scenarios import (
    ClassicQueueScenarios,
    ExhaustedLetterScenarios,
    exhaust,
    look_at_one,
    release_one,
)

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


class TestExhaustedLetters(ExhaustedLetterScenarios):
    @pytest.fixture
    def copies(self):
        return rabbitmq_release.LIMITS_BROUGHT_COUNTS

    @pytest.mark.parametrize("policy", [{}, {"delivery-limit": 2}], ids=["defaults", "policy"])
    def test_letter_survives_queues_without_a_limit_argument(self, server, url, jms, name, policy):
        server.manage("PUT", f"policies/%2F/{name}", {"pattern": f"^{name}", "definition": {"max-length": 9, **policy}})
        server.declare_queue(name)
        server.declare_queue(f"{name}.work", dead_letter_exchange="", dead_letter_routing_key=name)
        jms.send(f"{name}.work", "X")
        exhaust(url, f"{name}.work", name, 1, policy.get("delivery-limit", 20))
        release_one(url, name)
        assert take_bodies(url, name) == ["X"]

    def test_letter_of_another_user_is_kept_by_one_who_may_only_read_and_send(self, server, url, name, declare):
        declare()
        with jmsish.JMSTemplate(url, username="guest", password="guest", populate_user_id=True) as jms:
            jms.send(f"{name}.work", "X")
        exhaust(url, f"{name}.work", name, 1)
        login = add_user(server, name, configure="^$", read=f"^{name}$", write=r"^amq\.default$")
        assert look_at_one(url, name, **login).properties["JMSXUserID"] == "guest"
        assert take_bodies(url, name) == ["X"]

    def test_user_who_may_not_send_is_warned(self, server, url, name, declare, add_letters, copies, caplog):
        declare()
        add_letters("X")
        look_at_one(url, name, **add_user(server, name, configure="^$", write="^$"))
        assert ("may delete 1 dead letter(s)" in caplog.text and "amq.default" in caplog.text) == copies

    @pytest.mark.extended
    def test_close_during_an_alarm_warns_and_does_not_wait(
        self, server, url, name, declare, add_letters, copies, caplog
    ):
        declare()
        add_letters("X")
        with alarm(server):
            look_at_one(url, name, close_timeout=None, request_timeout=None)
        assert ("may delete 1 dead letter(s)" in caplog.text and "alarm" in caplog.text) == copies

    @pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated")
    def test_headers_from_amqp_0_9_1_do_not_spoil_the_copy(self, server, url, name, declare):
        pika = pytest.importorskip("pika")
        declare()
        headers = {"x-none": None, "x-basic-priority": "a", "x-cc": ["other"], "x-table": {"größe": 1}, "plain": 1}
        properties = pika.BasicProperties(headers=headers, correlation_id=b"\xff")
        with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", server.port)) as connection:
            connection.channel().basic_publish("", f"{name}.work", b"X", properties)
        exhaust(url, f"{name}.work", name, 1)
        release_one(url, name)
        assert take_bodies(url, name) == [b"X"]
