"""An armed cut waits for its commit, even if the broker restarts first."""

import pytest

import jmsish
from jmsish.testing import Harness, cut


def expect_one_cut(broker, template):
    cut(template, at="before_commit")
    broker.restart()
    broker.restart()
    with pytest.raises(jmsish.TransactionInDoubtError), template.transaction() as transaction:
        transaction.send("q", "lost")
    broker.restart()
    template.send("q", "kept")
    assert [message.body for message in broker.queue("q").messages()] == ["kept"]


def test_with_an_embedded_broker():
    with jmsish.EmbeddedBroker() as broker, jmsish.JMSTemplate(broker.url) as template:
        expect_one_cut(broker, template)


def test_with_a_harness():
    with jmsish.JMSTemplate("vm://production") as template, Harness() as harness:
        harness.start(template)
        expect_one_cut(harness.broker, template)
