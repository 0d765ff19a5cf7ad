"""A last-value queue of Artemis deletes a message whose key is not a string, so the client refuses the default key."""

import uuid

import pytest

import jmsish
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
