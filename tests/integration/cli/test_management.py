"""The list, create, update, delete and purge commands."""

import json

import pytest

import jmsish
from tests.support.cli.commands import Run, RunFailing

PREDECLARED = ("amq.direct", "amq.topic", "amq.fanout", "amq.match")


def test_queue_and_topic_lifecycle(broker: jmsish.EmbeddedBroker, run: Run) -> None:
    run("create", broker.url, "orders", "max_delivery_attempts=2", "dead_letter=orders.dead")
    run("create", broker.url, "topic://prices")
    run("update", broker.url, "orders", "max_messages=10", "overflow=drop-head")
    settings = broker.queue("orders").settings
    assert (settings.max_delivery_attempts, settings.max_messages, settings.dead_letter) == (2, 10, "orders.dead")
    run("send", broker.url, "orders", stdin="a\nb\n")
    table = run("list", broker.url).splitlines()
    assert table[0].split()[:2] == ["queue", "depth"] and table[1].split()[:2] == ["orders", "2"]
    assert [line.split()[0] for line in table[2:]] == ["exchange", "prices"]
    entities = [json.loads(line) for line in run("list", broker.url, "--json").splitlines()]
    assert [(each["type"], each["name"]) for each in entities] == [
        ("queue", "orders"), *(("exchange", name) for name in (*PREDECLARED, "prices"))
    ]  # fmt: skip
    assert run("purge", broker.url, "orders") == "2 removed from queue://orders\n"
    run("delete", broker.url, "orders")
    run("delete", broker.url, "topic://prices")
    assert [line.split()[0] for line in run("list", broker.url, "*").splitlines()] == ["exchange", *PREDECLARED]


def test_list_policy(run: Run) -> None:
    staff = {"users": ["ann", "joe"], "remote_hosts": ["*"], "may_manage": True, "max_message_size": 500}
    config = {"policy": {"max_message_size": 1000}, "vhosts": {"$default": {"groups": {"staff": staff}}}}
    with jmsish.EmbeddedBroker(config=config) as broker:
        with jmsish.connect(broker.url, username="joe") as connection, pytest.raises(jmsish.JMSError):
            session = connection.create_session()
            session.create_consumer(session.create_queue("orders"))
        command = ("list", broker.url, "--policy", "--username", "ann")
        lines = [line.split() for line in run(*command).splitlines()]
        rows = [json.loads(line) for line in run(*command, "--json").splitlines()]
    tables = {line[0]: dict(zip(line[1:], row[1:])) for line, row in zip(lines[::2], lines[1::2])}  # noqa: B905
    assert list(tables) == ["policy", "vhost", "group"]
    assert tables["policy"]["max_message_size"] == "1000" and tables["policy"]["links_denied"] == "1"
    assert tables["vhost"]["max_message_size"] == "-" and tables["vhost"]["receivers_denied"] == "1"
    assert lines[-1][:3] == ["$default/staff", "ann", "joe"] and "500" in lines[-1]
    assert [row["type"] for row in rows] == ["policy", "vhost", "group"] and rows[0]["total_denials"] == 1


def test_subscriptions_are_listed(broker: jmsish.EmbeddedBroker, run: Run) -> None:
    with jmsish.connect(broker.url, client_id="ann") as connection:
        session = connection.create_session()
        session.create_durable_consumer(session.create_topic("news"), "daily", "colour = 'red'")
        lines = run("list", broker.url).splitlines()
    row = next(line for line in lines if line.startswith("daily"))
    assert row.split() == ["daily", "ann", "news", "colour", "=", "'red'", "true", "false", "0", "1"]


def test_management_errors(broker: jmsish.EmbeddedBroker, run_failing: RunFailing) -> None:
    for arguments, expected in [
        (("delete", broker.url, "nowhere"), "there is no queue 'nowhere' (status 404)"),
        (("create", broker.url, "q", "colour=red"), "colour"),
        (("create", broker.url, "q", "max_messages=-1"), "max_messages"),
        (("purge", broker.url, "topic://t"), "PURGE"),
    ]:
        status, line = run_failing(*arguments)
        assert status == 1 and expected in line
    assert run_failing("create", broker.url, "q", "colour")[0] == 2
    assert broker.queues() == []


def test_may_manage_is_sufficient(run: Run) -> None:
    """Management works without permission to create queues, even at the queue limit."""
    operators = {"users": ["carol"], "remote_hosts": ["*"], "may_manage": True}
    config = {
        "policy": {"max_queues": 1},
        "vhosts": {"$default": {"groups": {"operators": operators}}},
        "queues": {"orders": {}},
    }
    with jmsish.EmbeddedBroker(config=config) as broker:
        rows = [json.loads(line) for line in run("list", broker.url, "--json", "--username", "carol").splitlines()]
        assert [row["name"] for row in rows if row["type"] == "queue"] == ["orders"]
        run("update", broker.url, "orders", "max_messages=5", "--username", "carol")
        assert "orders" in run("topology", broker.url, "--username", "carol")
        run("delete", broker.url, "orders", "--username", "carol")
        assert broker.queues() == [] and broker.policy.denials.links_denied == 0


@pytest.mark.parametrize("config", [None, {"router": {"id": "A", "mode": "interior"}}], ids=["broker", "router"])
def test_list_shows_connection_names(run: Run, config) -> None:
    with jmsish.EmbeddedBroker(config=config) as broker:
        assert "connection_name" not in run("list", broker.url, "--connections")
        with jmsish.connect(
            f"failover:({broker.url})", client_id="shop-1", connection_name="billing\x1b"
        ) as connection:
            heading, row = run("list", broker.url, "billing*", "--connections").splitlines()
            assert connection.client_id == "shop-1"
    assert heading.endswith("connection_name") and "shop-1" in row and row.endswith("billing\\u001b")


def test_long_connection_name_is_cut(broker: jmsish.EmbeddedBroker, run: Run) -> None:
    with jmsish.connect(broker.url, connection_name="x" + "é" * 500, vhost="v" * 40):
        listed = json.loads(run("list", broker.url, "x*", "--connections", "--json"))
    assert listed["connection_name"] == "x" + "é" * 49


@pytest.mark.parametrize(
    ("profile", "query"),
    [
        ("artemis", ""),
        ("broker-j", ""),
        ("rabbitmq", "?jms.profile=jmsish"),
        ("activemq", "?jms.profile=jmsish&jms.queue_prefix="),
        (None, "?jms.profile=artemis"),
        (None, "?jms.profile=unknown"),
    ],
)
def test_emulations_and_profiles_keep_the_whole_management_node(run: Run, profile, query) -> None:
    with jmsish.EmbeddedBroker(profile=profile) as broker, jmsish.connect(broker.url + query) as connection:
        run("create", broker.url + query, "orders", "max_messages=3")
        assert run("purge", broker.url + query, "orders", "--delayed") == "0 removed from queue://orders\n"
        connection.create_session().create_consumer("orders")
        run("delete", broker.url + query, "orders")
        assert broker.queues() == []


@pytest.mark.parametrize(("profile", "query"), [("activemq", ""), ("rabbitmq-3", ""), (None, "?jms.profile=rabbitmq")])
@pytest.mark.parametrize("command", ["list", "purge orders", "browse orders --delayed"])
def test_unreachable_management_node_leaves_no_queue(run_failing: RunFailing, profile, query, command) -> None:
    verb, *arguments = command.split()
    with jmsish.EmbeddedBroker(profile=profile) as broker:
        status, error = run_failing(verb, broker.url + query, *arguments)
        assert (status, broker.queues()) == (1, []) and "bundled broker" in error


def test_list_asks_artemis_for_all_queues_but_that_of_its_own_responses(run: Run) -> None:
    with jmsish.EmbeddedBroker(profile="artemis") as broker:
        url = f"{broker.url}?jms.queuePrefix=eu."  # This puts the emulation's management node out of reach.
        run("send", url, "orders", "-m", "a")
        run("send", broker.url, "bills", "-m", "a", "--header", "delivery-delay=600")
        assert [line.split() for line in run("list", url).splitlines()] == [
            ["queue", "available", "acquired", "delayed", "consumer_count"],
            ["bills", "0", "0", "1", "0"],
            ["eu.orders", "1", "0", "0", "0"],
        ]
        assert json.loads(run("list", url, "eu.*", "--json"))["name"] == "eu.orders"
        assert json.loads(run("list", url, "orders", "--json"))["available"] == 1


@pytest.mark.parametrize(
    ("profile", "arguments", "advice"),
    [
        ("rabbitmq", (), "`jmsish list URL QUEUE`"),
        ("rabbitmq", ("orders.*",), "`jmsish list URL QUEUE`"),
        ("rabbitmq", ("orders", "--consumers"), "--consumers needs the bundled broker"),
        ("activemq", ("orders",), "`jmsish browse URL QUEUE`"),
    ],
)
def test_list_names_the_alternative(run_failing: RunFailing, profile, arguments, advice) -> None:
    with jmsish.EmbeddedBroker(profile=profile) as broker:
        status, error = run_failing("list", broker.url, *arguments)
    assert status == 1
    assert advice in error
