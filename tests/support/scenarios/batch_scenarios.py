"""Batches and a consumer's dead letters, on any broker."""

import os
import subprocess
import sys
import threading
from contextlib import suppress

import pytest

import jmsish
from jmsish import AcknowledgeMode
from jmsish.testing import cut
from jmsish.types import Short
from tests.support.crashing_batch_loop import KILLED
from tests.support.docs.pages import ROOT

TIMEOUT = 60


def numbered(count, size=0):
    return [str(number).ljust(size) for number in range(count)]


def list_bodies(messages):
    return [message.body for message in messages]


class Shop:
    """Three new queues on a broker. Without transactions there, a session is in CLIENT mode."""

    def __init__(self, url, create_queue, has_transactions=True):
        self.url = url
        self.orders = create_queue()
        self.results = create_queue()
        self.dead = create_queue()
        self.mode = AcknowledgeMode.TRANSACTED if has_transactions else AcknowledgeMode.CLIENT

    def fill(self, bodies, **options):
        with jmsish.connect(self.url) as connection:
            producer = connection.create_session().create_producer(self.orders)
            for body in bodies:
                producer.send(body, on_completion=lambda *_: None, **options)

    def take(self, queue, count=0):
        """Return all messages of a queue, of which the first `count` may be slow to come."""
        with jmsish.connect(self.url) as connection:
            consumer = connection.create_session().create_consumer(queue)
            return [consumer.receive(TIMEOUT) for _ in range(count)] + list(iter(consumer.receive_no_wait, None))

    def open(self, connection, **options):
        session = connection.create_session(acknowledge_mode=self.mode)
        return session, session.create_consumer(self.orders, **options)

    def finish(self, session, batch):
        if session.transacted:
            session.commit()
        elif batch:
            batch[-1].acknowledge()

    def fail(self, session):
        if session.transacted:
            session.rollback()
        else:
            session.recover()


class BatchScenarios:
    """A subclass provides the fixture `shop`."""

    @pytest.fixture
    def client(self, shop):
        with jmsish.connect(shop.url) as connection:
            yield connection

    @pytest.mark.parametrize("prefetch", [None, 0, 7])
    def test_backlog_comes_in_full_batches_and_in_order(self, shop, client, prefetch):
        shop.fill(numbered(120))
        session, consumer = shop.open(client, prefetch=prefetch)
        batches = []
        for _ in range(3):
            batches.append(batch := consumer.receive_many(40, TIMEOUT, linger=TIMEOUT))
            shop.finish(session, batch)
        assert [list_bodies(batch) for batch in batches] == [numbered(120)[at : at + 40] for at in (0, 40, 80)]
        assert consumer.receive_many(40, 0) == []

    def test_batch_leaves_the_rest_to_a_competitor(self, shop, client):
        shop.fill(numbered(30))
        session, consumer = shop.open(client)
        client.create_session().close()
        batch = consumer.receive_many(10, TIMEOUT, linger=TIMEOUT)
        rest = shop.take(shop.orders, 20)
        assert list_bodies(batch + rest) == numbered(30)
        assert {message.delivery_count for message in batch + rest} == {1}

    def test_short_batch_reserves_nothing(self, shop, client):
        shop.fill(["first"])
        _, consumer = shop.open(client)
        assert list_bodies(consumer.receive_many(10, TIMEOUT, linger=0.01)) == ["first"]
        shop.fill(["second"])
        assert list_bodies(shop.take(shop.orders, 1)) == ["second"]

    @pytest.mark.parametrize("size", [0, pytest.param(80_000, marks=pytest.mark.extended_on_brokers)])
    def test_only_the_bad_order_of_a_batch_is_dead_lettered(self, shop, client, size):
        bodies = numbered(25, size)
        shop.fill(bodies)
        session, consumer = shop.open(client)
        done = []
        while len(done) < len(bodies):
            batch = consumer.receive_many(10, TIMEOUT)
            if bodies[4] in list_bodies(batch):
                if batch[0].delivery_count <= 3:
                    shop.fail(session)
                    continue
                assert len(batch) == 1
                consumer.dead_letter(batch[0], "it is bad", destination=shop.dead)
            shop.finish(session, batch)
            done += list_bodies(batch)
        assert done == bodies
        assert list_bodies(shop.take(shop.dead, 1)) == [bodies[4]]

    def test_letter_keeps_the_id_the_priority_and_the_types(self, shop, client):
        shop.fill(["bad"], priority=9, message_id="ID:order-1", properties={"dock": Short(3)})
        session, consumer = shop.open(client)
        [message] = consumer.receive_many(10, TIMEOUT)
        session.create_producer(shop.results).send(message)  # This overwrites the object's ID and priority.
        consumer.dead_letter(message, KeyError("sku"), destination=shop.dead)
        shop.finish(session, [message])
        [letter] = shop.take(shop.dead, 1)
        assert letter.jms_priority == 9
        assert letter.get_short_property("dock") == 3
        assert letter.properties["jmsish_original_message_id"] == "ID:order-1"
        assert letter.properties["jmsish_original_destination"] == f"queue://{shop.orders.name}"
        assert letter.properties["jmsish_error"] == "KeyError: 'sku'"
        assert shop.take(shop.orders) == []

    @pytest.mark.extended_on_brokers
    @pytest.mark.parametrize("consumer_count", [1, 2])
    def test_failing_batches_keep_the_order_of_a_live_sender(self, shop, client, consumer_count):
        if consumer_count > 1 and client._core.profile.name in ("activemq", "rabbitmq"):
            pytest.skip("on this broker, a failed message stays with its consumer")
        bodies = numbered(300)
        session, first = shop.open(client)
        consumers = [first] + [session.create_consumer(shop.orders) for _ in range(consumer_count - 1)]

        def send():
            with jmsish.connect(shop.url) as connection:
                producer = connection.create_session().create_producer(shop.orders)
                for body in bodies:
                    producer.send(body)

        sender = threading.Thread(target=send)
        sender.start()
        done, turn = [], 0
        try:
            while len(done) < len(bodies):
                turn += 1
                batch = consumers[turn % consumer_count].receive_many(20, TIMEOUT, linger=turn % 2 / 500)
                if turn % 3 == 0 and not batch[0].jms_redelivered:
                    shop.fail(session)
                else:
                    shop.finish(session, batch)
                    done += list_bodies(batch)
        finally:
            sender.join()
        assert done == bodies

    @pytest.mark.extended_on_brokers
    def test_kills_with_the_default_prefetch_condemn_only_the_bad_order(self, shop):
        good = numbered(60)
        shop.fill([*good[:3], "bad", *good[3:]])
        queues = [queue.name for queue in (shop.orders, shop.results, shop.dead)]
        command = [sys.executable, "-m", "tests.support.crashing_batch_loop", shop.url, shop.mode.name, *queues]
        environment = {**os.environ, "PYTHONPATH": str(ROOT)}
        kills = 0
        while status := subprocess.run(command, env=environment, timeout=TIMEOUT).returncode:
            assert status == KILLED
            kills += 1
            assert kills < 30
        assert list_bodies(shop.take(shop.dead, 1)) == ["bad"]
        results = list_bodies(shop.take(shop.results, len(good)))
        assert kills >= 3
        assert sorted(results if shop.mode is AcknowledgeMode.TRANSACTED else set(results)) == sorted(good)

    def test_lost_block_leaves_its_messages_to_a_healthy_session(self, shop, client):
        if shop.mode is not AcknowledgeMode.TRANSACTED:
            pytest.skip("the broker has no transactions")
        shop.fill(["p1"])
        with jmsish.connect(f"failover:({shop.url})") as connection:
            session, consumer = shop.open(connection)
            with pytest.raises(jmsish.TransactionRolledBackError, match="transaction was lost:"), session.transaction():
                consumer.receive(TIMEOUT)
                cut(connection)
                with suppress(jmsish.ConnectionLostError):
                    connection.create_session().close()
                consumer.receive(TIMEOUT)
            connection.create_session().close()  # This waits for the reconnect.
            shop.fill(["p2", "p3"])
            assert sorted(list_bodies(shop.take(shop.orders, 3))) == ["p1", "p2", "p3"]
            shop.fill(["next"])
            with session.transaction():
                assert consumer.receive(TIMEOUT).body == "next"
