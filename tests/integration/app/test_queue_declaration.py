"""The keywords of `declare_queue` on the bundled broker and its emulations. `tests/interop` has the real brokers."""

import enum

import pytest

import jmsish
from tests.support.app import TIMEOUT
from tests.support.scenarios.queue_scenarios import QueueFixtures
from tests.support.scenarios.queue_setting_scenarios import ArtemisNameScenarios, SettingScenarios

PRODUCTS = ("jmsish", "artemis", "rabbitmq")


class Embedded(QueueFixtures):
    @pytest.fixture
    def broker(self, product):
        with jmsish.EmbeddedBroker(profile=product) as broker:
            yield broker

    @pytest.fixture
    def url(self, broker):
        return broker.listen().url


@pytest.mark.parametrize("product", PRODUCTS)
class TestSettings(Embedded, SettingScenarios):
    def test_setting_of_the_brokers_own_declaration_is_shown(self, broker, other):
        broker.declare_queue("orders", exclusive_consumer=True)
        other.declare_queue("orders", exclusive_consumer=True)
        broker.declare_queue("orders", exclusive_consumer=False)
        with pytest.raises(jmsish.IllegalStateError):
            other.declare_queue("orders", exclusive_consumer=True)

    def test_exclusive_queue_can_be_declared_again_after_a_restart(self, product, tmp_path):
        for _ in range(2):
            with jmsish.EmbeddedBroker(profile=product, store=tmp_path) as broker:
                with jmsish.JMSTemplate(broker.url) as jms:
                    jms.declare_queue("orders", exclusive_consumer=True)
                assert broker.queue("orders").settings.exclusive_consumer


@pytest.mark.parametrize("product", ["artemis"])
class TestArtemisNames(Embedded, ArtemisNameScenarios):
    pass


@pytest.mark.parametrize(
    ("profile", "key", "value"),
    [
        ("jmsish", "x-max-length", 5),
        ("jmsish", "type", "topic"),
        ("jmsish", "maximumQueueDepthMessages", 5),
        ("jmsish", "overflow", "reject-publish"),
        ("artemis", "last-value-key", "id"),
        ("artemis", "durable", False),
        ("rabbitmq", "x-max-length-bytes", 5),
        ("rabbitmq", "x-queue-type", "stream"),
        ("rabbitmq", "x-expires", 1000),
        ("rabbitmq", "x-message-ttl", 0),
        ("rabbitmq", "x-max-priority", 9),
        ("rabbitmq", "x-consumer-timeout", 60_000),
    ],
)
def test_argument_that_cannot_be_honoured_is_refused(profile, key, value):
    with jmsish.EmbeddedBroker(profile=profile) as broker, jmsish.JMSTemplate(broker.url) as jms:
        with pytest.raises(jmsish.UnsupportedFeatureError, match=key):
            jms.declare_queue("orders", arguments={key: value})
        assert jms.queue_info("orders") is None


def test_bundled_broker_takes_its_own_settings(jms, broker):
    class Overflow(str, enum.Enum):
        BLOCK = "block"

    arguments = {"max_messages": 5, "max_bytes": "1000", "redelivery_delay": 2, "overflow": Overflow.BLOCK}
    for _ in range(2):
        jms.declare_queue("orders", arguments=arguments)
    settings = broker.queue("orders").settings
    assert [getattr(settings, name) for name in arguments] == [5, 1000, 2.0, "block"]
    with pytest.raises(jmsish.IllegalStateError, match=r"max_messages=6 \(it has '5'\), and without group_key='id';"):
        jms.declare_queue("orders", arguments={"max_messages": 6, "overflow": "block", "group_key": "id"})
    with pytest.raises(jmsish.UnsupportedFeatureError, match="x-max-length"):
        jms.declare_queue("orders", arguments={"x-max-length": 5})
    assert broker.queue("orders").settings == settings


def test_rabbitmq_emulation_dead_letters_to_the_routing_key():
    arguments = {"x-delivery-limit": 0, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "failed"}
    with jmsish.EmbeddedBroker(profile="rabbitmq") as broker, jmsish.JMSTemplate(broker.url) as jms:
        failed = broker.declare_queue("failed")
        jms.declare_queue("orders", arguments=arguments)
        jms.send("orders", "order")
        with jmsish.connect(broker.url) as connection:
            session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT)
            assert session.create_consumer("orders").receive(TIMEOUT).body == "order"
        failed.wait_for_depth(1, timeout=TIMEOUT)


@pytest.mark.parametrize(
    ("keywords", "error"),
    [
        *(({"arguments": {key: "other"}}, ValueError) for key in ("name", "address", "identity", "", "\ud800")),
        *(({"arguments": {"key": value}}, ValueError) for value in (1 << 63, float("nan"), "\ud800")),
        *(({"arguments": value}, TypeError) for value in ([("key", 1)], "", {1: 1}, {"key": None}, {"key": [1]})),
        ({"exclusive_consumer": "false"}, TypeError),
    ],
    ids=ascii,
)
def test_invalid_keyword_is_refused_before_connecting(keywords, error):
    with jmsish.JMSTemplate("vm://never-started") as jms, pytest.raises(error, match="argument|exclusive_consumer"):
        jms.declare_queue("orders", **keywords)
