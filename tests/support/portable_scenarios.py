"""Scenarios for a patched interpreter: gevent, eventlet, or one without the POSIX-only names."""

import queue
import threading

import jmsish

WAIT = 20
WORK = jmsish.Queue("work")


def transactions(connection):
    with connection.create_session(transacted=True) as session:
        session.create_producer(WORK).send("order")
        session.commit()
        consumer = session.create_consumer(WORK)
        assert consumer.receive(WAIT).body == "order"
        session.rollback()
        assert consumer.receive(WAIT).jms_redelivered
        session.commit()
        assert consumer.receive(0.01) is None


def concurrent_senders_and_callbacks(connection):
    received, outcomes = queue.Queue(), queue.Queue()

    def send(name):
        with connection.create_session() as session:
            producer = session.create_producer(WORK)
            for number in range(20):
                producer.send(f"{name}{number}", on_completion=lambda _, error: outcomes.put(error))

    with connection.create_session() as session:
        session.create_consumer(WORK).listener = received.put
        senders = [threading.Thread(target=send, args=(name,)) for name in "abc"]
        for sender in senders:
            sender.start()
        bodies = [received.get(timeout=WAIT).body for _ in range(60)]
        for sender in senders:
            sender.join()
    for name in "abc":
        assert [int(body[1:]) for body in bodies if body[0] == name] == list(range(20))
    assert [outcomes.get(timeout=WAIT) for _ in range(60)] == [None] * 60


def message_larger_than_socket_buffers(connection):
    body = bytes(range(256)) * 32_000
    with connection.create_session() as session:
        session.create_producer(WORK).send(body)
        assert session.create_consumer(WORK).receive(WAIT).body == body


def close_ends_receive(connection):
    with connection.create_session() as session:
        consumer = session.create_consumer(WORK)
        closer = threading.Timer(0.02, consumer.close)
        closer.start()
        assert list(consumer) == []
        closer.join()


def run_threaded(url, **options):
    with jmsish.connect(url, **options) as connection:
        transactions(connection)
        concurrent_senders_and_callbacks(connection)
        message_larger_than_socket_buffers(connection)
        close_ends_receive(connection)


def run_failover():
    with jmsish.EmbeddedBroker() as primary, jmsish.EmbeddedBroker() as backup:
        with jmsish.connect(f"failover:({primary.listen().url},{backup.listen().url})") as connection:
            consumer = connection.create_session().create_consumer(WORK)
            primary.stop()
            with jmsish.connect(backup.url) as other:
                other.create_session().create_producer(WORK).send("after")
            assert consumer.receive(WAIT).body == "after"


def run_all(tls_url, ca_file):
    """Use a broker in another process over TLS, then brokers in this process."""
    run_threaded(tls_url, tls_ca=ca_file)
    with jmsish.EmbeddedBroker() as broker:
        run_threaded(broker.url)
        run_threaded(broker.listen().url)
    run_failover()


async def round_trip(url, **options):
    async with jmsish.aio.connect(url, **options) as connection:
        session = await connection.create_session()
        await (await session.create_producer(WORK)).send("order")
        assert (await (await session.create_consumer(WORK)).receive(WAIT)).body == "order"
