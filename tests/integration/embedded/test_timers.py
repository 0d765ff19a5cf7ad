"""Every kind of timer, under every kind of clock, with and without a store.

The timers of messages follow the broker's clock, and have run before a request is answered. The timers of the network
run in real time, whatever that clock does.
"""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace

import pytest

import jmsish
from jmsish._util.time import monotonic
from jmsish.broker.common import downloads
from jmsish.broker.common.errors import Rejection
from jmsish.broker.emulation import rabbitmq_dead_letters, servicebus
from jmsish.broker.router import ingress
from jmsish.broker.router.connection import accept_link
from jmsish.broker.security import throttle
from jmsish.drivers.threads import SpinWait
from jmsish.embedded.store.sqlite import SqliteStore
from jmsish.testing import RouterNetwork, VirtualClock
from jmsish.types import Symbol
from tests.support.protocol.frames import RECEIVER, SENDER, composite
from tests.support.protocol.raw import SocketTransport
from tests.support.router.raw import raw_clients, text

TIMEOUT = 30
BRIEF = 0.02


class RealTime:
    """A broker's clock, and the way in which a test moves it."""

    clock = None
    period = BRIEF
    """The length of the timers in a test."""

    def __init__(self, stack):
        pass

    def pass_period(self):
        time.sleep(self.period * 1.5)


class VirtualTime(RealTime):
    period = 3600

    def __init__(self, stack):
        self.clock = VirtualClock()

    def pass_period(self):
        self.clock.advance(self.period * 1.5)


class CallableTime(RealTime):
    period = 3600

    def __init__(self, stack):
        self.now = time.time()
        self.clock = lambda: self.now

    def pass_period(self):
        self.now += self.period * 1.5


class FrozenTime(RealTime):
    period = 3600

    def __init__(self, stack):
        self.frozen = stack.enter_context(pytest.importorskip("freezegun").freeze_time())

    def pass_period(self):
        self.frozen.tick(self.period * 1.5)


TIMES = {"real": RealTime, "virtual": VirtualTime, "callable": CallableTime, "freezegun": FrozenTime}
replaced_clocks = pytest.mark.parametrize("times", ["virtual", "callable", "freezegun"], indirect=True)


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture(params=TIMES)
def times(request, stack):
    return TIMES[request.param](stack)


@pytest.fixture(params=["memory", "store"])
def store(request, tmp_path):
    return tmp_path if request.param == "store" else None


@pytest.fixture
def start(stack, times, store):
    def start(profile=None, **config):
        return stack.enter_context(
            jmsish.EmbeddedBroker(clock=times.clock, store=store, profile=profile, config=config)
        )

    return start


@pytest.fixture
def open_session(stack, times):
    def open_session(broker, **options):
        connection = stack.enter_context(jmsish.connect(broker.url, clock=times.clock, local_message_expiry=False))
        return connection.create_session(**options)

    return open_session


def wait_until(condition):
    deadline = monotonic() + TIMEOUT
    while not condition():
        assert monotonic() < deadline
        time.sleep(0.002)


# --- the messages' time


def test_receive_finds_a_message_whose_delay_has_ended(times, start, open_session):
    session = open_session(start())
    consumer = session.create_consumer("orders")
    session.create_producer("orders").send("order", delivery_delay=times.period)
    times.pass_period()
    assert consumer.receive_no_wait().body == "order"


def test_receive_finds_a_message_whose_redelivery_delay_has_ended(times, start, open_session):
    broker = start(queues={"orders": {"redelivery_delay": times.period}})
    session = open_session(broker, transacted=True)
    session.create_producer("orders").send("order")
    session.commit()
    consumer = session.create_consumer("orders")
    consumer.receive(TIMEOUT)
    session.rollback()
    wait_until(lambda: broker.queue("orders").redelivered)
    times.pass_period()
    assert consumer.receive_no_wait().body == "order"


@replaced_clocks
def test_receive_finds_the_last_of_many_expired_messages(times, start, open_session):
    broker = start(queues={"orders": {"expiry_address": "late"}, "late": {}})
    broker._broker.jobs.size = 1  # one message for each step
    session = open_session(broker, transacted=True)
    consumer = session.create_consumer("late", selector="number = 49")
    producer = session.create_producer("orders")
    for number in range(50):
        producer.send("order", time_to_live=times.period, properties={"number": number})
    session.commit()
    times.pass_period()
    assert consumer.receive_no_wait().body == "order"


def test_depth_leaves_out_an_expired_message(times, start, open_session):
    broker = start()
    queue = broker.declare_queue("orders")
    open_session(broker).create_producer("orders").send("order", time_to_live=times.period)
    times.pass_period()
    assert queue.depth == 0


@replaced_clocks
def test_all_expired_messages_have_reached_their_expiry_address(times, store, start, open_session):
    """They need several steps, and after a restart their bodies are only on disk."""
    broker = start(queues={"orders": {"expiry_address": "late"}, "late": {}})
    late = broker.queue("late")
    session = open_session(broker, transacted=True)
    producer = session.create_producer("orders")
    for _ in range(250):
        producer.send("order", time_to_live=times.period)
    session.commit()
    if store:
        broker.restart()
    times.pass_period()
    assert late.depth == 250


@pytest.mark.parametrize("setting", ["transaction_timeout", "transaction_idle_timeout"])
def test_commit_is_too_late_for_its_transaction(times, start, open_session, setting):
    session = open_session(start(policy={setting: times.period}), transacted=True)
    session.create_producer("orders").send("order")
    session.create_consumer("other")  # a round trip, so that the broker has the send
    times.pass_period()
    with pytest.raises(jmsish.TransactionRolledBackError, match="longer than"):
        session.commit()


def test_freeze_has_expired(times, start):
    broker = start(exchanges={"events": {"type": "fanout"}})
    with pytest.raises(jmsish.FreezeExpiredError), broker.freeze("events", max_hold=times.period):
        times.pass_period()


def test_freeze_has_stopped_waiting_for_another(times, start):
    broker = start(exchanges={"events": {"type": "fanout"}})

    def freeze():
        with broker.freeze("events", timeout=times.period):
            pass

    with ThreadPoolExecutor() as pool, broker.freeze("events", max_hold=times.period + 10 * 3600):
        waiting = pool.submit(freeze)
        wait_until(lambda: waiting.done() or len(broker._broker.freezes._by_owner) == 2)
        times.pass_period()
        broker.queues()  # only a request shows the broker that a plain clock has jumped
        assert isinstance(waiting.exception(TIMEOUT), jmsish.FreezeTimeoutError)


def test_dynamic_queue_ends_with_its_last_link(start):
    """Its timer is due at once, so it must run although the clock stands still."""
    broker = start()
    target = composite("target", dynamic=True, dynamic_node_properties={Symbol("auto-delete"): True})
    with raw_clients(broker.url) as [client]:
        fields = {"source": composite("source"), "target": target, "initial_delivery_count": 0}
        client.send_frame("attach", name="creator", handle=0, role=SENDER, **fields)
        client.expect("attach")
        [queue] = broker.queues()
        client.attach(queue.name, 1, RECEIVER)
        for handle in (0, 1):
            assert len(broker.queues()) == 1
            client.send_frame("detach", handle=handle, closed=True)
            client.expect("detach", skip=("flow",))
        assert broker.queues() == []


def test_detached_subscription_has_expired(times, start):
    broker = start()
    seconds = max(times.period, 1)  # the protocol's unit
    source = composite("source", address="topic://news", timeout=seconds, expiry_policy="link-detach", durable=1)
    with raw_clients(broker.url) as [client]:
        client.send_frame("attach", name="news", handle=0, role=RECEIVER, source=source, target=composite("target"))
        client.expect("attach")
        assert len(broker.subscriptions()) == 1
        client.send_frame("detach", handle=0, closed=False)
        client.expect("detach", skip=("flow",))
        times.period = seconds / 1.4
        times.pass_period()
        assert broker.subscriptions() == []


def test_receive_finds_a_dead_letter_that_rabbitmq_has_expired(times, start, open_session):
    broker = start("rabbitmq")
    with jmsish.JMSTemplate(broker.url) as jms:
        jms.declare_queue("orders")
        arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "orders"}
        jms.declare_queue("waiting", arguments={"x-message-ttl": int(times.period * 1000), **arguments})
    session = open_session(broker)
    consumer = session.create_consumer("orders")
    session.create_producer("waiting").send("order")
    times.pass_period()
    assert consumer.receive_no_wait().body == "order"


def test_rabbitmq_has_retried_a_dead_letter(times, start, monkeypatch):
    monkeypatch.setattr(rabbitmq_dead_letters, "_RETRY_SECONDS", times.period)
    broker = start("rabbitmq")
    arguments = {"x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish"}
    with jmsish.JMSTemplate(broker.url) as jms:
        jms.declare_exchange("dead", "fanout")
        jms.declare_queue("failed")
        jms.declare_queue("orders", arguments={"x-dead-letter-exchange": "dead", **arguments})
        jms.send("orders", "order", time_to_live=times.period)
        times.pass_period()
        wait_until(lambda: broker.queue("orders").delayed)
        jms.bind_queue("failed", "dead")
    failed = broker.queue("failed")
    times.pass_period()
    assert failed.depth == 1


def test_service_bus_lock_has_expired(times, start, open_session, monkeypatch):
    monkeypatch.setattr(servicebus, "_LOCK_SECONDS", times.period)
    broker = start("servicebus", queues={"orders": {}})
    broker._broker.nodes.emulation = replace(broker._broker.nodes.emulation, link_idle_timeout=0)
    queue = broker.queue("orders")
    open_session(broker).create_producer("orders").send("order")
    with raw_clients(broker.url) as [client]:
        client.receiver("orders", credit=1)
        client.read_message()
        times.pass_period()
        assert queue.available == 1


def test_service_bus_has_detached_an_idle_link(times, start):
    broker = start("servicebus", queues={"orders": {}})
    broker._broker.nodes.emulation = replace(broker._broker.nodes.emulation, link_idle_timeout=times.period)
    queue = broker.queue("orders")
    with raw_clients(broker.url) as [client]:
        client.attach("orders", 0, RECEIVER)
        times.pass_period()
        assert queue.consumer_count == 0


@pytest.mark.parametrize("store", ["store"], indirect=True)
@pytest.mark.parametrize("times", ["virtual"], indirect=True)
def test_advance_does_not_wait_for_a_disk_that_fails(times, start, open_session, monkeypatch):
    def fail_to_read(store, body_ids):
        raise OSError("the disk is broken")

    broker = start(queues={"orders": {"expiry_address": "late"}, "late": {}})
    open_session(broker).create_producer("orders").send("order", time_to_live=times.period)
    broker.restart()
    with monkeypatch.context() as patch:
        patch.setattr(SqliteStore, "read", fail_to_read)
        times.pass_period()
        assert broker.queue("late").depth == 0
    broker.queue("late").wait_for_depth(1, TIMEOUT)


# --- the network's time


def test_socket_stops_spinning(times):
    """A thread that spins until its next input runs no timer, and lets no timeout end."""
    polls = []

    def find_nothing(timeout):
        polls.append(timeout)
        assert len(polls) <= 2
        time.sleep(BRIEF)  # longer than any spin
        return []

    assert SpinWait().poll(find_nothing) == []


def test_throttled_login_is_answered(start, monkeypatch):
    monkeypatch.setattr(throttle, "FREE_FAILURES", 1)
    monkeypatch.setattr(throttle, "FIRST_DELAY", BRIEF)
    url = start(users={"shop": {"password": "right"}}).listen().url
    options = {"username": "shop", "sasl_mechanisms": ["PLAIN"], "connect_timeout": TIMEOUT}
    with pytest.raises(jmsish.JMSSecurityError):
        jmsish.connect(url, password="wrong", **options)
    jmsish.connect(url, password="right", **options).close()


def test_silent_peer_is_disconnected(start):
    listener = start(limits={"opening_timeout": BRIEF}).listen()
    transport = SocketTransport(listener.host, listener.port, TIMEOUT)
    while data := transport.read():
        pass
    transport.drop()
    assert data == b""


@pytest.mark.parametrize("store", ["store"], indirect=True)
def test_download_stops_waiting_for_a_consumer_that_does_not_read(start, open_session, monkeypatch):
    monkeypatch.setattr(downloads, "WAIT_SECONDS", BRIEF)
    monkeypatch.setattr("jmsish.embedded.broker.available_memory", lambda: 4 << 20)
    monkeypatch.setattr("jmsish.broker.common.memory_budget._MESSAGE_COPIES", 1)
    broker = start(limits={"max_memory": 4 << 20})
    session = open_session(broker)
    for name in ("unread", "read"):
        session.create_producer(name).send(bytes(1_200_000))
    with raw_clients(broker.url, window=1) as [stalled]:
        stalled.attach("unread", 0, RECEIVER)
        stalled.flow(1, window=1)
        stalled.read_transfer()
        assert session.create_consumer("read").receive(TIMEOUT) is not None


def test_connector_tries_again(times, stack):
    broker = jmsish.EmbeddedBroker()
    network = stack.enter_context(RouterNetwork("A", clock=times.clock))
    connector = network["A"].connector(broker.url)
    wait_until(lambda: connector.error)
    stack.enter_context(broker)
    wait_until(lambda: connector.is_up)


def test_router_tries_a_refused_link_again(times, monkeypatch):
    monkeypatch.setattr(ingress, "RETRY_DELAY", BRIEF)
    refusals = [Rejection("amqp:resource-limit-exceeded", "not now")]

    def refuse_once(connection, link):
        if connection.is_neighbour and link.remote_target.address == "orders" and refusals:
            raise refusals.pop()
        return accept_link(connection, link)

    with RouterNetwork("A-B", clock=times.clock) as network:
        monkeypatch.setattr("jmsish.broker.router.connection.accept_link", refuse_once)
        with raw_clients(network["A"].url, network["B"].url) as [sender, receiver]:
            receiver.receiver("orders", credit=1)
            sender.sender("orders")
            sender.post(text("refused"))
            sender.expect("flow", skip=("flow", "disposition"), link_credit=0)
            sender.expect("flow", skip=("flow", "disposition"), link_credit=lambda credit: bool(credit))
            sender.post(text("order"))
            assert receiver.read_message().endswith(b"order")


def test_router_withdraws_credit_after_a_route_is_lost(times, monkeypatch):
    monkeypatch.setattr(ingress, "LINGER", BRIEF)
    with RouterNetwork("A-B", clock=times.clock) as network:
        with raw_clients(network["A"].url, network["B"].url) as [sender, receiver]:
            receiver.receiver("orders", credit=1)
            sender.sender("orders")
            network.kill("B")
            sender.expect("flow", skip=("flow",), link_credit=0)
