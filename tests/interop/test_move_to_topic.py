"""`jmsish move` keeps the messages that a real broker's topic or exchange would discard."""

import pytest

import jmsish
from jmsish.cli.main import main
from tests.interop.support import drain, drain_queue, extended, fill, on_brokers
from tests.interop.test_artemis_retry_address import manage
from tests.support.cli.subscriptions import unique


@pytest.fixture
def source(server, queue):
    fill(server.url, queue, ["order"])
    return queue.name


@on_brokers("artemis", "classic", "rabbitmq", *extended("broker-j"))
@pytest.mark.parametrize("is_remote", [False, True])
def test_topic_without_subscribers_takes_messages_only_with_the_flag(server, source, is_remote):
    url = f"{server.url}?jms.declare=true" if server.name == "rabbitmq" else server.url
    # The queue of that name is no subscriber.
    command = ["move", url, source, f"topic://{source}", *(["--to-url", url] if is_remote else [])]
    assert main(command) == 1
    assert drain_queue(url, source, 1) == ["order"]
    fill(url, source, ["order"])
    assert main([*command, "--allow-discard"]) == 0
    assert drain_queue(url, source) == []


@on_brokers("artemis")
@pytest.mark.parametrize(
    ("subscribed", "selector", "status"),
    [("NAME.eu", None, 0), ("NAME.*", None, 0), ("NAME.us", None, 1), ("NAME.*.x", None, 1), ("NAME.eu", "n = 1", 1)],
)
def test_artemis_is_asked_for_a_subscriber(server, connection, source, subscribed, selector, status):
    name = unique("news")
    consumer = connection.create_session().create_consumer(jmsish.Topic(subscribed.replace("NAME", name)), selector)
    assert main(["move", server.url, source, f"topic://{name}.eu"]) == status
    assert (drain_queue(server.url, source, 1) if status else drain(consumer, 1)) == ["order"]


@on_brokers("artemis")
@pytest.mark.parametrize(("prefix", "status"), [("staging.", 0), ("", 1)])
def test_subscriber_counts_only_with_the_same_prefix(server, connection, source, prefix, status):
    name = unique("news")
    connection.create_session().create_consumer(jmsish.Topic(prefix + name))
    assert main(["move", f"{server.url}?jms.topicPrefix=staging.", source, f"topic://{name}"]) == status


@on_brokers("artemis")
def test_divert_counts_as_a_subscriber(server, connection, source):
    name = unique("news")
    consumer = connection.create_session().create_consumer(jmsish.Topic(f"{name}.in"))
    manage(server.url, "createDivert", name=f"{name}.divert", address=name, forwarding_address=f"{name}.in")
    assert main(["move", server.url, source, f"topic://{name}"]) == 0
    assert drain(consumer, 1) == ["order"]


@on_brokers(*extended("broker-j"))
class TestExchangeOfBrokerJ:
    @pytest.mark.parametrize("is_remote", [False, True])
    def test_queue_takes_messages_but_an_exchange_only_with_the_flag(self, server, source, capfd, is_remote):
        remote = ["--to-url", server.url] * is_remote
        assert main(["move", server.url, source, "amq.direct", *remote]) == 1
        assert "is an exchange" in capfd.readouterr().err
        target = server.create_queue().name
        assert main(["move", server.url, source, target, *remote]) == 0
        assert capfd.readouterr().out == f"1 to queue://{target}\n"
        assert main(["move", server.url, target, "amq.direct", *remote, "--allow-discard"]) == 0
        assert drain_queue(server.url, target) == []

    def test_dead_letter_is_not_replayed_to_an_exchange(self, server, connection, queue, capfd):
        producer = connection.create_session().create_producer(queue)
        origin = server.create_queue()
        for source in (origin, "queue://amq.direct"):
            producer.send(str(source), properties={"jmsish_error": "no", "jmsish_original_destination": str(source)})
        assert main(["move", server.url, queue.name, "--batch", "1"]) == 1
        assert "is an exchange" in capfd.readouterr().err
        assert drain_queue(server.url, origin, 1) == [str(origin)]
        assert main(["move", server.url, queue.name, "--allow-discard"]) == 0
        assert capfd.readouterr().out == "1 to queue://amq.direct\n"
