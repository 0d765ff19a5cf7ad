"""RabbitMQ streams: offsets, and resuming after a reconnect."""

import time
from contextlib import closing, contextmanager

import pytest

import jmsish
from jmsish import AcknowledgeMode
from tests.interop.support import RABBITMQ, TIMEOUT, extended, fill, on_brokers, wait_until
from tests.support.relay import Relay
from tests.support.supervision import run_worker_command

streams = on_brokers("rabbitmq:stream")


class Network(Relay):
    is_down = False

    def reach(self, near):
        return None if self.is_down else super().reach(near)

    @contextmanager
    def outage(self):
        self.is_down = True
        self.cut()
        yield
        self.is_down = False


@pytest.fixture
def network(server):
    with closing(Network(("127.0.0.1", server.port))) as network:
        yield network


def publish(server, queue, numbers):
    fill(server.url, queue, [str(number) for number in numbers])


def take(consumer, count):
    return [consumer.receive(timeout=TIMEOUT) for _ in range(count)]


def numbers(messages):
    return [int(message.body) for message in messages]


@streams
@pytest.mark.parametrize("start", [0, 3])
def test_numeric_start_and_offsets(server, queue, start):
    publish(server, queue, range(5))
    with jmsish.connect(f"{server.url}?jms.rabbitmq_stream_offset={start}") as connection:
        messages = take(connection.create_session().create_consumer(queue), 5 - start)
    assert numbers(messages) == list(range(start, 5))
    assert [message.annotations["x-stream-offset"] for message in messages] == list(range(start, 5))


@on_brokers("rabbitmq:stream", *RABBITMQ)
def test_a_stream_is_recognised_before_its_first_message(server, connection, queue):
    consumer = connection.create_session().create_consumer(queue)
    assert consumer._core.redelivery.reads_stream == (server.queue_type == "stream")


@streams
@pytest.mark.parametrize("start", ["next", "first"])
@pytest.mark.parametrize(("mode", "resumed"), [("AUTO", 10), ("NONE", 10), ("CLIENT", 7)])
def test_failover_resumes_where_the_consumer_stopped(server, network, queue, start, mode, resumed):
    with jmsish.connect(f"failover:({network.url})", rabbitmq_stream_offset=start) as connection:
        consumer = connection.create_session(acknowledge_mode=AcknowledgeMode[mode]).create_consumer(queue)
        publish(server, queue, range(10))
        take(consumer, 7)[-1].acknowledge()
        assert numbers(take(consumer, 3)) == [7, 8, 9]
        with network.outage():
            publish(server, queue, range(10, 20))
        publish(server, queue, range(20, 30))
        assert numbers(take(consumer, 30 - resumed)) == list(range(resumed, 30))
        assert consumer.receive_no_wait() is None


@streams
@pytest.mark.parametrize("start", ["next", "first"])
@pytest.mark.parametrize("url", ["{}", "failover:({})"])
def test_worker_handles_each_message_once_across_an_outage(server, network, queue, start, url):
    worker, handled = jmsish.Worker(url.format(network.url), rabbitmq_stream_offset=start), []

    @worker.listener(queue)
    def handle(body: str):
        handled.append(int(body))

    with worker:
        publish(server, queue, range(10))
        wait_until(lambda: worker.health.processed == 10, "the first messages")
        with network.outage():
            publish(server, queue, range(10, 20))
        publish(server, queue, range(20, 30))
        wait_until(lambda: 29 in handled, "the last message")
    assert handled == list(range(30))


@streams
def test_worker_gets_the_messages_of_an_outage_before_its_first_message(server, network, queue):
    worker, handled = jmsish.Worker(network.url), []
    worker.listener(queue)(lambda message: handled.append(int(message.body)))
    with worker:
        with network.outage():
            publish(server, queue, range(3))
        wait_until(lambda: len(handled) >= 3, "the messages of the outage")
    assert handled == [0, 1, 2]


@streams
@pytest.mark.extended
@pytest.mark.parametrize("skew", [-300, 0, 300])
def test_early_reconnect_replays_no_history_whatever_the_clients_clock_says(server, network, queue, skew):
    publish(server, queue, range(3))
    time.sleep(3)  # An age has whole seconds, so these messages must be older than its margin.
    with jmsish.connect(f"failover:({network.url})", clock=lambda: time.time() + skew) as connection:
        consumer = connection.create_session().create_consumer(queue)
        with network.outage():
            publish(server, queue, range(3, 6))
        assert numbers(take(consumer, 3)) == [3, 4, 5]


@streams
@pytest.mark.parametrize("start", ["next", *extended(5)])
def test_worker_gets_every_message_of_a_recreated_stream(server, queue, start):
    worker, handled = jmsish.Worker(server.url, rabbitmq_stream_offset=start), []
    worker.listener(queue)(lambda message: handled.append(int(message.body)))
    with worker:
        publish(server, queue, range(10))
        wait_until(lambda: 9 in handled, "the old messages")
        handled.clear()
        server.delete_queue(queue.name)
        server.declare_queue(queue.name)
        publish(server, queue, range(100, 103))
        wait_until(lambda: 102 in handled, "the new messages")
    assert handled == [100, 101, 102]


@streams
def test_worker_refuses_concurrency_on_a_stream(server, queue):
    publish(server, queue, range(10))
    worker, handled = jmsish.Worker(server.url, rabbitmq_stream_offset="first"), []

    @worker.listener(queue, concurrency=4)
    def handle(body: str):
        handled.append(body)

    with pytest.raises(jmsish.UnsupportedFeatureError, match="concurrency=1"), worker:
        pass
    assert handled == []


@streams
def test_worker_command_refuses_processes_on_a_stream(server, queue, tmp_path):
    publish(server, queue, range(10))
    code = f"import jmsish\nworker = jmsish.Worker()\nworker.listener('{queue}')(lambda body: open('handled', 'w'))\n"
    (tmp_path / "tasks.py").write_text(code)
    url = f"{server.url}?jms.rabbitmq_stream_offset=first"
    with run_worker_command(tmp_path, url, "tasks", "--processes", "2") as command:
        assert command.wait() == 1
    assert "use concurrency=1 and one process" in command.log
    assert not (tmp_path / "handled").exists()


@streams
def test_two_consumers_in_one_session_each_get_every_message(server, queue):
    publish(server, queue, range(60))
    with jmsish.connect(server.url, rabbitmq_stream_offset="first") as connection:
        session = connection.create_session()
        first = session.create_consumer(queue)
        take(first, 40)
        second = session.create_consumer(queue)
        assert numbers(take(second, 60)) == list(range(60))
        assert numbers(take(first, 20)) == list(range(40, 60))
