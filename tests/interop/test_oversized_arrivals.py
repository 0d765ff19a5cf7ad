"""The messages ahead of one above `max_message_size` are finished once, and an outcome that comes too late raises."""

from contextlib import nullcontext

import pytest

import jmsish
from jmsish import AcknowledgeMode
from tests.interop.support import RABBITMQ, TIMEOUT, drain_queue, fill, on_brokers, wait_until

LIMIT = 20_000
AHEAD, REST = ["m0", "m1", "m2"], ["x" * 80_000, "behind"]
MODES = ["AUTO", "DUPS_OK", "CLIENT", "INDIVIDUAL", "TRANSACTED"]


@pytest.fixture
def limited(server, queue):
    """A connection with the limit, to a broker whose queue has the messages."""
    fill(server.url, queue, AHEAD + REST)
    with jmsish.connect(server.url, max_message_size=LIMIT) as connection:
        yield connection


def open_consumer(connection, queue, mode):
    session = connection.create_session(mode == "TRANSACTED", AcknowledgeMode[mode])
    return session, session.create_consumer(queue, prefetch=10)


def receive_ahead(consumer):
    """Receive the small messages. The empty poll shows that the large one has arrived."""
    messages = [consumer.receive(TIMEOUT) for _ in AHEAD]
    assert [message.body for message in messages] == AHEAD
    assert consumer.receive_no_wait() is None
    return messages


def finish(session, message):
    session.commit() if session.transacted else message.acknowledge()


@on_brokers("artemis", "classic")
class TestBrokerThatIgnoresTheLimit:
    @pytest.mark.parametrize("mode", MODES)
    def test_consumer_fails_only_after_the_earlier_messages(self, server, limited, queue, mode):
        session, consumer = open_consumer(limited, queue, mode)
        for body in AHEAD:
            message = consumer.receive(TIMEOUT)
            assert message.body == body
            finish(session, message)
        with pytest.raises(jmsish.JMSError, match="max_message_size"):
            consumer.receive(TIMEOUT)
        limited.close()
        assert drain_queue(server.url, queue, 2) == REST

    @pytest.mark.parametrize("mode", ["CLIENT", "TRANSACTED"])
    def test_batch_is_undone_and_then_finished(self, server, limited, queue, mode):
        session, consumer = open_consumer(limited, queue, mode)
        receive_ahead(consumer)
        session.rollback() if session.transacted else session.recover()
        limited.close()
        with jmsish.connect(server.url, max_message_size=LIMIT) as connection:
            session, consumer = open_consumer(connection, queue, mode)
            finish(session, receive_ahead(consumer)[-1])
        assert drain_queue(server.url, queue, 2) == REST

    @pytest.mark.parametrize("mode", ["CLIENT", "INDIVIDUAL", "TRANSACTED"])
    def test_endless_receive_fails_at_once_and_a_lost_outcome_raises(self, server, limited, queue, mode):
        session, consumer = open_consumer(limited, queue, mode)
        messages = receive_ahead(consumer)
        with pytest.raises(jmsish.JMSError, match="max_message_size"):
            consumer.receive()
        counts = session.transacted and server.name == "artemis"  # Its transaction outlasts the link.
        with nullcontext() if counts else pytest.raises(jmsish.JMSError, match="max_message_size"):
            finish(session, messages[-1])
        limited.close()
        expected = REST if counts else AHEAD + REST
        assert drain_queue(server.url, queue, len(expected)) == expected

    @pytest.mark.parametrize("options", [{}, {"prefetch": 10}, {"concurrency": 3}, {"batch_size": 10}], ids=str)
    def test_worker_handles_each_earlier_message_once(self, server, queue, options):
        fill(server.url, queue, AHEAD + REST[:1])
        worker, calls = jmsish.Worker(server.url, max_message_size=LIMIT), []
        worker.listener(queue, **options)(lambda message: calls.append(message.body))
        with worker:
            wait_until(lambda: worker.health.processed == len(AHEAD), "the earlier messages")
            wait_until(lambda: "max_message_size" in (worker.health.problem or ""), "the listener's stop")
        assert sorted(calls) == AHEAD
        assert drain_queue(server.url, queue, 1) == REST[:1]


@on_brokers(*RABBITMQ)
def test_rabbitmq_ends_the_session_and_no_send_is_blamed(server, queue):
    fill(server.url, queue, ["held"])
    with jmsish.connect(server.url, max_message_size=LIMIT) as connection:
        _, consumer = open_consumer(connection, queue, "CLIENT")
        held = consumer.receive(TIMEOUT)
        fill(server.url, queue, REST[:1])
        with pytest.raises(jmsish.JMSError, match="maximum message size") as raised:
            consumer.receive(TIMEOUT)
        assert type(raised.value) is jmsish.JMSError
        with pytest.raises(jmsish.JMSError, match="maximum message size"):
            held.acknowledge()
    assert drain_queue(server.url, queue, 2) == ["held", REST[0]]
