"""A clean close repeats nothing on a busy quorum queue, and a queue that never answers only makes it time out.

RabbitMQ keeps a session's outcomes to itself once 32 of its commands to the queue are unconfirmed. It passes them on
at a detach, and drops them at the session's end.
"""

import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext

import pytest

import jmsish
from jmsish import AcknowledgeMode
from tests.interop.brokers import rabbitmq_cluster
from tests.interop.support import TIMEOUT, drain_queue, extended, fill, on_brokers, wait_until
from tests.support.app import blocking_api, take
from tests.support.engine.markers import needs_proton

BODIES = [str(number) for number in range(100)]


def receive_all(session, queue, consumer_count=1):
    """Receive every message, through consumers that have no credit afterwards. A close would wait for their drain."""
    consumers = [session.create_consumer(queue, prefetch=0) for _ in range(consumer_count)]
    return [consumer.receive(TIMEOUT) for consumer in consumers for _ in range(len(BODIES) // consumer_count)]


def interleave(items):
    """Return an order in which acknowledgements cannot be merged into ranges, each of which is one command."""
    return items[::2] + items[1::2]


def list_remaining(url, queue):
    fill(url, queue, ["marker"])
    return drain_queue(url, queue, 1)


@on_brokers("rabbitmq:quorum")
@pytest.mark.parametrize(
    ("closed", "consumer_count"), [("connection", 4), pytest.param("session", 1, marks=pytest.mark.extended)]
)
def test_close_beside_a_paused_leader_repeats_nothing(server, connection, queue, closed, consumer_count):
    fill(server.url, queue, BODIES)
    session = connection.create_session(acknowledge_mode=AcknowledgeMode.INDIVIDUAL)
    messages = receive_all(session, queue, consumer_count)
    with ThreadPoolExecutor(1) as pool, server.pause_leader(queue.name):
        for message in interleave(messages):
            message.acknowledge()
        closing = pool.submit({"connection": connection, "session": session}[closed].close)
    closing.result()
    assert list_remaining(server.url, queue) == ["marker"]


@on_brokers(*extended("rabbitmq:quorum"))
@pytest.mark.parametrize("engine", ["native", pytest.param("proton", marks=needs_proton)])
def test_session_can_begin_while_another_waits_for_its_queue(server, queue, engine):
    """RabbitMQ would ignore a begin on the channel of the waiting session."""
    fill(server.url, queue, ["order"])
    with jmsish.connect(server.url, engine=engine, close_timeout=3) as connection:
        session = connection.create_session()
        assert session.create_consumer(queue, prefetch=0).receive(TIMEOUT).body == "order"
        with server.pause_leader(queue.name):
            with pytest.raises(jmsish.OperationTimeoutError):
                session.close()
            connection.create_session().create_producer(server.create_queue()).send("invoice")


@on_brokers(*extended("rabbitmq:quorum"))
@pytest.mark.parametrize("closed", ["session", "connection"])
def test_close_raises_if_the_end_of_another_queue_has_dropped_its_acknowledgements(server, connection, queue, closed):
    doomed = f"{queue.name}.doomed"
    server.declare_queue(doomed, queue_type="classic")
    fill(server.url, doomed, ["order"])
    fill(server.url, queue, BODIES)
    session = connection.create_session(acknowledge_mode=AcknowledgeMode.INDIVIDUAL)
    assert session.create_consumer(doomed, prefetch=0).receive(TIMEOUT)
    messages = receive_all(session, queue)
    other_session = connection.create_session()
    server.end_at_next_request(doomed)
    with server.pause_leader(queue.name):
        for message in interleave(messages):
            message.acknowledge()
        with pytest.raises(jmsish.JMSError, match=f"{queue.name} can be delivered again"):
            {"connection": connection, "session": session}[closed].close()
    assert other_session._core.failure is None
    assert len(list_remaining(server.url, queue)) > 1


@contextmanager
def stopping_worker(api, url, queue, **options):
    """Yield a worker that is stopping with every message in a handler, and a function that lets the handlers return."""
    started, gates = [], {body: threading.Event() for body in BODIES}

    def handle(body: str):
        started.append(body)
        assert gates[body].wait(TIMEOUT)

    def finish_handlers():
        for body in interleave(BODIES):
            gates[body].set()

    with blocking_api(api) as app:
        worker = app.Worker(url, **options)
        worker.listener(queue, concurrency=len(BODIES))(handle)
        with worker:
            try:
                wait_until(lambda: len(started) == len(BODIES), "the handlers")
                with pytest.raises(jmsish.OperationTimeoutError):
                    worker.stop(0.01)
                yield worker, finish_handlers
            finally:
                finish_handlers()


@on_brokers("rabbitmq:quorum")
@pytest.mark.parametrize("api", ["aio", *extended("sync")])
def test_workers_stop_beside_a_paused_leader_repeats_nothing(server, queue, api):
    fill(server.url, queue, BODIES)
    with stopping_worker(api, server.url, queue) as (worker, finish_handlers), server.pause_leader(queue.name):
        finish_handlers()
        wait_until(lambda: worker.health.processed == len(BODIES), "the acknowledgements")
    assert list_remaining(server.url, queue) == ["marker"]


def leave_some_unacknowledged(connection, queue):
    """Return a session that has acknowledged 55 messages, received five more, prefetched some, and has credit left."""
    session = connection.create_session(acknowledge_mode=AcknowledgeMode.INDIVIDUAL)
    consumer = session.create_consumer(queue)
    for number in range(60):
        message = consumer.receive(TIMEOUT)
        if number < 55:
            message.acknowledge()
    return session


def check_returned(url, queue, count):
    returned = take(url, queue, count)
    assert [message.body for message in returned] == BODIES[55 : 55 + count]
    assert [message.delivery_count for message in returned[:5]] == [2] * 5
    assert max(message.delivery_count for message in returned) == 2


@on_brokers("rabbitmq:quorum", *extended("rabbitmq:classic"))
@pytest.mark.parametrize("backlog", [62, 100])
def test_close_returns_the_other_messages_in_order_and_counts_one_delivery(server, connection, queue, backlog):
    fill(server.url, queue, BODIES[:backlog])
    leave_some_unacknowledged(connection, queue).close()
    check_returned(server.url, queue, backlog - 55)


@on_brokers(*extended("rabbitmq:quorum"))
def test_close_that_times_out_returns_them_likewise(server, queue):
    """The drain does not finish, so the client returns nothing itself, and the detach returns everything."""
    fill(server.url, queue, BODIES[:62])
    with jmsish.connect(server.url, close_timeout=1) as connection:
        session = leave_some_unacknowledged(connection, queue)
        with server.pause_leader(queue.name), pytest.raises(jmsish.OperationTimeoutError):
            session.close()
        check_returned(server.url, queue, 7)


@pytest.fixture(scope="class")
def nodes(tmp_path_factory):
    with rabbitmq_cluster(tmp_path_factory.mktemp("cluster")) as nodes:
        yield nodes


@pytest.mark.extended
class TestCluster:
    """The first node leads each queue, and the client is connected to the last."""

    @pytest.fixture
    def queue(self, nodes):
        queue = nodes[0].create_queue()

        def is_led_by_the_first_node():
            state = nodes[0].manage("GET", f"queues/%2F/{queue.name}")
            return len(state.get("members", ())) == 3 and state["leader"] == nodes[0].node_name

        wait_until(is_led_by_the_first_node, "three replicas")
        fill(nodes[2].url, queue, BODIES)
        return queue

    @contextmanager
    def without_majority(self, nodes):
        for node in nodes[:2]:
            node.kill()
        try:
            yield
        finally:
            for node in nodes[:2]:
                node.start()

    @pytest.mark.parametrize("api", ["sync", "aio"])
    def test_workers_stop_beside_a_paused_node_repeats_nothing(self, nodes, queue, api):
        with stopping_worker(api, nodes[2].url, queue) as (_, finish_handlers):
            nodes[0].send_signal(signal.SIGSTOP)
            # The pause ends before the other nodes would elect a new leader.
            resumption = threading.Timer(0.4, nodes[0].send_signal, [signal.SIGCONT])
            resumption.start()
            finish_handlers()
        resumption.join()
        assert list_remaining(nodes[2].url, queue) == ["marker"]

    @pytest.mark.parametrize("api", ["sync", "aio"])
    def test_worker_stops_although_its_queue_has_no_leader(self, nodes, queue, api):
        with stopping_worker(api, nodes[2].url, queue, close_timeout=1) as (worker, finish_handlers):
            with self.without_majority(nodes):
                finish_handlers()
                worker.stop(TIMEOUT / 4)  # RabbitMQ itself gives up on a detach only later
        assert worker.health.processed == len(BODIES)

    @pytest.mark.parametrize("has_received", [True, False])
    def test_close_without_a_leader_times_out_if_it_has_outcomes_to_confirm(self, nodes, queue, has_received):
        connection = jmsish.connect(nodes[2].url, close_timeout=3)
        consumer = connection.create_session().create_consumer(queue, prefetch=0)
        if has_received:
            assert consumer.receive(TIMEOUT).body == "0"
        with self.without_majority(nodes):
            with pytest.raises(jmsish.OperationTimeoutError) if has_received else nullcontext():
                connection.close()
        assert connection.is_closed
