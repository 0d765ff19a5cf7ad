"""A worker's durable subscriptions."""

import pytest

import jmsish
from tests.support.app import wait_for
from tests.support.scenarios.backlog_scenarios import BacklogScenarios, Subscription, expect_refusal

DURABLE = {"subscription": "billing", "durable": True, "shared": True}


class TestBacklog(BacklogScenarios):
    @pytest.fixture
    def subscription(self, app, broker, kind):
        return Subscription(broker.url, kind, app)


@pytest.mark.parametrize(
    "second",
    [
        {"destination": "topic://refunds"},
        {"selector": "n > 0"},
        {"destination": "topic://refunds", "durable": False, "retry": "requeue"},  # they would share a retry queue
    ],
)
def test_one_name_for_two_subscriptions_is_refused_at_registration(worker, second):
    worker.listener("topic://orders", retry="requeue", **DURABLE)(lambda message: None)
    with pytest.raises(ValueError, match="'billing' for different subscriptions"):
        worker.listener(**{"destination": "topic://orders", **DURABLE, **second})(lambda message: None)


def test_durable_and_non_durable_subscriptions_may_have_one_name(worker, jms):
    worker.listener("topic://orders", **DURABLE)(lambda message: None)
    worker.listener("topic://refunds", subscription="billing", shared=True)(lambda message: None)
    with worker:
        for topic in ("orders", "refunds"):
            jms.send(f"topic://{topic}", "a")
        wait_for(lambda: worker.health.processed == 2)


def test_two_listeners_can_share_one_subscription(worker, jms, broker):
    for _ in range(2):
        worker.listener("topic://orders", concurrency=2, **DURABLE)(lambda message: None)
    with worker:
        assert worker.health
        jms.send("topic://orders", "a")
        wait_for(lambda: worker.health.processed >= 1)
    assert worker.health.processed == 1
    assert len(broker.subscriptions()) == 1  # the stop could have left a second copy unhandled


@pytest.mark.safety
def test_changed_listener_waits_for_the_old_worker_and_then_checks_again(broker):
    subscription = Subscription(broker.url, "global")
    with subscription.worker() as old, jmsish.connect(broker.url) as connection:
        new = subscription.worker(selector=None)
        new.start()
        assert "in use" in new.health.problem
        # An idle consumer keeps the subscription in use until it has a backlog.
        create = connection.create_session().create_shared_durable_consumer
        with create(subscription.topic, subscription.name, "n > 0 AND kind <> 'a  b'", prefetch=0):
            old.stop()
            subscription.publish("1")
            wait_for(lambda: not new.health.alive)
        with pytest.raises(jmsish.IllegalStateError, match="holds messages"):
            new.stop()
    expect_refusal(new)
    subscription.expect(subscription.worker(), "1")


@pytest.mark.safety
def test_delayed_message_is_a_backlog(broker):
    subscription = Subscription(broker.url, "global")
    with subscription.worker(), jmsish.JMSTemplate(broker.url) as jms:
        jms.send(subscription.topic, "1", properties={"n": 1, "kind": "c"}, delivery_delay=3600)
    expect_refusal(subscription.worker(selector=None))


def test_worker_warns_where_the_broker_cannot_tell(broker, caplog):
    worker = jmsish.Worker(broker.url, profile="unknown")
    worker.listener("topic://orders", **DURABLE)(lambda message: None)
    with worker:
        assert worker.health
    assert "cannot check the subscription 'billing'" in caplog.text


def test_session_replaces_a_subscription_and_the_broker_logs_the_count(broker, caplog):
    subscription = Subscription(broker.url, "global")
    subscription.create("1", "2")
    with jmsish.connect(broker.url) as connection:
        consumer = connection.create_session().create_shared_durable_consumer(subscription.topic, subscription.name)
        assert consumer.receive_no_wait() is None
    assert "discards 2 message(s)" in caplog.text
