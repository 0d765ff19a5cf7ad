"""Each place where the client relies on broker behaviour that AMQP does not guarantee, on every real broker."""

import io
import time
from contextlib import closing, suppress
from urllib.parse import urlsplit

import pytest

import jmsish
from jmsish import AcknowledgeMode, DeliveryMode
from tests.interop.support import (
    JAVA_BROKERS,
    REAL_BROKERS,
    TIMEOUT,
    drain,
    drain_queue,
    extended,
    fill,
    on_brokers,
    wait_until,
)
from tests.support.relay import Relay

real_brokers = on_brokers(*REAL_BROKERS)
java_brokers = on_brokers(*JAVA_BROKERS)
BODIES = [f"m{number:02}" for number in range(12)]
CHUNKS = [bytes([number]) * 65536 for number in range(16)]


def receive(consumer, count):
    return [consumer.receive(timeout=TIMEOUT).body for _ in range(count)]


class TestSending:
    @real_brokers
    def test_close_waits_for_non_persistent_sends(self, server, connection, queue):
        """More messages than any broker but Broker-J grants credit for at once."""
        bodies = [str(number) for number in range(1100)]
        producer = connection.create_session().create_producer(queue)
        for body in bodies:
            producer.send(body, delivery_mode=DeliveryMode.NON_PERSISTENT)
        connection.close()
        assert drain_queue(server.url, queue, len(bodies)) == bodies

    @real_brokers
    @pytest.mark.parametrize("target", ["full", "forbidden", "missing"])
    def test_refused_non_persistent_send_is_reported(self, server, connection, target):
        errors = []
        connection.exception_listener = errors.append
        queue = server.create_queue(target)
        producer = connection.create_session().create_producer()

        def send_until_reported():
            try:
                producer.send("order", destination=queue, delivery_mode=DeliveryMode.NON_PERSISTENT)
            except jmsish.JMSError as error:
                errors.append(error)
            return errors

        wait_until(send_until_reported, "an error")

    @real_brokers
    def test_anonymous_producer_survives_a_missing_destination(self, server, connection, queue):
        producer = connection.create_session().create_producer()
        with pytest.raises(jmsish.JMSError):
            producer.send("refused", destination=server.create_queue("missing"))
        producer.send("next", destination=queue)
        assert drain_queue(server.url, queue, 1) == ["next"]

    @real_brokers
    def test_empty_bodies(self, connection, queue):
        session = connection.create_session()
        sent = [session.create_message(), session.create_text_message(), session.create_text_message("")]
        sent += [session.create_bytes_message(), session.create_map_message(), session.create_stream_message()]
        producer, consumer = session.create_producer(queue), session.create_consumer(queue)
        for message in sent:
            producer.send(message)
            received = consumer.receive(timeout=TIMEOUT)
            assert (type(received), received.body) == (type(message), message.body)

    @real_brokers
    @pytest.mark.parametrize("source", ["file", "iterable"])
    def test_streamed_body_arrives_whole(self, server, connection, queue, source):
        body = b"".join(CHUNKS)
        producer = connection.create_session().create_producer(queue)
        producer.send(stream=io.BytesIO(body) if source == "file" else iter(CHUNKS))
        (received,) = drain_queue(server.url, queue, 1)
        assert len(received) == len(body)
        assert received == body

    @real_brokers
    def test_failed_stream_leaves_no_fragment(self, connection, queue):
        def chunks():
            yield from CHUNKS
            raise OSError("read error")

        errors = []
        connection.exception_listener = errors.append
        session = connection.create_session()
        producer = session.create_producer(queue)
        with pytest.raises(OSError, match="read error"):
            producer.send(stream=chunks())
        producer.send(b"next")
        assert [len(body) for body in drain(session.create_consumer(queue), 1)] == [4]
        connection.close()
        assert errors == []

    @on_brokers("artemis")
    def test_websocket_message_above_the_frame_limit(self, server, queue):
        """Artemis closes the connection on a WebSocket frame above 64 KiB."""
        url, bodies = server.url.replace("amqp:", "amqpws:"), [bytes(70_000), bytes(2_000_000)]
        fill(url, queue, bodies, proxy="")
        assert drain_queue(url, queue, 2, proxy="") == bodies


class TestReceiving:
    @on_brokers("artemis", "classic")
    @pytest.mark.parametrize("mode", [AcknowledgeMode.AUTO, AcknowledgeMode.DUPS_OK])
    def test_reopened_subscription_repeats_a_body_that_was_not_read_to_its_end(self, server, queue, mode):
        topic = jmsish.Topic(f"topic-{queue.name}")
        body = b"".join(CHUNKS)
        with jmsish.connect(server.url, client_id=queue.name, stream_threshold=10_000) as connection:
            session = connection.create_session(False, mode)
            with session.create_durable_consumer(topic, "audit") as consumer:
                fill(server.url, topic, [body])
                reader = consumer.receive(timeout=TIMEOUT).open()
                reader.read(100)
            with session.create_durable_consumer(topic, "audit") as consumer:
                assert consumer.receive(timeout=TIMEOUT).open().read() == body
            session.unsubscribe("audit")

    @real_brokers
    @pytest.mark.parametrize("prefetch", [0, 1, 1000])
    def test_credit_works_after_an_empty_drain(self, connection, queue, prefetch):
        session = connection.create_session()
        producer, consumer = session.create_producer(queue), session.create_consumer(queue, prefetch=prefetch)
        for body in BODIES[:4]:
            assert consumer.receive_no_wait() is None
            assert consumer.receive(timeout=0.01) is None
            producer.send(body)
            assert receive(consumer, 1) == [body]

    @real_brokers
    def test_receive_no_wait_finds_a_backlog(self, server, queue):
        fill(server.url, queue, BODIES)
        assert drain_queue(server.url, queue) == BODIES

    @real_brokers
    @pytest.mark.parametrize("mode", ["AUTO", "DUPS_OK", "CLIENT", "INDIVIDUAL"])
    def test_acknowledgements_sent_just_before_close_hold(self, server, connection, queue, mode):
        """The client settles first, and takes the response to its close as the confirmation."""
        fill(server.url, queue, BODIES)
        consumer = connection.create_session(acknowledge_mode=AcknowledgeMode[mode]).create_consumer(queue)
        for _ in range(8):
            consumer.receive(timeout=TIMEOUT).acknowledge()
        connection.close()
        assert drain_queue(server.url, queue, 4) == BODIES[8:]

    @real_brokers
    def test_individual_acknowledgement_is_not_cumulative(self, server, connection, queue):
        fill(server.url, queue, BODIES)
        consumer = connection.create_session(acknowledge_mode=AcknowledgeMode.INDIVIDUAL).create_consumer(queue)
        for message in [consumer.receive(timeout=TIMEOUT) for _ in BODIES][::-2]:
            message.acknowledge()
        connection.close()
        assert sorted(drain_queue(server.url, queue, 6)) == BODIES[::2]

    @real_brokers
    def test_acknowledgement_after_consumer_close(self, server, connection, queue):
        fill(server.url, queue, BODIES)
        with connection.create_session(acknowledge_mode=AcknowledgeMode.CLIENT).create_consumer(queue) as consumer:
            message = consumer.receive(timeout=TIMEOUT)
        message.acknowledge()
        connection.close()
        assert drain_queue(server.url, queue, 11) == BODIES[1:]

    @java_brokers
    @pytest.mark.parametrize("prefetch", [0, 1, 5, 1000])
    @pytest.mark.parametrize("transacted", [False, True])
    def test_backlog_keeps_its_order_after_redelivery(self, server, connection, queue, transacted, prefetch):
        """Classic would resend returned messages behind those that it has already assigned to the link."""
        fill(server.url, queue, BODIES)
        session = connection.create_session(transacted, AcknowledgeMode.CLIENT)
        consumer = session.create_consumer(queue, prefetch=prefetch)
        for start in range(0, len(BODIES), 3):
            for count in (3, 1):
                assert receive(consumer, count) == BODIES[start : start + count]
                session.rollback() if transacted else session.recover()
            messages = [consumer.receive(timeout=TIMEOUT) for _ in range(3)]
            assert [message.body for message in messages] == BODIES[start : start + 3]
            assert [message.delivery_count for message in messages] == [3, 2, 2]
            session.commit() if transacted else messages[-1].acknowledge()
        connection.close()
        assert drain_queue(server.url, queue) == []

    @java_brokers
    def test_idle_consumer_does_not_starve_its_sibling(self, server, connection, queue):
        session = connection.create_session(transacted=True)
        idle, busy = session.create_consumer(queue), session.create_consumer(queue)
        for consumer in (busy, idle, busy):
            fill(server.url, queue, BODIES[:4])
            assert receive(consumer, 4) == BODIES[:4]
            session.commit()

    @on_brokers("classic")
    @pytest.mark.parametrize("stream_threshold", [None, 100_000])
    def test_commit_fails_after_an_oversized_message_ended_the_link(self, server, queue, stream_threshold):
        """Classic ignores the size limit, and forgets a transaction's acceptances when their link ends."""
        fill(server.url, queue, ["small"])
        with jmsish.connect(server.url, max_message_size=4000, stream_threshold=stream_threshold) as connection:
            session = connection.create_session(transacted=True)
            consumer = session.create_consumer(queue)
            assert receive(consumer, 1) == ["small"]
            fill(server.url, queue, ["x" * 9000])
            with pytest.raises(jmsish.JMSError, match="max_message_size"):
                consumer.receive()  # A receive with a timeout would leave time for the commit.
            with pytest.raises(jmsish.TransactionRolledBackError):
                session.commit()
        assert drain_queue(server.url, queue, 2) == ["small", "x" * 9000]

    @on_brokers("artemis")
    @pytest.mark.parametrize("transacted", [False, True])
    def test_large_messages_keep_their_order_after_redelivery(self, server, connection, queue, transacted):
        """Artemis can respond to a drain while it withholds a message above 100 KiB."""
        fill(server.url, queue, [body.ljust(300_000) for body in BODIES])
        session = connection.create_session(transacted, AcknowledgeMode.CLIENT)
        consumer = session.create_consumer(queue)
        for body in BODIES:
            consumer.receive(timeout=TIMEOUT)
            session.rollback() if transacted else session.recover()
            message = consumer.receive(timeout=TIMEOUT)
            assert message.body.rstrip() == body
            session.commit() if transacted else message.acknowledge()

    @real_brokers
    def test_unacknowledged_message_is_marked_redelivered(self, server, queue):
        fill(server.url, queue, ["order"])
        flags = []
        for _ in range(2):
            with jmsish.connect(server.url) as connection:
                consumer = connection.create_session(acknowledge_mode=AcknowledgeMode.CLIENT).create_consumer(queue)
                flags.append(consumer.receive(timeout=TIMEOUT).jms_redelivered)
        assert flags == [False, True]

    @real_brokers
    def test_max_redeliveries_skips_only_failing_messages(self, server, queue):
        fill(server.url, queue, [body for good in BODIES for body in ("bad", good)])
        handled, attempts = [], []
        with jmsish.connect(server.url, max_redeliveries=2) as connection:
            session = connection.create_session(acknowledge_mode=AcknowledgeMode.CLIENT)
            consumer = session.create_consumer(queue)
            while len(handled) < len(BODIES):
                message = consumer.receive(timeout=TIMEOUT)
                if message.body == "bad":
                    attempts.append(message.delivery_count)
                    assert len(attempts) <= 3 * len(BODIES)
                    session.recover()
                else:
                    handled.append(message.body)
                    message.acknowledge()
        assert sorted(handled) == BODIES
        assert max(attempts) == 3

    @real_brokers
    def test_message_that_expires_in_the_buffer_is_skipped(self, connection, queue):
        session = connection.create_session()
        consumer, producer = session.create_consumer(queue), session.create_producer(queue)
        producer.send("stale", time_to_live=0.1)
        producer.send("fresh")
        time.sleep(0.15)
        assert drain(consumer, 1) == ["fresh"]

    @real_brokers
    def test_two_consumers_of_a_session_share_a_queue(self, server, connection, queue):
        """The client moves prefetched messages from one to the other by releasing them."""
        fill(server.url, queue, BODIES)
        session = connection.create_session()
        first = session.create_consumer(queue)
        received = receive(first, 2)
        second = session.create_consumer(queue)

        def poll():
            received.extend(drain(second) + drain(first))
            return len(received) >= len(BODIES)

        wait_until(poll, "all messages")
        assert sorted(received) == BODIES

    @real_brokers
    def test_partly_read_stream_is_redelivered_whole(self, server, queue):
        body = b"".join(CHUNKS)
        fill(server.url, queue, [body])
        for size in (100, len(body)):
            with jmsish.connect(server.url, stream_threshold=50_000) as connection:
                consumer = connection.create_session(acknowledge_mode=AcknowledgeMode.CLIENT).create_consumer(queue)
                with consumer.receive(timeout=TIMEOUT).open() as stream:
                    assert (stream.read(size) if size < len(body) else stream.read()) == body[:size]

    @on_brokers("artemis", *extended("classic", "broker-j", "rabbitmq"))
    @pytest.mark.parametrize("transacted", [False, True])
    def test_consumer_continues_after_settling_a_partly_read_stream(self, server, queue, transacted):
        """The body is larger than the socket buffers, so the broker would still be sending it."""
        size = 16_000_000 if server.name == "rabbitmq" else 25_000_000  # RabbitMQ's limit is 16 MiB.
        transacted = transacted and server.transactions
        fill(server.url, queue, [bytes(size)])
        with jmsish.connect(server.url, stream_threshold=50_000) as connection:
            session = connection.create_session(transacted, AcknowledgeMode.CLIENT)
            consumer = session.create_consumer(queue)
            assert consumer.receive(timeout=TIMEOUT).open().read(100) == bytes(100)
            session.rollback() if transacted else session.recover()
            message = consumer.receive(timeout=TIMEOUT)
            assert len(message.open().read()) == size
            session.commit() if transacted else message.acknowledge()

    @on_brokers("artemis", *extended("classic", "broker-j", "rabbitmq"))
    @pytest.mark.parametrize("transacted", [False, True])
    def test_stream_survives_consumer_close_and_early_acknowledgement(self, server, queue, transacted):
        transacted = transacted and server.transactions
        fill(server.url, queue, [bytes(16_000_000), "next"])
        with jmsish.connect(server.url, stream_threshold=50_000) as connection:
            session = connection.create_session(transacted, AcknowledgeMode.CLIENT)
            consumer = session.create_consumer(queue)
            message = consumer.receive(timeout=TIMEOUT)
            with pytest.raises(jmsish.IllegalStateError, match="still arriving"):
                message.get_body(bytes)
            consumer.close()
            assert message.open().read(100) == bytes(100)
            session.commit() if transacted else message.acknowledge()
        assert drain_queue(server.url, queue, 1) == ["next"]

    @real_brokers
    def test_message_above_the_consumer_limit_stays_queued(self, server, queue):
        fill(server.url, queue, [bytes(5000)])
        with pytest.raises(jmsish.JMSError):
            drain_queue(server.url, queue, 1, max_message_size=1000)
        assert drain_queue(server.url, queue, 1) == [bytes(5000)]

    @on_brokers(*JAVA_BROKERS, "rabbitmq")
    def test_request_reply_over_a_temporary_queue(self, server, connection, queue):
        session = connection.create_session()
        request = session.create_text_message("request")
        request.jms_reply_to = session.create_temporary_queue()
        replies = session.create_consumer(request.jms_reply_to)
        session.create_producer(queue).send(request)
        with jmsish.connect(server.url) as responder:
            other = responder.create_session()
            reply_to = other.create_consumer(queue).receive(timeout=TIMEOUT).jms_reply_to
            other.create_producer(reply_to).send("named")
            other.create_producer().send("anonymous", destination=reply_to)
        assert receive(replies, 2) == ["named", "anonymous"]


@java_brokers
class TestTransactions:
    @pytest.mark.parametrize("ending", ["commit", "rollback", "close"])
    def test_reply_queue_is_deleted_after_the_transaction_that_read_it(self, server, connection, queue, ending):
        session, other = connection.create_session(transacted=True), connection.create_session()
        replies = session.create_temporary_queue()
        with other.create_producer(replies) as producer:
            producer.send("reply")
        with session.create_consumer(replies) as consumer:
            assert consumer.receive(timeout=TIMEOUT).body == "reply"
        replies.delete()
        session.create_producer(queue).send("result")
        getattr(session, ending)()
        other.create_producer(queue).send("end")
        expected = ["result", "end"] if ending == "commit" else ["end"]
        assert drain_queue(server.url, queue, len(expected)) == expected

    def test_commit_after_producer_and_consumer_close(self, server, connection, queue):
        fill(server.url, queue, BODIES)
        target = server.create_queue()
        session = connection.create_session(transacted=True)
        with session.create_consumer(queue) as consumer, session.create_producer(target) as producer:
            producer.send(consumer.receive(timeout=TIMEOUT).body)
        session.commit()
        connection.close()
        assert drain_queue(server.url, target, 1) == BODIES[:1]
        assert drain_queue(server.url, queue, 11) == BODIES[1:]

    @pytest.mark.parametrize("transacted", [False, True])
    def test_durable_consumer_reopens_after_closing_with_a_message(self, server, queue, transacted):
        """The old link detaches late, and has the same name as the new one."""
        topic = jmsish.Topic(f"topic-{queue.name}")
        with jmsish.connect(server.url, client_id=queue.name) as connection:
            session = connection.create_session(transacted, AcknowledgeMode.CLIENT)
            with session.create_durable_consumer(topic, "audit") as consumer:
                fill(server.url, topic, ["order"])
                assert receive(consumer, 1) == ["order"]
            session.rollback() if transacted else session.recover()
            with session.create_durable_consumer(topic, "audit") as consumer:
                message = consumer.receive(timeout=TIMEOUT)
            assert message.body == "order"
            session.commit() if transacted else message.acknowledge()
            session.unsubscribe("audit")

    def test_reopening_a_durable_consumer_never_duplicates_a_send(self, server, queue):
        """Classic forgets what the old link received, so there the commit must fail."""
        topic = jmsish.Topic(f"topic-{queue.name}")
        with jmsish.connect(server.url, client_id=queue.name) as connection:
            session = connection.create_session(transacted=True)
            producer = session.create_producer(queue)
            with session.create_durable_consumer(topic, "audit") as consumer:
                fill(server.url, topic, ["order"])
                producer.send(receive(consumer, 1)[0])
            with session.create_durable_consumer(topic, "audit") as consumer:
                with suppress(*[jmsish.TransactionRolledBackError] * (server.name == "classic")):
                    session.commit()
                fill(server.url, topic, ["last"])
                while (body := receive(consumer, 1)[0]) != "last":
                    producer.send(body)
                session.commit()
            session.unsubscribe("audit")
        assert drain_queue(server.url, queue, 1) == ["order"]

    @pytest.mark.parametrize("cure", ["acknowledge", "recover", "close"])
    def test_durable_consumer_does_not_reopen_before_the_acknowledgement(self, server, queue, cure):
        topic = jmsish.Topic(f"topic-{queue.name}")
        with jmsish.connect(server.url, client_id=queue.name) as connection:
            session, other = connection.create_session(False, AcknowledgeMode.CLIENT), connection.create_session()
            with session.create_durable_consumer(topic, "audit") as consumer:
                fill(server.url, topic, ["order"])
                message = consumer.receive(timeout=TIMEOUT)
            if server.name == "broker-j":  # It keeps the messages of a detached link for their session.
                other.create_durable_consumer(topic, "audit").close()
            else:
                with pytest.raises(jmsish.IllegalStateError, match="unacknowledged"):
                    other.create_durable_consumer(topic, "audit")
            getattr(message if cure == "acknowledge" else session, cure)()
            with other.create_durable_consumer(topic, "audit") as consumer:
                fill(server.url, topic, ["last"])
                expected = ["last"] if cure == "acknowledge" else ["order", "last"]
                assert receive(consumer, len(expected)) == expected
            other.unsubscribe("audit")

    def test_sessions_of_a_connection_are_independent(self, server, connection, queue):
        sessions = [connection.create_session(transacted=True) for _ in range(3)]
        for session, body in zip(sessions, BODIES, strict=False):
            session.create_producer(queue).send(body)
        sessions[0].rollback()
        sessions[1].close()
        sessions[2].commit()
        assert drain_queue(server.url, queue, 1) == [BODIES[2]]

    def test_transaction_larger_than_the_prefetch(self, server, connection, queue):
        fill(server.url, queue, BODIES)
        session = connection.create_session(transacted=True)
        consumer = session.create_consumer(queue, prefetch=2)
        assert receive(consumer, 10) == BODIES[:10]
        session.rollback()
        committed = receive(consumer, 5)
        session.commit()
        connection.close()
        assert sorted(committed + drain_queue(server.url, queue, 7)) == BODIES

    @pytest.mark.parametrize("target", ["forbidden", "missing"])
    @pytest.mark.parametrize("mode", DeliveryMode, ids=lambda mode: mode.name)
    def test_one_refused_send_rolls_back_the_others(self, server, connection, queue, target, mode):
        session = connection.create_session(transacted=True)
        producer = session.create_producer(queue)
        producer.send("before")
        session.create_producer().send("refused", destination=server.create_queue(target), delivery_mode=mode)
        producer.send("after")
        with pytest.raises(jmsish.TransactionRolledBackError):
            session.commit()
        producer.send("next transaction")
        session.commit()
        assert drain_queue(server.url, queue, 1) == ["next transaction"]

    def test_force_sync_send_raises_at_the_send(self, server):
        with jmsish.connect(f"{server.url}?jms.forceSyncSend=true") as connection:
            producer = connection.create_session(transacted=True).create_producer()
            with pytest.raises(jmsish.JMSError):
                producer.send("refused", destination=server.create_queue("forbidden"))

    def test_multi_frame_send_belongs_to_the_transaction(self, server, connection, queue):
        session = connection.create_session(transacted=True)
        producer = session.create_producer(queue)
        for finish in (session.rollback, session.commit):
            producer.send(bytes(300_000))
            producer.send(stream=io.BytesIO(bytes(400_000)))
            finish()
        assert [len(body) for body in drain_queue(server.url, queue, 2)] == [300_000, 400_000]


@on_brokers("classic-defaults", *extended("artemis", "broker-j"))
@pytest.mark.parametrize("mode", DeliveryMode, ids=lambda mode: mode.name)
@pytest.mark.parametrize("prefetch", [0, 1])
def test_durable_subscription_goes_on_after_its_backlog_was_polled(server, mode, prefetch):
    """This uses a listener, because a receive that times out drains the link, and so would hide lost credit."""
    name = server.create_queue().name
    topic = jmsish.Topic(f"{name}.events")
    with jmsish.connect(server.url, client_id=name) as connection:
        session = connection.create_session()
        producer = connection.create_session().create_producer(topic)
        with session.create_durable_consumer(topic, name, prefetch=0) as consumer:
            for body in BODIES[:-1]:
                producer.send(body, delivery_mode=mode)
            received = [message.body for _ in range(3) if (message := consumer.receive_no_wait())]
        consumer = session.create_durable_consumer(topic, name, prefetch=prefetch)
        consumer.listener = lambda message: received.append(message.body)
        wait_until(lambda: len(received) >= len(BODIES) - 1, "the backlog")
        producer.send(BODIES[-1], delivery_mode=mode)
        wait_until(lambda: len(received) >= len(BODIES), "a new message")
    assert received == BODIES


@on_brokers("classic-defaults", *extended("artemis", "broker-j"))
def test_lost_connection_does_not_count_against_the_message_behind_a_polled_one(server):
    """Classic could assign both to the consumer. That is a race inside the broker, so this tries several times."""
    address, counts = urlsplit(server.url), []
    with closing(Relay((address.hostname, address.port))) as relay:
        for _ in range(20):
            queue = server.create_queue()
            fill(server.url, queue, ["polled", "behind"])
            url = server.url.replace(f":{address.port}", f":{relay.port}")
            with suppress(jmsish.ConnectionLostError), jmsish.connect(url) as connection:
                consumer = connection.create_session(transacted=True).create_consumer(queue, prefetch=0)
                wait_until(consumer.receive_no_wait, "a message")
                relay.cut()
            with jmsish.connect(server.url) as connection:
                consumer = connection.create_session().create_consumer(queue)
                messages = [consumer.receive(timeout=TIMEOUT) for _ in range(2)]
            counts += [message.delivery_count for message in messages if message.body == "behind"]
    assert counts == [1] * 20


@on_brokers("rabbitmq:classic")
@pytest.mark.parametrize("target", ["forbidden", "missing"])
def test_refusals_do_not_use_up_channels(server, queue, target):
    """RabbitMQ allows 64 sessions, and ends the session for some refusals."""
    refused = server.create_queue(target)
    with jmsish.JMSTemplate(server.url, timeout=TIMEOUT) as jms:
        for _ in range(100):
            with pytest.raises((jmsish.JMSSecurityError, jmsish.InvalidDestinationError)):
                jms.send(refused, "refused")
        jms.send(queue, "accepted")
    assert drain_queue(server.url, queue, 1) == ["accepted"]
