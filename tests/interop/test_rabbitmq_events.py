"""Exchanges and subscribers on real RabbitMQ, and what other brokers answer."""

import uuid

import pytest

import jmsish
from tests.interop.support import on_brokers
from tests.support.app import TIMEOUT, take_bodies
from tests.support.docs.pages import ROOT, run_python
from tests.support.scenarios.exchange_scenarios import ExchangeScenarios
from tests.support.scenarios.subscriber_scenarios import (
    DeadLetterScenarios,
    PriorityScenarios,
    WarningScenarios,
    check_refused_concurrency,
    check_unshared_concurrency,
)


@on_brokers("rabbitmq:quorum")
class TestRabbitMQ(ExchangeScenarios, DeadLetterScenarios, PriorityScenarios, WarningScenarios):
    @pytest.fixture
    def url(self, server):
        return server.url

    @pytest.fixture
    def restricted_url(self, server, name):
        server.manage("PUT", f"users/{name}", {"password": name, "tags": ""})
        server.manage("PUT", f"permissions/%2F/{name}", {"configure": "", "read": "", "write": ""})
        return server.url.replace("//", f"//{name}:{name}@")

    def test_new_exchange_is_durable_and_a_transient_one_is_reported(self, server, other, bound):
        assert server.manage("GET", f"exchanges/%2F/{bound}")["durable"]
        server.manage("PUT", f"exchanges/%2F/{bound}.old", {"type": "direct", "durable": False})
        with pytest.raises(jmsish.IllegalStateError, match="durable"):
            other.declare_exchange(f"{bound}.old", "direct")

    def test_binding_of_another_client_can_be_removed(self, server, other, bound):
        path, arguments = f"bindings/%2F/e/{bound}/q/{bound}", {"size": 7, "colour": "red"}
        server.manage("POST", path, {"routing_key": "old", "arguments": arguments})
        other.unbind_queue(bound, bound, "old", arguments=arguments)
        assert [each["arguments"] for each in server.manage("GET", path)] == [{}]

    def test_quorum_queue_with_reject_publish_dlx_drops_confirmed_messages(self, url, other, name):
        other.declare_queue(name, arguments={"x-max-length": 2, "x-overflow": "reject-publish-dlx"})
        for body in "abcde":
            other.send(name, body)
        assert take_bodies(url, name, 2) == ["d", "e"]

    def test_example_runs(self, url):
        assert "{1: 'open', 2: 'void'}" in run_python(ROOT / "examples" / "events.py", url).stdout

    def test_unshared_subscription_has_concurrency(self, app, url, name):
        check_unshared_concurrency(app, url, name)

    def test_priority_queue_ranks_a_stated_4_in_its_place_and_an_unstated_one_last(self, url, jms, name):
        jms.declare_queue(name, arguments={"x-queue-type": "classic", "x-max-priority": 9})
        for priority in (None, 1, 3, 4, 5):
            jms.send(name, str(priority), priority=priority)
        assert take_bodies(url, name, 5) == ["5", "4", "3", "1", "None"]


@on_brokers("artemis")
def test_unshared_subscription_has_concurrency_with_a_shared_commit(server):
    check_unshared_concurrency(jmsish, server.url, uuid.uuid4().hex, batch_size="shared")


@on_brokers("artemis", "classic")
def test_other_brokers_refuse_exchanges_and_a_consumer_for_each_unit(server):
    remedies = {"artemis": "batch_size='shared' or shared=True or concurrency=1", "classic": "concurrency=1"}
    check_refused_concurrency(jmsish, server.url, uuid.uuid4().hex, remedies[server.name])
    with jmsish.JMSTemplate(server.url, timeout=TIMEOUT) as jms:
        with pytest.raises(jmsish.UnsupportedFeatureError, match="needs RabbitMQ 4"):
            jms.declare_exchange("orders", "topic")
