"""The shared prefetch and redelivery tests against Apache Artemis."""

import time

import pytest

import jmsish
from tests.interop.artemis_adapter import create_api
from tests.interop.support import TIMEOUT, extended, fill, on_brokers, wait_until
from tests.support.scenarios.prefetch_scenarios import PrefetchScenarios


@pytest.fixture(params=["sync", "aio"])
def api(request, artemis):
    return create_api(request.param, artemis)


class TestArtemis(PrefetchScenarios):
    pass


@on_brokers("artemis")
def test_refused_commit_keeps_the_order(server):
    """Artemis refuses the commit of a send whose `_AMQ_DUPL_ID` it has seen, and requeues the messages only later."""
    source, target = server.create_queue(), server.create_queue()
    with jmsish.connect(server.url) as connection:
        session = connection.create_session(transacted=True)
        producer = session.create_producer(None)
        producer.send("first", destination=target, properties={"_AMQ_DUPL_ID": "once"})
        for number in range(90):
            producer.send(str(number), destination=source)
        session.commit()
        consumer, committed = session.create_consumer(source, prefetch=5), []
        for _ in range(30):
            assert all(consumer.receive(TIMEOUT) for _ in range(3))
            producer.send("again", destination=target, properties={"_AMQ_DUPL_ID": "once"})
            with pytest.raises(jmsish.TransactionRolledBackError, match="Duplicate message"):
                session.commit()
            committed += [int(consumer.receive(TIMEOUT).body) for _ in range(3)]
            session.commit()
    assert committed == list(range(90))


def receive_all(consumer, count):
    """Return the bodies, with a `*` for each failed delivery."""
    messages = [consumer.receive(TIMEOUT) for _ in range(count)]
    return " ".join(each.body.strip() + "*" * (each.delivery_count - 1) for each in messages)


@on_brokers("artemis")
@pytest.mark.parametrize("prefetch", [0, *extended(1), 1000])
@pytest.mark.parametrize("way", ["rollback", "recover"])
class TestWhatMayPassAReturnedMessage:
    @pytest.fixture(autouse=True)
    def _open(self, connection, queue, way, prefetch):
        self.session = connection.create_session(way == "rollback", jmsish.AcknowledgeMode.CLIENT)
        self.consumer = self.session.create_consumer(queue, prefetch=prefetch)
        self.send = connection.create_session().create_producer(queue).send
        self.fail = getattr(self.session, way)

    def test_higher_priority(self):
        self.send("low")
        receive_all(self.consumer, 1)
        self.send("high", priority=9)
        self.fail()
        assert receive_all(self.consumer, 2) == "high low*"

    def test_successors_of_a_dead_letter(self):
        self.send("bad")
        for _ in range(10):
            receive_all(self.consumer, 1)
            self.fail()
        for body in "abcdef":
            self.send(body)
        assert receive_all(self.consumer, 6) == "a b c d e f"

    def test_successor_of_an_expired_message(self):
        message = None
        while message is None:  # On a slow machine, it can expire before its first delivery.
            self.send("brief", time_to_live=0.2)
            message = self.consumer.receive(1)
        wait_until(lambda: time.time() * 1000 > message.jms_expiration + 1, "the expiry")
        self.fail()
        self.send("next")
        assert receive_all(self.consumer, 1) == "next"

    def test_successor_of_a_message_that_went_to_another_consumer(self, connection, queue):
        self.send("taken")
        receive_all(self.consumer, 1)
        with connection.create_session().create_consumer(queue, priority=9) as other:
            assert other.receive_no_wait() is None
            self.fail()
            assert receive_all(other, 1) == "taken*"
        self.send("next")
        assert receive_all(self.consumer, 1) == "next"

    def test_nothing_passes_a_large_message_although_it_has_no_count(self):
        for body in ("a".ljust(200_000), "b", "c".ljust(200_000), "d"):
            self.send(body)
        receive_all(self.consumer, 2)
        self.fail()
        assert receive_all(self.consumer, 4).replace("*", "") == "a b c d"


@on_brokers("artemis")
def test_second_consumer_gets_every_new_group_beside_an_idle_one(connection, queue):
    session = connection.create_session()
    producer = session.create_producer(queue)
    producer.send("first")
    receive_all(session.create_consumer(queue), 1)
    second = session.create_consumer(queue)
    for group in "abcd":
        producer.send(group, properties={"JMSXGroupID": group})
    assert receive_all(second, 4) == "a b c d"


@on_brokers("artemis")
@pytest.mark.parametrize("transacted", [False, True])
def test_session_counts_its_own_failures_of_a_large_message(server, connection, queue, transacted):
    fill(server.url, queue, ["x" * 200_000])
    session, counts = connection.create_session(transacted, jmsish.AcknowledgeMode.CLIENT), []
    consumer = session.create_consumer(queue)
    for _ in range(4):
        counts.append(consumer.receive(TIMEOUT).delivery_count)
        session.rollback() if transacted else session.recover()
    assert counts == [1, 2, 3, 4]


@on_brokers("artemis")
@pytest.mark.parametrize("size", [10_000, 200_000])
def test_new_message_with_the_id_of_a_failed_one_inherits_no_count(connection, queue, size):
    producer, session = connection.create_session().create_producer(queue), connection.create_session(transacted=True)
    consumer = session.create_consumer(queue, prefetch=0)
    producer.send("1" * size, message_id="ID:order-17")
    assert consumer.receive(TIMEOUT) is not None
    session.rollback()
    with connection.create_session() as competitor:
        assert competitor.create_consumer(queue).receive(TIMEOUT) is not None
    producer.send("2" * size, message_id="ID:order-17")
    assert consumer.receive(TIMEOUT).delivery_count == 1
