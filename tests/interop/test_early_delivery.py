"""The warning for a broker that ignores `delivery_delay`."""

from tests.interop.support import TIMEOUT, on_brokers


@on_brokers("classic-defaults")
def test_default_classic_ignores_a_delay_and_the_client_warns_once(server, connection, queue, caplog):
    session = connection.create_session()
    producer, consumer = session.create_producer(queue), session.create_consumer(queue)
    for body in "ab":
        producer.send(body, delivery_delay=3600)
        assert consumer.receive(timeout=TIMEOUT).body == body
    connection.close()
    assert sum("schedulerSupport" in text for text in caplog.messages) == 1
