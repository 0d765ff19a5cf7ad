"""A listener on an exchange, whose user may declare only the listener's own queue."""

import uuid

import pytest

import jmsish
from tests.interop.support import on_brokers
from tests.interop.test_rabbitmq_declare import add_user
from tests.support.app import wait_for

pytestmark = on_brokers("rabbitmq:quorum")


@pytest.fixture
def topic():
    return jmsish.Topic(f"/exchanges/amq.direct/{uuid.uuid4().hex}")


@pytest.fixture
def worker(server):
    own = r"^jmsish\.topic\."
    login = add_user(server, uuid.uuid4().hex, configure=own, write=own, read=rf"{own}|^amq\.direct$")
    return jmsish.Worker(server.url, declare=True, **login)


def handle(body: str):
    if body == "bad":
        raise jmsish.DeadLetter


def test_starts_with_a_warning_and_keeps_a_message_that_fails(server, worker, topic, caplog):
    worker.listener(topic)(handle)
    with worker, jmsish.JMSTemplate(server.url) as jms:
        assert "cannot send to queue://amq-direct." in caplog.text
        jms.send(topic, "good")
        wait_for(lambda: worker.health.processed == 1)
        jms.send(topic, "bad")
        wait_for(lambda: "cannot move" in (worker.health.problem or ""))
    assert worker.health.dead_lettered == 0


def test_does_not_start_without_a_dead_letter_queue_that_it_has_named(worker, topic):
    worker.listener(topic, dead_letter=uuid.uuid4().hex)(handle)
    with pytest.raises(jmsish.JMSSecurityError):
        worker.start()
