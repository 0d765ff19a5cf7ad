"""On Artemis, the next consumer or session gets what the last one has left in order, whatever its size."""

import random
import socket
import time
import uuid
from contextlib import ExitStack, closing

import pytest

import jmsish
from jmsish import AcknowledgeMode, DeliveryMode
from tests.generated.accounting.changing_consumers import forward_through_changing_consumers
from tests.interop.support import TIMEOUT, on_brokers, wait_until
from tests.interop.test_live_order import ROUNDS
from tests.support.relay import UP, Relay

pytestmark = [on_brokers("artemis"), pytest.mark.timeout(700 + ROUNDS)]

GROUP = {"JMSXGroupID": "g"}


def leave_unacknowledged(session, consumer, send):
    send("old")
    assert consumer.receive(TIMEOUT).body == "old"


def close_consumer_first(session, consumer, send):
    leave_unacknowledged(session, consumer, send)
    consumer.close()


def recover(session, consumer, send):
    leave_unacknowledged(session, consumer, send)
    session.recover()


def recover_after_the_close(session, consumer, send):
    close_consumer_first(session, consumer, send)
    session.recover()


def close_before_finishing(session, consumer, send):
    send("done")
    send("old")
    message = consumer.receive(TIMEOUT)
    wait_until(lambda: consumer._core.buffer, "the prefetched message")
    consumer.close()
    session.commit() if session.transacted else message.acknowledge()


@pytest.mark.parametrize("properties", [{}, GROUP], ids=["plain", "grouped"])
@pytest.mark.parametrize(
    ("way", "transacted", "prefetch"),
    [
        (leave_unacknowledged, False, 1000),
        (close_consumer_first, False, 1000),
        (recover, False, 0),
        (recover_after_the_close, False, 1000),
        (close_before_finishing, False, 1000),
        (close_before_finishing, True, 1000),
    ],
)
def test_new_message_does_not_overtake_what_an_earlier_session_has_left(
    server, connection, way, transacted, prefetch, properties
):
    jitter, orders = random.Random(1), set()
    with jmsish.connect(server.url) as sending:
        for _ in range(min(ROUNDS // 2, 200)):
            # A new queue is in direct delivery.
            queue = server.create_queue()
            with sending.create_session() as other, other.create_producer(queue) as producer:

                def send(body, producer=producer):
                    producer.send(body, properties=properties, delivery_mode=DeliveryMode.NON_PERSISTENT)

                with connection.create_session(transacted, AcknowledgeMode.CLIENT) as session:
                    consumer = session.create_consumer(queue, prefetch=prefetch)
                    assert consumer.receive_no_wait() is None
                    way(session, consumer, send)
                with connection.create_session() as session:
                    # Without a prefetch, the first credit is written by the receive, just after the send.
                    consumer = session.create_consumer(queue, prefetch=0)
                    send("new")
                    until = time.perf_counter() + jitter.random() / 10_000
                    while time.perf_counter() < until:
                        pass
                    orders.add(tuple(consumer.receive(TIMEOUT).body for _ in range(2)))
    assert orders == {("old", "new")}


@pytest.mark.parametrize("prefetch", [0, 1000])
def test_waiting_session_gets_the_unacknowledged_messages_of_a_closing_one_in_order(server, connection, prefetch):
    orders = set()
    with jmsish.connect(server.url) as standby:
        for _ in range(5):
            queue = server.create_queue()
            send(connection, queue, "abcd")
            with standby.create_session() as waiting:
                with connection.create_session(acknowledge_mode=AcknowledgeMode.CLIENT) as session:
                    consumer = session.create_consumer(queue, prefetch=prefetch)
                    assert all(consumer.receive(TIMEOUT) for _ in range(4))
                    successor = waiting.create_consumer(queue)
                    waiting.create_producer(queue).close()  # The broker then has the successor's credit.
                orders.add("".join(successor.receive(TIMEOUT).body for _ in range(4)))
    assert orders == {"abcd"}


class Gate(Relay):
    """Runs an action before it passes on a chosen write of the client."""

    def __init__(self, server):
        super().__init__(("127.0.0.1", server.port))
        self._countdown, self._actions = 0, []

    def relay(self, source, sink, direction):
        while data := source.recv(65536):
            if direction == UP and self._actions:
                self._countdown -= 1
                if not self._countdown:
                    self._act()
            sink.sendall(data)
        sink.shutdown(socket.SHUT_WR)

    def _act(self):
        try:
            action = self._actions.pop()
        except IndexError:
            return
        action()

    def poll(self, consumer, write, action):
        """Poll, and run the action before that write or else afterwards. Return the bodies that the poll has got."""
        self._countdown, self._actions = write, [action]
        message = consumer.receive_no_wait()
        self._act()
        return [] if message is None else [message.body]


def send(connection, queue, bodies, **options):
    with connection.create_session(transacted=True) as session:
        producer = session.create_producer(queue)
        for body in bodies:
            producer.send(body, **options)
        session.commit()


@pytest.fixture
def gate(server):
    with closing(Gate(server)) as gate:
        yield gate


@pytest.fixture
def siblings(gate, connection, queue):
    """Return two consumers of one session behind the gate, which share their link."""
    with jmsish.connect(f"failover:({gate.url})") as gated:
        session = gated.create_session()
        first, second = session.create_consumer(queue), session.create_consumer(queue)
        send(connection, queue, ["start"])
        assert first.receive(TIMEOUT).body == "start"
        session.create_producer(queue).close()  # The acknowledgement is then written.
        yield first, second


each_write = pytest.mark.parametrize("write", range(1, 3))


@each_write
@pytest.mark.parametrize(("count", "size"), [(100, 0), (4, 300_000)], ids=["burst", "large"])
def test_messages_that_arrive_during_a_poll_keep_their_order(gate, siblings, connection, queue, write, count, size):
    first, second = siblings
    bodies = [f"{number} {'x' * size}" for number in range(count)]
    received = gate.poll(first, write, lambda: send(connection, queue, bodies))
    received += [second.receive(TIMEOUT).body for _ in range(count - len(received))]
    assert [body.split()[0] for body in received] == [str(number) for number in range(count)]


@each_write
def test_poll_that_loses_its_connection_still_gets_a_waiting_message(gate, siblings, connection, queue, write):
    first, _ = siblings

    def cut_and_send():
        gate.cut()
        send(connection, queue, ["waiting"])

    assert (gate.poll(first, write, cut_and_send) or [first.receive(TIMEOUT).body]) == ["waiting"]


@pytest.mark.parametrize("has_groups", [False, True], ids=["plain", "grouped"])
def test_changing_consumers_forward_each_message_once_and_in_order(server, has_groups):
    for seed in range(min(ROUNDS // 10, 50)):
        source, target = server.create_queue(), server.create_queue()
        forward_through_changing_consumers(server.url, source, target, seed, has_groups=has_groups)


@pytest.mark.parametrize("size", [60_000, 80_000, 100_000, 200_000])
@pytest.mark.parametrize("successor", ["equal", "grouped", "selector", "session"])
def test_large_backlog_keeps_its_order_through_closes_before_the_commit(server, connection, successor, size):
    chance = random.Random(size)
    for _ in range(min(ROUNDS // 15, 30)):
        queue, received = server.create_queue(), []
        bodies = [str(number).ljust(size if number % 3 == 2 else 1) for number in range(24)]
        send(connection, queue, bodies, properties=GROUP if successor == "grouped" else {})
        with ExitStack() as stack:
            sessions = []
            while len(received) < len(bodies):
                if successor == "session" or not sessions:
                    sessions.append(stack.enter_context(connection.create_session(transacted=True)))
                selector = f"JMSPriority < {10 + len(received)}" if successor == "selector" else None
                with sessions[-1].create_consumer(queue, selector, prefetch=chance.choice([5, 1000])) as consumer:
                    count = min(chance.randint(1, 6), len(bodies) - len(received))
                    received += [int(consumer.receive(TIMEOUT).body) for _ in range(count)]
            for session in sessions:
                session.commit()
        assert received == list(range(len(bodies)))


def declare(server, **arguments):
    queue = jmsish.Queue(uuid.uuid4().hex)
    with jmsish.JMSTemplate(server.url) as template:
        template.declare_queue(queue, arguments={name.replace("_", "-"): each for name, each in arguments.items()})
    return queue


def test_close_before_the_commit_moves_no_group(server, connection):
    queue = declare(server, group_rebalance=True)
    competitor = connection.create_session().create_consumer(queue, prefetch=0)
    with connection.create_session(transacted=True).create_consumer(queue) as consumer:
        send(connection, queue, ["m1"], properties=GROUP)
        assert consumer.receive(TIMEOUT).body == "m1"
    send(connection, queue, ["m2"], properties=GROUP)
    assert competitor.receive_no_wait() is None


def test_successor_gets_the_unread_messages_of_a_group_that_the_queue_reassigns(server, connection):
    queue, session = declare(server, group_rebalance=True), connection.create_session(transacted=True)
    send(connection, queue, "abc", properties=GROUP)
    with session.create_consumer(queue) as consumer:
        assert consumer.receive(TIMEOUT).body == "a"
    successor = session.create_consumer(queue)
    assert [successor.receive(TIMEOUT).body for _ in range(2)] == ["b", "c"]


def test_message_that_ends_its_group_is_free_before_the_commit(connection, queue):
    send(connection, queue, "a", properties=GROUP)
    send(connection, queue, "b", properties=GROUP | {"JMSXGroupSeq": -1})
    with connection.create_session(transacted=True).create_consumer(queue) as consumer:
        assert consumer.receive(TIMEOUT).body == "a"
        wait_until(lambda: consumer._core.buffer, "the prefetch")
    assert connection.create_session().create_consumer(queue).receive(TIMEOUT).body == "b"


def test_equal_consumers_count_as_one_toward_the_consumers_before_dispatch(server, connection):
    queue, session = declare(server, consumers_before_dispatch=2), connection.create_session()
    consumers = [session.create_consumer(queue) for _ in range(2)]
    send(connection, queue, "a")
    assert [each.receive_no_wait() for each in consumers * 2] == [None] * 4


def test_equal_consumers_count_as_one_toward_the_queues_limit(server, connection):
    queue, session = declare(server, max_consumers=1), connection.create_session()
    first, second = session.create_consumer(queue), session.create_consumer(queue)
    for body in "ab":
        send(connection, queue, body)
        assert first.receive(TIMEOUT).body == body
        assert second.receive_no_wait() is None
