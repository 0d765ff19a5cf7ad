"""A worker's durable subscriptions on real brokers."""

import threading
import uuid

import pytest

import jmsish
from tests.interop.support import TIMEOUT, fill, on_brokers
from tests.support.app import wait_for
from tests.support.scenarios.backlog_scenarios import (
    BacklogScenarios,
    Subscription,
    expect_backlog_after_replacements,
    expect_refusal,
)


@on_brokers("artemis")
class TestBacklog(BacklogScenarios):
    @pytest.fixture
    def url(self, server):
        return server.url


@on_brokers("broker-j")
class TestBacklogWithClientId(BacklogScenarios):
    @pytest.fixture(params=["shared", "unshared"])
    def kind(self, request):
        return request.param

    @pytest.fixture
    def url(self, server):
        return server.url


@pytest.mark.extended
@on_brokers("artemis", "broker-j")
def test_backlog_is_protected_after_a_restart_of_the_broker(server):
    kinds = ["shared", "unshared"] + ["global"] * (server.name == "artemis")
    subscriptions = [Subscription(server.url, kind) for kind in kinds]
    for subscription in subscriptions:
        subscription.create("1")
    server.restart()
    for subscription in subscriptions:
        expect_refusal(subscription.worker(selector=None))
        expect_refusal(subscription.worker("topic://other"))
        subscription.expect(subscription.worker(), "1")


@pytest.mark.extended
@on_brokers("artemis", "broker-j")
@pytest.mark.parametrize("kind", ["global", "shared", "unshared"])
def test_restarted_broker_does_not_restore_a_replaced_definition(server, kind):
    expect_backlog_after_replacements(Subscription(server.url, kind), server.restart)


@on_brokers("broker-j")
def test_broker_j_is_not_asked_without_a_client_id_because_that_can_discard_the_backlog(server, caplog):
    subscription = Subscription(server.url, "global")
    expect_backlog_after_replacements(subscription)
    assert f"cannot check the subscription {subscription.name!r}" in caplog.text


@on_brokers("classic")
def test_classic_is_not_asked_because_that_would_discard_the_backlog(server, caplog):
    subscription = Subscription(server.url, "unshared")
    subscription.create("1", "2")
    subscription.expect(subscription.worker(), "1", "2")
    assert f"cannot check the subscription {subscription.name!r}" in caplog.text
    with subscription.worker(selector=None) as worker:
        wait_for(lambda: worker.health)


@on_brokers("artemis")
def test_units_divide_a_fully_qualified_topic(server):
    name, together, handled = uuid.uuid4().hex, threading.Barrier(3), []
    worker = jmsish.Worker(server.url)

    @worker.listener(f"topic://{name}::billing-{name}", concurrency=3)
    def handle(body: str):
        together.wait(TIMEOUT)
        handled.append(body)

    with worker:
        fill(server.url, jmsish.Topic(name), list("123456"))
        wait_for(lambda: worker.health.processed >= 6)
    assert sorted(handled) == list("123456")
