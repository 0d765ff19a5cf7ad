"""A worker refuses two listeners that both get a topic's messages, but would skip each other's records."""

import pytest

import jmsish
from jmsish.contrib.sqlalchemy import Outbox
from tests.support.app import wait_for
from tests.support.scenarios.outbox.inbox_scenarios import publish

PAID = {"type": "paid"}
EUROPE = {"selector": "region = 'eu'"}
SHARED = {"subscription": "orders", "shared": True}


def read_body(message):
    return message.body


def read_id(message):
    return message.jms_message_id


@pytest.fixture
def create_worker(project, broker):
    def create(*listeners):
        worker = jmsish.Worker(broker.url, client_id="shop")
        for number, options in enumerate(listeners):
            options = {"destination": "topic://events", **options}
            inbox = Outbox(project.engine).inbox if options.pop("has_own_outbox", False) else project.inbox
            inbox = inbox.with_key(options.pop("key")) if "key" in options else inbox
            worker.listener(middleware=[inbox], **options)(create_handler(number))
        return worker

    def create_handler(number):
        return lambda message, context: project.add_effect(context, number)

    return create


@pytest.mark.parametrize(
    "listeners",
    [
        ({}, {}),
        (EUROPE, EUROPE),
        (EUROPE, {}),
        (EUROPE, PAID),
        ({"key": read_body}, {"key": read_body}),
        (SHARED, SHARED | {"durable": True}),
    ],
)
def test_listeners_that_would_divide_a_topic_are_refused(create_worker, listeners):
    with pytest.raises(ValueError, match="would share their inbox records for topic://events"):
        with create_worker(*listeners):
            pass


@pytest.mark.parametrize(
    "listeners",
    [
        (EUROPE, {"selector": "region = 'us'"}),
        (PAID, {}),
        (EUROPE | PAID, {"type": "placed"}),
        (EUROPE | {"key": read_body}, PAID | {"key": read_body}),
        ({"key": read_body}, {"key": read_id}),
        ({}, {"has_own_outbox": True}),
        ({}, {"destination": "topic://other"}),
        (SHARED, SHARED),
        ({"destination": "events"}, {"destination": "events"}),
    ],
)
def test_other_listeners_of_one_destination_start(create_worker, listeners):
    with create_worker(*listeners) as worker:
        assert worker.health.alive


@pytest.mark.safety
@pytest.mark.parametrize("kind", ["durable", "shared"])
def test_subscriptions_give_each_listener_every_message(create_worker, project, broker, kind):
    with create_worker({"subscription": "billing", kind: True}, {"subscription": "shipping", kind: True}) as worker:
        publish(broker, "topic://events", "7")
        wait_for(lambda: worker.health.processed == 2)
    assert project.effects == ["0", "1"]
