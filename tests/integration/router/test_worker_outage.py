"""A worker behind the bundled router, while the path to its broker is down."""

import threading

import pytest

import jmsish
from jmsish.testing import RouterNetwork
from tests.interop.support import TIMEOUT, wait_until


@pytest.fixture
def network(broker):
    with RouterNetwork("EA1-INT.A", routes={"work.": ("INT.A", broker.url)}) as network:
        yield network


def refusal(session):
    attached = session._core.controller.attached
    return attached.exception() if attached.done() else None


def cut_off(network):
    network.kill("INT.A")
    wait_until(lambda: not network["EA1"].router.link_routes, "the edge to forget the link route")


def test_an_output_is_committed_once_if_the_path_fails_during_the_handler(broker, network):
    worker, reached, resume = jmsish.Worker(network["EA1"].url), threading.Event(), threading.Event()

    @worker.listener("work.in")
    def forward(body: str, context):
        reached.set()
        resume.wait(TIMEOUT)
        context.send("work.out", body)

    with jmsish.JMSTemplate(broker.url) as jms:
        jms.send("work.in", "order")
    with worker:
        assert reached.wait(TIMEOUT)
        network.kill("INT.A")
        network.revive("INT.A")
        network.wait()
        resume.set()
        broker.queue("work.in").wait_for_depth(0, TIMEOUT)
    assert broker.queue("work.out").depth == 1


def test_a_transacted_consumer_outlives_the_outage(broker, network):
    with jmsish.connect(network["EA1"].url) as connection:
        session = connection.create_session(transacted=True)
        consumer = session.create_consumer("work.in")
        network.kill("INT.A")
        # The edge forgets the link route, which it had learned from the other router, and refuses each reattach.
        wait_until(lambda: "transactions are unavailable at the moment" in str(refusal(session)), "a refusal")
        network.revive("INT.A")
        network.wait()
        with jmsish.JMSTemplate(broker.url) as jms:
            jms.send("work.in", "order")
        assert consumer.receive(timeout=TIMEOUT).body == "order"
        session.commit()
    assert broker.queue("work.in").depth == 0


def test_a_new_worker_runs_after_the_last_link_route_has_gone(network):
    cut_off(network)
    worker = jmsish.Worker(network["EA1"].url)
    bodies = []

    @worker.listener("direct")
    def record(body: str):
        bodies.append(body)

    with worker, jmsish.JMSTemplate(network["EA1"].url, send_timeout=TIMEOUT) as jms:
        assert worker.health.healthy
        jms.send("direct", "order")
    assert bodies == ["order"]


def test_a_worker_that_starts_during_the_outage_uses_transactions_afterwards(broker, network):
    cut_off(network)
    worker = jmsish.Worker(network["EA1"].url)

    @worker.listener("work.in")
    def forward(body: str, context):
        context.send("work.out", body)

    with worker, jmsish.JMSTemplate(broker.url) as jms:
        jms.send("work.in", "order")
        network.revive("INT.A")
        broker.queue("work.in").wait_for_depth(0, TIMEOUT)
        assert worker.health.transactional
    assert broker.queue("work.out").depth == 1
