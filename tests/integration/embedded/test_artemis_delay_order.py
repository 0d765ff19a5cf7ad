"""The `artemis` emulation orders delayed messages as Artemis does in `tests/interop/test_artemis_differences.py`."""

import pytest

import jmsish
from jmsish.testing import VirtualClock
from tests.support.app import take_bodies
from tests.support.scenarios.delay_order_scenarios import DelayOrderScenarios


class TestEmulation(DelayOrderScenarios):
    @pytest.fixture
    def clock(self):
        return VirtualClock()

    @pytest.fixture
    def broker(self, clock):
        with jmsish.EmbeddedBroker(profile="artemis", clock=clock) as broker:
            yield broker

    @pytest.fixture
    def url(self, broker):
        return broker.url

    @pytest.fixture
    def pass_time(self, clock):
        return clock.advance


def test_stored_message_comes_first_and_is_listed_so(tmp_path):
    clock = VirtualClock()
    with (
        jmsish.EmbeddedBroker(profile="artemis", clock=clock, store=tmp_path) as broker,
        jmsish.JMSTemplate(broker.url) as jms,
    ):
        jms.send("picked", "timeout", delivery_delay=60)
        jms.send("picked", "p1")
        clock.advance(600)
        assert [message.body for message in broker.queue("picked").messages()] == ["timeout", "p1"]
        assert take_bodies(broker.url, "picked", 2) == ["timeout", "p1"]
