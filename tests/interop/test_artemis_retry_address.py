"""Artemis accepts a send to the name of a queue whose address has another name, and discards the message."""

import json

import pytest

import jmsish
from jmsish.cli.artemis import ArtemisManagement
from jmsish.client.vendors.artemis.admin import ArtemisAdmin
from tests.interop.support import TIMEOUT, drain_queue, extended, on_brokers, wait_until
from tests.support.app import blocking_api
from tests.support.cli.subscriptions import unique

HELD = [("bad", 1), ("bad", 2), ("good", 1)]
REQUEUED = [("bad", 1), ("good", 1), ("bad", 2)]


def manage(url, operation, **settings):
    with jmsish.connect(url) as connection:
        configuration = json.dumps({name.replace("_", "-"): value for name, value in settings.items()})
        ArtemisManagement(connection)._request("broker", operation, configuration)


def create_queue(url, name, address):
    manage(url, "createQueue", name=name, address=address, routing_type="ANYCAST", auto_create_address=True)


def send_with_jms(url, address):
    with jmsish.JMSTemplate(url) as jms:
        jms.send(address, "bad")
        jms.send(address, "good")


def send_without_address(url, address):
    proton = pytest.importorskip("proton")
    connection = pytest.importorskip("proton.utils").BlockingConnection(url)
    sender = connection.create_sender(address)
    for body in ("bad", "good"):
        sender.send(proton.Message(body))
    connection.close()


def run_listener(url, source, **options):
    """Fail the first attempt of "bad", and return the body and the attempt of each call."""
    calls = []
    worker = jmsish.Worker(url)

    @worker.listener(source, retry="requeue", backoff=0.01, dead_letter=unique("dead"), **options)
    def handle(message, context):
        calls.append((message.body, context.attempt))
        if calls[-1] == ("bad", 1):
            raise ValueError("not yet")

    with worker:
        wait_until(lambda: worker.health.processed == 2, "both messages")
    return calls


@pytest.fixture
def name():
    return unique("orders")


@on_brokers("artemis")
class TestWithManagement:
    @pytest.mark.parametrize("send", [send_with_jms, send_without_address])
    def test_message_is_held(self, server, name, send, caplog):
        create_queue(server.url, name, f"{name}.in")
        send(server.url, f"{name}.in")
        assert run_listener(server.url, name) == HELD
        assert f"listen to '{name}.in::{name}'" in caplog.text

    @pytest.mark.parametrize("options", [{"concurrency": 3}, *extended({"concurrency": 3, "batch_size": "shared"})])
    def test_message_is_kept_beside_other_units(self, server, name, options):
        create_queue(server.url, name, f"{name}.in")
        send_with_jms(server.url, f"{name}.in")
        assert sorted(run_listener(server.url, name, **options)) == HELD
        assert drain_queue(server.url, jmsish.Queue(name)) == []

    def test_answer_is_used_with_failover_and_a_client_id(self, server, name):
        create_queue(server.url, name, f"{name}.in")
        send_without_address(server.url, f"{name}.in")
        assert run_listener(f"failover:({server.url})?jms.clientID={name}", name) == HELD

    def test_asyncio_listener_for_lists_holds_the_message(self, server, name):
        create_queue(server.url, name, f"{name}.in")
        send_without_address(server.url, f"{name}.in")
        calls = []
        with blocking_api("aio") as app:
            worker = app.Worker(server.url)

            @worker.listener(name, retry="requeue", backoff=0, list_size=2, list_wait=TIMEOUT)
            def handle(bodies: list[str], context):
                calls.append(bodies)
                if len(calls) == 1:
                    context.fail(0, ValueError("not yet"))

            with worker:
                wait_until(lambda: worker.health.processed == 2, "both messages")
        assert calls == [["bad", "good"], ["bad"]]

    def test_wildcard_that_misses_the_name_holds_the_message(self, server, name):
        create_queue(server.url, name, f"{name}.*")
        send_with_jms(server.url, f"{name}.eu")
        assert run_listener(server.url, name) == HELD

    def test_qualified_name_is_requeued(self, server, name):
        create_queue(server.url, name, f"{name}.in")
        send_with_jms(server.url, f"{name}.in")
        assert run_listener(server.url, f"{name}.in::{name}") == REQUEUED

    def test_ordinary_queue_is_requeued_without_a_question(self, server, name, monkeypatch):
        monkeypatch.delattr(ArtemisAdmin, "request")
        send_with_jms(server.url, name)
        assert run_listener(server.url, name) == REQUEUED

    def test_message_without_an_address_is_requeued(self, server, name):
        create_queue(server.url, name, name)
        send_without_address(server.url, name)
        assert run_listener(server.url, name) == REQUEUED

    def test_divert_from_the_name_is_used(self, server, name):
        create_queue(server.url, name, f"{name}.in")
        manage(server.url, "createDivert", name=f"{name}.d", address=name, forwarding_address=f"{name}.in")
        send_with_jms(server.url, f"{name}.in")
        assert run_listener(server.url, name) == REQUEUED

    def test_wildcard_that_matches_the_name_is_used(self, server, name):
        create_queue(server.url, name, f"{name}.#")
        send_with_jms(server.url, f"{name}.eu")
        assert run_listener(server.url, name) == REQUEUED

    def test_address_with_a_queue_of_another_name_is_used(self, server, name):
        create_queue(server.url, f"{name}.queue", name)
        send_without_address(server.url, name)
        assert run_listener(server.url, name) == REQUEUED

    def test_subscription_holds_a_message_if_its_retry_queue_has_another_address(self, server, connection, name):
        create_queue(server.url, f"{name}.retry", f"{name}.in")
        topic = jmsish.Topic(f"{name}.events")
        connection.create_session().create_shared_durable_consumer(topic, name).close()
        send_with_jms(server.url, topic)
        assert run_listener(server.url, topic, subscription=name, durable=True, shared=True) == HELD
