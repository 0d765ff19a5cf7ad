"""Pings, queue operations and their commands on real brokers."""

import json
import uuid
from contextlib import closing

import pytest

import jmsish
from jmsish import QueueInfo, Topic
from jmsish.cli.main import main
from jmsish.client.vendors.artemis.settings import _SETTINGS
from jmsish.client.vendors.rabbitmq.queues import QUORUM
from tests.interop.support import TIMEOUT, on_brokers
from tests.support.app import take_bodies, wait_for
from tests.support.scenarios.queue_recipe_scenarios import RecipeScenarios
from tests.support.scenarios.queue_scenarios import (
    REMOVAL,
    CommandScenarios,
    FailureScenarios,
    OperationScenarios,
    QueueFixtures,
    Trap,
)
from tests.support.scenarios.queue_setting_scenarios import ArtemisNameScenarios, SettingScenarios

ALL_ROWS = json.dumps({"field": "", "operation": "", "value": ""}), 1, 10_000


class Real(QueueFixtures):
    @pytest.fixture
    def url(self, server):
        return server.url

    @pytest.fixture
    def product(self, server):
        return server.profile


class RealScenarios(Real, OperationScenarios, FailureScenarios, CommandScenarios, RecipeScenarios, SettingScenarios):
    @pytest.mark.parametrize(
        "command",
        [
            "list --consumers", "top", "topology", "update N max_messages=1", "create N max_messages=1",
            "create topic://N", "delete topic://N", "bind amq.topic N", "purge N --delayed", "purge N --selector a=1",
            "browse N --delayed",
        ],
    )  # fmt: skip
    def test_other_commands_need_the_bundled_broker(self, url, name, list_nodes, command, capsys):
        before = set(list_nodes())
        verb, *arguments = command.replace("N", name).split()
        assert main([verb, url, *arguments]) == 1
        assert "needs the bundled broker" in capsys.readouterr().err
        assert set(list_nodes()) <= before

    @pytest.mark.extended
    def test_ten_thousand_calls_leak_nothing(self, jms, name, list_nodes):
        jms.declare_queue(name)
        before = set(list_nodes())
        for _ in range(2500):
            jms.ping()
            jms.declare_queue(name)
            assert (jms.purge_queue(name), jms.queue_info(name).available) == (0, 0)
        assert set(list_nodes()) <= before


@on_brokers("artemis")
class TestArtemis(RealScenarios, ArtemisNameScenarios):
    @pytest.fixture
    def ask(self, url):
        def ask(operation, *arguments):
            properties = {"_AMQ_ResourceName": "broker", "_AMQ_OperationName": operation}
            response = jms.request("activemq.management", json.dumps(arguments), properties=properties)
            assert response.properties["_AMQ_OperationSucceeded"], response.body
            return response.body and json.loads(response.body)[0]

        with jmsish.JMSTemplate(url, timeout=TIMEOUT) as jms:
            yield ask

    def test_list_command_shows_every_queue_with_its_counts(self, url, other, session, name, fill, ask, capsys):
        fill(f"{name}.busy", 3)
        other.send(f"{name}.busy", "later", delivery_delay=600)
        assert session.create_consumer(f"{name}.busy").receive(TIMEOUT).body == "0"
        session.create_consumer(f"shop.{name}::{name}.inner")
        session.create_durable_consumer(Topic(f"{name}-news"), "mail")
        assert main(["list", url, f"{name}.*"]) == 0
        assert [line.split() for line in capsys.readouterr().out.splitlines()] == [
            ["queue", "available", "acquired", "delayed", "consumer_count"],
            [f"{name}.busy", "2", "1", "1", "1"],
            [f"{name}.inner", "0", "0", "0", "1"],
            [f"{name}.mail", "0", "0", "0", "1"],
        ]
        before = set(ask("getQueueNames"))
        assert main(["list", url, "--json"]) == 0
        listed = {json.loads(line)["name"] for line in capsys.readouterr().out.splitlines()}
        assert {"DLQ", f"{name}.busy"} <= listed
        assert listed <= before

    @pytest.fixture
    def list_nodes(self, ask):
        return lambda: ask("getQueueNames") + ask("getAddressNames")

    @pytest.fixture
    def list_clients(self, ask):
        return lambda: [row["clientID"] for row in json.loads(ask("listConnections", *ALL_ROWS))["data"]]

    @pytest.fixture
    def restrict(self, url, ask, name):
        ask("addUser", name, name, "nobody", True)
        return lambda operation: (url.replace("//", f"//{name}:{name}@"), "'manage'")

    def test_subscription_is_counted_but_not_changed(self, other, session, name):
        session.create_shared_durable_consumer(Topic(name), "audit").close()
        other.send(Topic(name), "news")
        for operation in (other.declare_queue, other.purge_queue, other.delete_queue):
            with pytest.raises(jmsish.InvalidDestinationError, match="subscription"):
                operation(f"{name}.audit")
        assert other.queue_info(f"{name}.audit") == QueueInfo(1, 0, 0, 0)

    def test_declaration_takes_no_messages_from_the_queue_of_an_address(self, other, session, name):
        session.create_consumer(f"{name}::{name}.inner").close()
        with pytest.raises(jmsish.InvalidDestinationError, match=f"{name}.inner"):
            other.declare_queue(name)

    def test_queues_that_share_an_address_are_added_up(self, other, session, name):
        for queue in "ab":
            session.create_consumer(f"{name}::{name}.{queue}").close()
        for body in "123":
            other.send(name, body)
        wait_for(lambda: other.queue_info(name) == QueueInfo(3, 0, 0, 0))

    def test_declaring_the_name_of_a_topic_without_subscribers_warns(self, other, ask, name, caplog):
        ask("createAddress", f"{name}.both", "ANYCAST,MULTICAST")
        ask("createAddress", name, "MULTICAST")
        for queue in (f"{name}.both", name):
            other.declare_queue(queue)
        assert [f"'{name}'" in record.getMessage() for record in wait_for(lambda: caplog.records)] == [True]
        other.delete_queue(name)
        ask("updateAddress", name, "MULTICAST")  # The manual's remedy.
        assert "routingTypes={MULTICAST}" in ask("getAddressInfo", name)

    def test_dead_letter_queue_that_artemis_creates_is_purged_and_deleted(self, url, other, ask, name):
        def dead_letter():
            other.send(name, "order")
            with jmsish.connect(url) as connection:
                session = connection.create_session(transacted=True)
                assert session.create_consumer(name).receive(TIMEOUT)
                session.rollback()
                wait_for(lambda: other.queue_info(f"DLQ.{name}") == QueueInfo(1, 0, 0, 0))

        settings = {"deadLetterAddress": f"{name}.dla", "autoCreateDeadLetterResources": True, "maxDeliveryAttempts": 1}
        ask("addAddressSettings", name, json.dumps(settings))
        dead_letter()
        assert other.purge_queue(f"DLQ.{name}") == 1
        other.delete_queue(f"DLQ.{name}")
        assert other.queue_info(f"DLQ.{name}") is None
        dead_letter()

    def test_subscription_with_the_filter_of_a_dead_letter_queue_is_left_alone(self, other, session, name):
        session.create_durable_consumer(Topic(name), "audit", selector=f"_AMQ_ORIG_ADDRESS = '{name}'").close()
        with pytest.raises(jmsish.InvalidDestinationError, match="subscription"):
            other.delete_queue(f"{name}.audit")

    def test_last_value_key_takes_effect(self, url, other, name):
        other.declare_queue(name, arguments={"last-value-key": "product"})
        for price in ("1", "2"):
            other.send(name, price, properties={"product": "lamp"})
        wait_for(lambda: other.queue_info(name).available == 1)
        assert take_bodies(url, name) == ["2"]

    def test_every_setting_is_taken_and_compared(self, other, name):
        flags = ("auto-delete", "exclusive", "group-rebalance", "group-rebalance-pause-dispatch", "last-value")
        numbers = ("consumers-before-dispatch", "delay-before-dispatch", "group-buckets", "max-consumers", "ring-size")
        shown = dict.fromkeys((*flags, "purge-on-no-consumers"), True) | dict.fromkeys(numbers, 3)
        shown |= {"durable": False, "enabled": False, "filter-string": "a = 1"}
        shown |= dict.fromkeys(("group-first-key", "last-value-key", "user"), "admin")
        others = {"auto-delete-delay": 600_000, "auto-delete-message-count": 3, "non-destructive": True}
        others |= {"auto-create-address": True, "routing-type": "ANYCAST"}
        assert {*shown, *others} == set(_SETTINGS)
        for _ in range(2):
            other.declare_queue(name, arguments=shown | others)
        other.declare_queue(f"{name}.plain")
        other.declare_queue(f"{name}.plain", arguments=others)
        with pytest.raises(jmsish.IllegalStateError) as caught:
            other.declare_queue(f"{name}.plain", arguments=shown)
        assert [key for key in shown if f"without {key}=" not in str(caught.value)] == []

    def test_filter_of_a_queue_with_a_wildcard_keeps_other_addresses_out(self, other, name):
        for _ in range(2):
            other.declare_queue(f"{name}.#", arguments={"filter-string": "size = 1 OR size = 2"})
        other.send(f"{name}.a", "order", properties={"size": 2})
        wait_for(lambda: other.queue_info(f"{name}.a").available)
        assert other.queue_info(f"{name}.#").available == 0

    def test_purge_command_spares_a_message_that_is_delayed_meanwhile(self, url, other, name, fill):
        def send_delayed():
            other.send(name, "later", delivery_delay=600)
            trap.is_open.set()

        fill(name, 1)
        other.send(name, "due", delivery_delay=0.01)
        wait_for(lambda: other.queue_info(name).available == 2)
        with closing(Trap(url, REMOVAL, cuts=False)) as trap:
            trap.before_passing = send_delayed
            assert main(["purge", trap.url, name]) == 0
        assert other.queue_info(name) == QueueInfo(0, 0, 1, 0)


@on_brokers("rabbitmq")
class TestRabbitMQ(RealScenarios):
    @pytest.fixture
    def list_nodes(self, server):
        return server.list_queues

    @pytest.fixture
    def list_clients(self, server):
        return lambda: [
            each.get("client_properties", {}).get("connection_name", "") for each in server.manage("GET", "connections")
        ]

    @pytest.fixture
    def add_user(self, server, url):
        def add_user(**permissions):
            user = uuid.uuid4().hex
            server.manage("PUT", f"users/{user}", {"password": user, "tags": ""})
            server.manage("PUT", f"permissions/%2F/{user}", {"configure": "", "read": "", "write": "", **permissions})
            return url.replace("//", f"//{user}:{user}@")

        return add_user

    @pytest.fixture
    def restrict(self, add_user):
        return lambda operation: (add_user(), "read access" if operation == "purge_queue" else "configure access")

    def test_new_queue_has_the_settings_of_declare_and_an_old_one_keeps_its_own(self, server, other, name):
        server.declare_queue(f"{name}.old", queue_type="classic")
        for queue in (name, f"{name}.old"):
            other.declare_queue(queue)
        assert [server.list_queues()[queue] for queue in (name, f"{name}.old")] == [QUORUM, {"x-queue-type": "classic"}]

    @pytest.mark.parametrize(
        ("arguments", "defaults"),
        [
            ({"x-max-length": 5, "x-overflow": "reject-publish"}, QUORUM),
            ({"x-queue-type": "quorum", "x-delivery-limit": 3}, {}),
            ({"x-queue-type": "classic", "x-max-priority": 9}, {}),
            ({"x-queue-type": "stream", "x-max-length-bytes": 1 << 40}, {}),
        ],
    )
    def test_arguments_join_the_defaults_that_suit_the_type(self, server, other, name, arguments, defaults):
        for _ in range(2):
            other.declare_queue(name, arguments=arguments)
        assert server.list_queues()[name] == defaults | arguments

    def test_queue_of_another_type_is_reported(self, server, other, name):
        server.manage("PUT", f"queues/%2F/{name}", {"durable": True, "arguments": {"x-single-active-consumer": True}})
        other.declare_queue(name, exclusive_consumer=True, arguments={"x-queue-type": "classic"})
        other.declare_queue(name, exclusive_consumer=True)
        with pytest.raises(jmsish.IllegalStateError, match="x-queue-type='quorum' .it has 'classic'"):
            other.declare_queue(name, arguments={"x-queue-type": "quorum"})

    def test_argument_that_rabbitmq_refuses_is_named(self, other, name):
        with pytest.raises(jmsish.JMSError, match="x-max-priority"):
            other.declare_queue(name, arguments={"x-max-priority": 9})
        assert other.queue_info(name) is None

    @pytest.mark.parametrize("queue_type", ["classic", "quorum"])
    def test_deletion_needs_only_configure(self, server, add_user, session, name, queue_type, monkeypatch):
        server.declare_queue(name, queue_type=queue_type)
        with jmsish.JMSTemplate(add_user(configure=".*"), timeout=TIMEOUT) as jms:
            with session.create_consumer(name), monkeypatch.context() as patch:
                patch.setattr("jmsish.client.vendors.rabbitmq.queues._IDLE_ATTEMPTS", 2)
                with pytest.raises(jmsish.IllegalStateError):
                    jms.delete_queue(name)
            jms.delete_queue(name)
        assert name not in server.list_queues()

    def test_refused_deletion_keeps_an_auto_delete_queue(self, server, add_user, name):
        server.manage("PUT", f"queues/%2F/{name}", {"durable": True, "auto_delete": True})
        with jmsish.JMSTemplate(add_user(read=".*"), timeout=TIMEOUT) as jms:
            with pytest.raises(jmsish.JMSSecurityError):
                jms.delete_queue(name)
            assert jms.queue_info(name) is not None

    def test_stream_is_counted_but_not_changed(self, server, other, name):
        server.declare_queue(name, queue_type="stream")
        assert other.queue_info(name) == QueueInfo(0, None, None, None)
        with pytest.raises(jmsish.JMSError, match="purge not supported"):
            other.purge_queue(name)
        with pytest.raises(jmsish.UnsupportedFeatureError, match="stream"):
            other.delete_queue(name)

    def test_delay_queue_is_a_queue_of_its_own(self, url, other, name):
        worker = jmsish.Worker(url, declare=True)

        @worker.listener(name, retry="requeue", max_attempts=2, backoff=30)
        def fail(body: str):
            raise ValueError(body)

        with worker:
            other.send(name, "order")
            wait_for(lambda: other.queue_info(f"{name}.delay.30000").available)
        assert (other.purge_queue(name), other.purge_queue(f"{name}.delay.30000")) == (0, 1)
        assert take_bodies(url, name, 0) == []


@on_brokers("classic", "broker-j")
def test_other_brokers_answer_a_ping_and_refuse_the_rest(server, capsys):
    with jmsish.JMSTemplate(server.url, timeout=TIMEOUT, connection_name="shop") as jms:
        jms.ping()
        with pytest.raises(jmsish.UnsupportedFeatureError):
            jms.queue_info("orders")
    for command in (["list", server.url], ["purge", server.url, "orders"]):
        assert main(command) == 1
        assert "bundled broker" in capsys.readouterr().err
