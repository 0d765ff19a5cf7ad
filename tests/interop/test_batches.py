"""Batches and a consumer's dead letters, on real brokers."""

import threading
from contextlib import closing
from urllib.parse import urlsplit

import pytest

import jmsish
from jmsish.testing import cut
from tests.generated.accounting.session_batches import forward_batches
from tests.interop.support import TIMEOUT, extended, failover_url, fill, on_brokers
from tests.interop.test_artemis_retry_address import create_queue
from tests.interop.test_artemis_routes import log_in, restricted
from tests.interop.test_artemis_routes import restricted_url as restricted_url
from tests.support.cli.subscriptions import unique
from tests.support.jms.failover import FaultyProxy
from tests.support.scenarios.batch_scenarios import BatchScenarios, Shop, list_bodies, numbered


def open_shop(server, behaviour="plain"):
    shop = Shop(server.url, server.create_queue, has_transactions=server.transactions)
    shop.orders = server.create_queue(behaviour)
    return shop


@on_brokers("artemis", *extended("classic-defaults", "broker-j", "rabbitmq:quorum"))
class TestBatches(BatchScenarios):
    @pytest.fixture
    def shop(self, server):
        return open_shop(server)


@on_brokers(*extended("classic"))
def test_first_batch_with_stream_threshold_keeps_the_order_of_a_backlog(server):
    shop = open_shop(server)
    shop.fill(numbered(300))
    with jmsish.connect(server.url, stream_threshold=100_000) as connection:
        session, consumer = shop.open(connection)
        received = [consumer.receive(TIMEOUT)]
        while len(received) < 300:
            received += consumer.receive_many(50, TIMEOUT)
        session.commit()
    assert list_bodies(received) == numbered(300)


@on_brokers("artemis")
class TestArtemis:
    def fill_keys(self, shop, keys):
        for key in keys:
            shop.fill([key], properties={"key": key})

    def test_rollback_of_a_short_batch_deletes_no_last_value(self, server, connection):
        shop = open_shop(server, "latest")
        session, consumer = shop.open(connection, prefetch=0)
        for start in range(0, 20, 5):
            keys = numbered(20)[start : start + 5]
            self.fill_keys(shop, keys)
            consumer.receive_many(50, TIMEOUT)
            session.rollback()
            for key in keys:
                assert list_bodies(consumer.receive_many(50, 5)) == [key]
                session.commit()

    @pytest.mark.parametrize("behaviour", ["latest", "postponed"])
    def test_first_batch_neither_deletes_nor_delays_what_was_prefetched(self, server, connection, behaviour):
        shop = open_shop(server, behaviour)
        self.fill_keys(shop, numbered(8))
        _, consumer = shop.open(connection)
        connection.create_session().close()
        assert list_bodies(consumer.receive_many(8, TIMEOUT, linger=5)) == numbered(8)

    @pytest.mark.parametrize("arguments", [{"purge-on-no-consumers": True}, {"max-consumers": 1}, {"exclusive": True}])
    def test_first_batch_keeps_the_messages_of_a_special_queue(self, server, connection, arguments):
        shop = open_shop(server)
        with jmsish.JMSTemplate(server.url) as jms:
            jms.declare_queue(shop.orders.name, arguments=arguments)
        session, consumer = shop.open(connection)
        shop.fill(numbered(8))
        received = consumer.receive_many(4, TIMEOUT, linger=5)
        session.commit()
        received += consumer.receive_many(4, 5, linger=5)
        assert list_bodies(received) == numbered(8)
        assert {message.delivery_count for message in received} == {1}

    def test_first_batch_of_a_durable_subscriber_returns_the_rest_uncounted(self, server):
        topic = jmsish.Topic(unique("prices"))
        with jmsish.connect(server.url, client_id=unique("shop")) as connection:
            session = connection.create_session(transacted=True)
            consumer = session.create_durable_consumer(topic, "board")
            fill(server.url, topic, numbered(8))
            assert [list_bodies(consumer.receive_many(4, 5, linger=5)) for _ in range(2)] == [
                numbered(8)[:4],
                numbered(8)[4:],
            ]

    def test_first_batch_keeps_a_shared_subscription_and_its_messages(self, connection):
        topic = jmsish.Topic(unique("prices"))
        session = connection.create_session()
        consumer = session.create_shared_consumer(topic, unique("board"))
        producer = session.create_producer(topic)
        for body in numbered(30):
            producer.send(body)
        batches = [consumer.receive_many(10, 5, linger=5) for _ in range(3)]
        assert [message.body for batch in batches for message in batch] == numbered(30)

    @pytest.mark.extended
    def test_failed_batch_returns_singly_after_a_redelivery_delay(self, server, connection):
        shop = open_shop(server, "delayed")
        shop.fill(numbered(10))
        session, consumer = shop.open(connection)
        consumer.receive_many(5, TIMEOUT, linger=TIMEOUT)
        session.rollback()
        counts = {}
        while len(counts) < 10:
            batch = consumer.receive_many(5, TIMEOUT)
            assert len(batch) == 1 or not any(message.jms_redelivered for message in batch)
            counts |= {message.body: message.delivery_count for message in batch}
            session.commit()
        assert counts == {body: 2 if int(body) < 5 else 1 for body in numbered(10)}

    def test_message_without_a_delivery_count_starts_no_batch(self, server, connection):
        shop = open_shop(server)
        shop.fill(["x" * 200_000, "small"])
        _, consumer = shop.open(connection)
        assert len(consumer.receive_many(2, TIMEOUT, linger=TIMEOUT)) == 1

    def test_first_letter_during_an_outage_is_not_discarded(self, server):
        shop = Shop(server.url, lambda: jmsish.Queue(unique("orders")), has_transactions=False)
        create_queue(server.url, shop.dead.name, unique("elsewhere"))
        shop.fill(["bad"])
        address = urlsplit(server.url)
        interrupted = threading.Event()
        with (
            closing(FaultyProxy(address.hostname, address.port)) as proxy,
            jmsish.connect(f"failover:({proxy.url})?failover.initialReconnectDelay=500") as connection,
        ):
            connection.event_listener = lambda event: interrupted.set()
            _, consumer = shop.open(connection)
            message = consumer.receive(TIMEOUT)
            proxy.to_refuse = 1
            cut(connection)
            assert interrupted.wait(TIMEOUT)
            with pytest.raises(jmsish.InvalidDestinationError, match="would discard"):
                consumer.dead_letter(message, "bad", destination=shop.dead)

    @pytest.mark.extended
    def test_restart_fails_the_open_batch_and_loses_nothing(self, server):
        shop = open_shop(server)
        shop.fill(numbered(30))
        with jmsish.connect(failover_url(server)) as connection:
            session, consumer = shop.open(connection)
            with pytest.raises(jmsish.TransactionRolledBackError), session.transaction():
                batch = consumer.receive_many(10, TIMEOUT, linger=TIMEOUT)
                consumer.dead_letter(batch[0], "lost", destination=shop.dead)
                server.restart()
                consumer.receive_many(10, TIMEOUT)
            done = []
            while len(done) < 30:
                with session.transaction():
                    done += list_bodies(consumer.receive_many(10, TIMEOUT))
        assert done == numbered(30)
        assert shop.take(shop.dead) == []


@pytest.mark.extended
@restricted
@pytest.mark.parametrize("user", ["admin", "single"])
def test_letter_that_artemis_would_discard_or_a_session_limit_loses_no_message(restricted_url, user):
    admin_url = log_in(restricted_url, "admin")
    shop = Shop(admin_url, lambda: jmsish.Queue(unique("orders")))
    if user == "admin":
        create_queue(admin_url, shop.dead.name, unique("elsewhere"))
    shop.fill(["bad"])
    with jmsish.connect(log_in(restricted_url, user)) as connection:
        session, consumer = shop.open(connection)
        message = consumer.receive(TIMEOUT)
        if user == "admin":
            with pytest.raises(jmsish.InvalidDestinationError, match="would discard.*pass destination="):
                consumer.dead_letter(message, "bad", destination=shop.dead)
            assert session.is_rollback_only
        else:
            consumer.dead_letter(message, "bad", destination=shop.dead)
            session.commit()
    assert list_bodies(shop.take(shop.orders if user == "admin" else shop.dead, 1)) == ["bad"]


@pytest.mark.extended
@on_brokers("artemis")
@pytest.mark.parametrize("seed", range(3))
def test_competing_sessions_account_for_each_message_through_cuts(server, seed):
    forward_batches(server.url, *(server.create_queue() for _ in range(3)), seed)
