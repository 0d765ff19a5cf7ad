"""The commands with an application's own URL, which may have address prefixes or a client ID."""

import re

import pytest

import jmsish
from jmsish.cli.main import main
from tests.support.app import run_until
from tests.support.cli.commands import bodies

QUEUES = "?jms.queuePrefix=staging."
TOPICS = "?jms.topicPrefix=staging."
BOTH = f"{QUEUES}&{TOPICS[1:]}"
QUICK = "--quiet-period=0.02"


@pytest.fixture
def environments(broker, run):
    """Give production and staging each a topic, and a bound queue with one message."""
    for prefix in ("", "staging."):
        run("create", broker.url, f"topic://{prefix}events")
        run("send", broker.url, f"{prefix}orders", "-m", "a")
        broker.exchange("amq.direct").bind(f"{prefix}orders", "k")


@pytest.fixture
def describe(broker, run):
    def describe(*patterns):
        listing = "".join(run("list", broker.url, pattern, "--json") for pattern in patterns)
        return re.sub(r'"oldest_age": [^,}]+', "", listing)

    return describe


@pytest.mark.parametrize(
    ("query", "command"),
    [
        *[(TOPICS, each) for each in ("create topic://new", "delete topic://events", "delete topic://staging.events")],
        *[(BOTH, each) for each in ("create new", "delete orders", "purge orders", "move orders new")],
        *[(BOTH, each) for each in ("send orders -m b", "receive orders -n 1")],
        (BOTH, f"check --queue new --only outcome-released {QUICK}"),
    ],
)
def test_command_changes_only_its_own_environment(broker, environments, run, describe, query, command):
    production = describe("orders", "events", "new")
    staging = describe("staging.*")
    verb, *arguments = command.split()
    run(verb, broker.url + query, *arguments)
    assert describe("orders", "events", "new") == production
    assert describe("staging.*") != staging


@pytest.mark.parametrize(
    "command",
    [
        "create new max_messages=1",
        "update orders max_messages=1",
        "delete topic://events",
        "purge orders --selector TRUE",
        "purge orders --delayed",
        "bind amq.direct orders other",
        "unbind amq.direct orders k",
        "rebind amq.direct -",
        "freeze amq.direct --rebind -",
    ],
)
def test_refusal_asks_for_full_names(broker, environments, run_failing, describe, command):
    before = describe("*")
    verb, *arguments = command.split()
    _, error = run_failing(verb, broker.url + BOTH, *arguments, stdin=b'{"remove": [["orders", "k"]]}')
    assert "'staging.NAME'" in error
    assert "--option" not in error
    assert describe("*") == before


@pytest.mark.parametrize(("profile", "prefix"), [(None, "amq.topic/"), ("solace", "topic://")])
def test_brokers_own_topic_prefix_is_no_part_of_the_name(run, profile, prefix):
    with jmsish.EmbeddedBroker(profile=profile) as broker:
        run("create", broker.url, "topic://events", f"--option=topic_prefix={prefix}")
        assert '"name": "events"' in run("list", broker.url, "events", "--json")


def test_dead_letter_returns_to_the_subscription_of_the_prefixed_topic(broker, run):
    def refuse(message):
        raise jmsish.DeadLetter("no")

    with jmsish.connect(broker.url + TOPICS) as connection:
        session = connection.create_session()
        session.create_shared_durable_consumer(jmsish.Topic("events"), "audit").close()
        run("send", broker.url + TOPICS, "topic://events", "-m", "a")
        worker = jmsish.Worker(broker.url + TOPICS)
        worker.listener("topic://events", subscription="audit", durable=True, shared=True)(refuse)
        run_until(worker, dead_lettered=1)
        run("move", broker.url + TOPICS, "audit.dead")
        assert session.create_shared_durable_consumer(jmsish.Topic("events"), "audit").receive(30).body == "a"


@pytest.mark.parametrize("query", ["", BOTH])
def test_check_removes_its_dead_letter_and_no_other(broker, run, query):
    run("send", broker.url, "DLQ", "-m", "real")
    run("check", broker.url + query, "--only=outcome-rejected", QUICK)
    assert {queue.name: bodies(broker, queue.name) for queue in broker.queues()} == {"DLQ": ["real"]}


def test_check_follows_the_settings_of_its_queue(broker, run):
    broker.declare_queue("scratch", dead_letter="dead", expiry_address="expired")
    run("check", broker.url, "--queue=scratch", "--only=outcome-rejected", "--only=expiry-001", QUICK)
    assert {queue.name: queue.depth for queue in broker.queues()} == {"scratch": 0, "dead": 0, "expired": 0}


def test_check_fails_for_a_missing_queue(run_failing):
    with jmsish.EmbeddedBroker(config={"policy": {"auto_create": False}}) as broker:
        status, error = run_failing("check", broker.url, "--queue=typo", "--only=redelivery-*")
    assert status == 1
    assert "cannot use the queue 'typo'" in error


@pytest.mark.parametrize(
    "command",
    [
        "send URL orders -m b",
        "receive URL orders -n 1",
        "browse URL orders",
        "move URL orders staging.orders",
        "move URL orders staging.orders --to-url PLAIN",
        "create URL new",
        "update URL orders max_messages=5",
        "delete URL orders",
        "purge URL orders",
        "bind URL amq.direct orders other",
        "unbind URL amq.direct orders k",
        "rebind URL amq.direct -",
        "freeze URL amq.direct",
        "list URL",
        "top URL --interval=0.1",
        "topology URL",
        "doctor URL --queue new",
        f"check URL --only=topic-* --only=outcome-* {QUICK}",
        f"check PLAIN --client-id=me --queue=new --only=outcome-released {QUICK}",
        f"check failover:(URL) --only=outcome-released {QUICK}",
        "demo --url URL --limit=20 --quiet",
        "demo --url PLAIN --client-id=me --limit=20 --quiet --aio",
    ],
)
def test_command_works_with_a_client_id(broker, environments, run, command):
    words = command.replace("URL", "PLAIN?jms.clientID=me").replace("PLAIN", broker.url).split()
    assert "FAIL" not in run(*words, stdin='{"remove": [["orders", "k"]]}')
    assert not broker.subscriptions()


def test_send_timeout_bounds_non_persistent_send(broker):
    url = f"{broker.listen().url}?jms.send_timeout=0.3&jms.close_timeout=0.1"
    with broker.declare_exchange("news", "topic").freeze(max_hold=10):
        status = main(["send", url, "topic://news", "-m", "a", "--header", "delivery-mode=non-persistent"])
    assert status == 1
