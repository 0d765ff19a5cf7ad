"""The keywords of `declare_queue`, and Artemis's own names. Subclasses supply the fixtures of `queue_scenarios`."""

import re
from contextlib import closing

import pytest

import jmsish
from jmsish import QueueInfo, Topic
from jmsish.cli.main import main
from tests.support.app import TIMEOUT, wait_for
from tests.support.scenarios.queue_scenarios import QueueFixtures, Trap

EXCLUSIVE = {"jmsish": "exclusive_consumer", "artemis": "exclusive", "rabbitmq": "x-single-active-consumer"}
CREATION = re.compile(rb"CREATE|PUT|createQueue")


def assert_is_exclusive(url, queue):
    """Check that the first consumer gets every message, and that the second takes over when the first has gone."""
    with jmsish.connect(url) as active, jmsish.connect(url) as standby, jmsish.JMSTemplate(url) as jms:
        first = active.create_session().create_consumer(queue)
        jms.send(queue, "start", properties={"JMSXGroupID": "start"})
        assert first.receive(TIMEOUT).body == "start"
        second = standby.create_session().create_consumer(queue)
        assert second.receive_no_wait() is None  # By now, the broker has this consumer's credit.
        for body in "abcd":
            jms.send(queue, body)
        assert [first.receive(TIMEOUT).body for _ in range(4)] == list("abcd")
        active.close()
        jms.send(queue, "e")
        assert second.receive(TIMEOUT).body == "e"


class SettingScenarios(QueueFixtures):
    def test_exclusive_consumer_gets_every_message(self, url, jms, name):
        for _ in range(2):
            jms.declare_queue(name, exclusive_consumer=True)
        jms.declare_queue(name)
        assert_is_exclusive(url, name)

    def test_argument_has_the_brokers_own_name(self, other, name, product):
        other.declare_queue(name, arguments={EXCLUSIVE[product]: True})
        other.declare_queue(name, exclusive_consumer=True, arguments={EXCLUSIVE[product]: True})
        with pytest.raises(jmsish.IllegalStateError, match=f"{EXCLUSIVE[product]}=False .it has 'true'"):
            other.declare_queue(name, arguments={EXCLUSIVE[product]: False})
        with pytest.raises(ValueError, match="contradicts"):
            other.declare_queue(name, exclusive_consumer=True, arguments={EXCLUSIVE[product]: False})

    def test_existing_queue_that_lacks_a_setting_stays_unchanged(self, other, name, product, fill):
        fill(name, 1)
        for _ in range(2):
            with pytest.raises(jmsish.IllegalStateError, match=f"'{name}' exists without exclusive_consumer=True"):
                other.declare_queue(name, exclusive_consumer=True)
        key = {"jmsish": "max_messages", "artemis": "ring-size", "rabbitmq": "x-max-length"}[product]
        with pytest.raises(jmsish.IllegalStateError, match=f"{key}=5"):
            other.declare_queue(name, arguments={key: 5})
        other.declare_queue(name, arguments={EXCLUSIVE[product]: False})
        assert other.queue_info(name).available == 1

    def test_queue_that_another_client_creates_meanwhile_is_checked(self, url, other, name):
        def declare_plain():
            other.declare_queue(name)
            trap.is_open.set()

        with closing(Trap(url, CREATION, cuts=False)) as trap, jmsish.JMSTemplate(trap.url, timeout=TIMEOUT) as jms:
            trap.before_passing = declare_plain
            with pytest.raises(jmsish.IllegalStateError, match="exclusive_consumer"):
                jms.declare_queue(name, exclusive_consumer=True)

    def test_create_command_takes_exclusive_consumer(self, url, other, name, capsys):
        assert [main(["create", url, name, "exclusive_consumer=true"]) for _ in range(2)] == [0, 1]
        assert "already exists" in capsys.readouterr().err
        other.declare_queue(name, exclusive_consumer=True)
        assert main(["create", url, f"{name}.plain", "exclusive_consumer=false"]) == 0
        with pytest.raises(jmsish.IllegalStateError):
            other.declare_queue(f"{name}.plain", exclusive_consumer=True)
        assert main(["create", url, f"{name}.bad", "exclusive_consumer=yes"]) == 1
        assert "must be true or false" in capsys.readouterr().err
        assert other.queue_info(f"{name}.bad") is None


class ArtemisNameScenarios(QueueFixtures):
    def test_queue_is_counted_by_its_address_and_its_qualified_name(self, other, session, name):
        session.create_consumer(f"{name}::{name}.inner").close()
        other.send(name, "order")
        wait_for(lambda: other.queue_info(f"{name}.inner").available)
        assert other.queue_info(name) == other.queue_info(f"{name}::{name}.inner") == QueueInfo(1, 0, 0, 0)
        assert other.queue_info(f"{name}.x::{name}.inner") is other.queue_info(f"{name}::{name}.x") is None
        other.delete_queue(name)
        assert other.queue_info(f"{name}.inner").available == 1

    def test_topic_is_not_counted_as_a_queue(self, other, session, name):
        session.create_consumer(Topic(f"{name}::{name}.audit")).close()
        other.send(Topic(name), "news")
        wait_for(lambda: other.queue_info(f"{name}::{name}.audit").available)
        assert other.queue_info(name) is None

    def test_declaring_a_topics_name_warns(self, other, session, name, caplog):
        session.create_durable_consumer(Topic(name), "audit").close()
        for queue in (f"{name}.plain", name, name):
            other.declare_queue(queue)
        wait_for(lambda: caplog.records)
        (record,) = caplog.records
        assert record.levelname == "WARNING" and f"'{name}', although a topic" in record.getMessage()
        assert other.queue_info(name) == QueueInfo(0, 0, 0, 0)

    def test_setting_that_artemis_would_ignore_or_misread_is_refused(self, other, name):
        with pytest.raises(jmsish.UnsupportedFeatureError, match="'last_value_key' .* last-value-key"):
            other.declare_queue(name, arguments={"last_value_key": "id"})
        for key, value in (("exclusive", "yes"), ("routing-type", "MULTICAST")):
            with pytest.raises(ValueError, match=key):
                other.declare_queue(name, arguments={key: value})
        assert other.queue_info(name) is None
