"""Where Artemis puts a delayed message when it is due. A subclass provides `url`, and `pass_time` for its clock."""

import uuid

import pytest

import jmsish
from tests.support.app import wait_for

TIMEOUT = 60
STEP = 0.4
"""Seconds between two delivery times, so that no timer finds both messages due."""


class DelayOrderScenarios:
    @pytest.fixture
    def name(self):
        return f"picked.{uuid.uuid4().hex}"

    @pytest.fixture
    def connection(self, url):
        with jmsish.connect(url) as connection:
            yield connection

    @pytest.fixture
    def send(self, connection, name):
        return connection.create_session().create_producer(name).send

    @pytest.fixture
    def wait_until_due(self, url, name, pass_time):
        def wait_until_due():
            pass_time(3 * STEP)
            wait_for(lambda: jms.queue_info(name).delayed == 0)

        with jmsish.JMSTemplate(url) as jms:
            yield wait_until_due

    @staticmethod
    def read(consumer, count):
        return [consumer.receive(TIMEOUT).body for _ in range(count)]

    @pytest.mark.parametrize("properties", [{}, {"JMSXGroupID": "17"}], ids=["plain", "group"])
    def test_due_messages_come_first_in_reverse_order(self, connection, name, send, wait_until_due, properties):
        send("first due", delivery_delay=STEP, properties=properties)
        send("second due", delivery_delay=2 * STEP, properties=properties)
        send("urgent", priority=5)
        send("p1", properties=properties)
        send("p2", properties=properties)
        wait_until_due()
        session, expected = connection.create_session(), ["urgent", "second due", "first due", "p1", "p2"]
        assert [message.body for message in session.create_browser(name)] == expected
        assert self.read(session.create_consumer(name), 5) == expected

    def test_lowest_priority_keeps_a_due_message_behind_the_backlog(self, connection, name, send, wait_until_due):
        send("timeout", delivery_delay=STEP, priority=0)
        send("p1")
        wait_until_due()
        send("p2")
        assert self.read(connection.create_session().create_consumer(name), 3) == ["p1", "p2", "timeout"]

    def test_message_that_is_committed_after_its_time_comes_first(self, connection, name, send, wait_until_due):
        session = connection.create_session(transacted=True)
        session.create_producer(name).send("late", delivery_delay=STEP / 2)
        send("clock", delivery_delay=STEP, priority=0)
        send("p1")
        wait_until_due()
        session.commit()
        wait_until_due()
        assert self.read(connection.create_session().create_consumer(name), 3) == ["late", "p1", "clock"]

    @pytest.mark.parametrize("selector", [None, "step > 0"])
    def test_waiting_consumer_gets_them_as_they_fall_due(self, connection, name, send, wait_until_due, selector):
        consumer = connection.create_session().create_consumer(name, selector)
        for step in (2, 1):
            send(f"step {step}", delivery_delay=step * STEP, properties={"step": step})
        send("now", properties={"step": 3})
        assert self.read(consumer, 1) == ["now"]
        wait_until_due()
        assert self.read(consumer, 2) == ["step 1", "step 2"]

    def test_rollback_keeps_a_due_message_first(self, connection, name, send, wait_until_due):
        send("timeout", delivery_delay=STEP)
        send("p1")
        wait_until_due()
        session = connection.create_session(transacted=True)
        consumer = session.create_consumer(name)
        assert self.read(consumer, 1) == ["timeout"]
        session.rollback()
        assert self.read(consumer, 2) == ["timeout", "p1"]
