"""A last-value queue of Artemis deletes a message whose key is not a string, so the client refuses the default key."""

import uuid

import pytest

import jmsish
from jmsish.cli.main import main
from jmsish.types import Symbol
from tests.interop.support import on_brokers
from tests.support.app import take, take_bodies, wait_for

pytestmark = on_brokers("artemis")

KEY = "_AMQ_LVQ_NAME"
OTHER_TYPES = [7, jmsish.Long(7), 7.5, True, b"7", uuid.UUID(int=7), jmsish.Char("7"), Symbol("7")]


@pytest.fixture
def jms(server):
    with jmsish.JMSTemplate(server.url) as template:
        yield template


def declare(jms, arguments):
    name = f"prices-{uuid.uuid4().hex}"
    jms.declare_queue(name, arguments=arguments)
    return name


def send_as_another_client(server, name, body):
    with jmsish.JMSTemplate(server.url, profile="unknown") as other:
        other.send(name, body, properties={KEY: 7})


def test_broker_deletes_a_message_whose_key_is_not_a_string(server, jms):
    name = declare(jms, {"last-value-key": "product"})
    for key in OTHER_TYPES:
        jms.send(name, "deleted", properties={"product": key})
    jms.send(name, "kept", properties={"product": "lamp"})
    assert take_bodies(server.url, name) == ["kept"]


def test_default_key_of_another_type_is_refused_and_the_advice_works(server, jms):
    name = declare(jms, {"last-value": True})
    for key in OTHER_TYPES:
        with pytest.raises(jmsish.MessageFormatError, match=r"_AMQ_LVQ_NAME must be a str.*with str\(\)"):
            jms.send(name, "refused", properties={KEY: key})
    for key in OTHER_TYPES:
        jms.send(name, str(key), properties={KEY: str(key)})
    keys = {str(key) for key in OTHER_TYPES}
    wait_for(lambda: jms.queue_info(name).available == len(keys))
    assert set(take_bodies(server.url, name, len(keys))) == keys


def test_message_without_a_key_may_mention_it(server, jms):
    name = declare(jms, {"last-value": True})
    jms.send(name, KEY)
    jms.send(name, "no key", properties={KEY: None})
    assert take_bodies(server.url, name, 2) == [KEY, "no key"]


def test_such_a_message_in_an_ordinary_queue_can_be_retried_and_dead_lettered(server, jms):
    name = declare(jms, {})
    send_as_another_client(server, name, "order")
    worker = jmsish.Worker(server.url)

    @worker.listener(name, retry="requeue", max_attempts=2, backoff=0.01)
    def refuse(body: str):
        raise KeyError(body)

    with worker:
        [letter] = take(server.url, f"{name}.dead")
    assert (letter.properties[KEY], letter.properties["jmsish_attempts"]) == (7, 2)


def dead_letter_from(server, source):
    """Put another client's message with an integer key on the source's dead-letter queue."""
    send_as_another_client(server, source, "order")
    with jmsish.connect(server.url) as connection:
        session = connection.create_session(transacted=True)
        consumer = session.create_consumer(source)
        consumer.dead_letter(consumer.receive(timeout=10), "refused")
        session.commit()


def test_dead_letter_is_not_moved_to_a_queue_that_would_delete_it(server, jms):
    source = declare(jms, {})
    prices = declare(jms, {"last-value": True})
    dead_letter_from(server, source)
    assert main(["move", server.url, f"{source}.dead", prices]) == 1
    assert take_bodies(server.url, f"{source}.dead") == ["order"]


def test_replayed_message_is_refused_like_a_new_one(server, jms):
    source = declare(jms, {})
    prices = declare(jms, {"last-value": True})
    dead_letter_from(server, source)
    assert main(["move", server.url, f"{source}.dead"]) == 0
    [replayed] = take(server.url, source)
    with pytest.raises(jmsish.MessageFormatError, match="_AMQ_LVQ_NAME must be a str"):
        jms.send(prices, replayed)


@pytest.mark.parametrize("subscribed", ["NAME.eu", "NAME.*"])
def test_dead_letter_returns_to_its_subscription(server, subscribed):
    name = f"news-{uuid.uuid4().hex}"
    with jmsish.connect(server.url) as connection:
        session = connection.create_session(transacted=True)
        consumer = session.create_shared_durable_consumer(jmsish.Topic(subscribed.replace("NAME", name)), name)
        send_as_another_client(server, jmsish.Topic(f"{name}.eu"), "order")
        consumer.dead_letter(consumer.receive(timeout=10), "refused")
        session.commit()
        assert main(["move", server.url, f"{name}.dead"]) == 0
        assert consumer.receive(timeout=10).body == "order"


def test_dead_letter_for_a_topic_has_its_backup(server, jms):
    name = declare(jms, {})
    send_as_another_client(server, name, "order")
    worker = jmsish.Worker(server.url)

    @worker.listener(name, max_attempts=1, dead_letter=jmsish.Topic(f"{name}-failures"))
    def refuse(body: str):
        raise KeyError(body)

    with worker:
        assert take_bodies(server.url, f"{name}.dead") == ["order"]
