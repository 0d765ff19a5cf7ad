"""RabbitMQ's OAuth 2 plugin takes the token as the password, and closes the connection when it expires."""

import threading

import pytest

import jmsish
from tests.interop.brokers.rabbitmq import OAuthRabbitMQ
from tests.interop.support import TIMEOUT, drain_queue, failover_url, fill, wait_until

pytestmark = pytest.mark.xdist_group("rabbitmq-oauth")
SHORT, LONG = 3, 3600


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with OAuthRabbitMQ(tmp_path_factory.mktemp("rabbitmq")) as server:
        yield server


class Issuer:
    """A password function whose first token expires soon."""

    def __init__(self, server):
        self._server = server
        self.calls = 0

    def __call__(self):
        self.calls += 1
        return self._server.issue_token(SHORT if self.calls == 1 else LONG)


def test_expired_token_is_refused(server):
    token = server.issue_token(-10)
    with pytest.raises(jmsish.JMSSecurityError) as caught:
        jmsish.connect(server.url, username="", password=lambda: token)
    assert token not in str(caught.value)


def test_clients_outlive_their_tokens(server):
    """A failover connection, a worker and a template wait for the same expiry, to save time."""
    login = {"username": "", "password": server.issue_token(LONG)}
    direct, orders, sent = (server.create_queue() for _ in range(3))
    for_connection, for_worker, for_template = (Issuer(server) for _ in range(3))
    worker, handled = jmsish.Worker(server.url, username="", password=for_worker), threading.Event()

    @worker.listener(orders.name)
    def handle(body):
        handled.set()

    with (
        jmsish.JMSTemplate(server.url, username="", password=for_template) as template,
        jmsish.connect(failover_url(server), username="", password=for_connection) as connection,
        worker,
    ):
        template.send(sent, "before")
        consumer = connection.create_session().create_consumer(direct)
        server.wait_for_log("credential expired", count=3)
        wait_until(lambda: for_connection.calls > 1 and for_worker.calls > 1, "new tokens")

        fill(server.url, direct, ["order"], **login)
        fill(server.url, orders, ["order"], **login)
        template.send(sent, "after")
        assert consumer.receive(TIMEOUT).body == "order"
        assert handled.wait(TIMEOUT)
    assert drain_queue(server.url, sent, 2, **login) == ["before", "after"]
    assert for_template.calls == 2
