"""Small helpers shared by the interoperability tests."""

import os
import time
from pathlib import Path

import pytest

import jmsish

ROOT = Path(__file__).resolve().parents[2]
PEERS = Path(__file__).parent / "peers"
RESULTS = Path(__file__).parent / "results.md"
TIMEOUT = 60.0
"""Seconds to wait for an expected event. Only a failing test waits this long."""

SETTINGS = os.environ.get("JMSISH_SETTINGS") or None
"""Gives all brokers their `defaults`, or the `recommended` settings of the manual. With None, each launcher chooses."""
if SETTINGS not in (None, "defaults", "recommended"):
    raise ValueError(f"JMSISH_SETTINGS is {SETTINGS!r}: expected defaults or recommended")

JAVA_BROKERS = ("artemis", "classic", "broker-j")
RABBITMQ = ("rabbitmq:classic", "rabbitmq:quorum")
REAL_BROKERS = (*JAVA_BROKERS, *RABBITMQ)


def on_brokers(*names):
    """Run a test once per broker, passed as the `server` fixture. A suffix selects RabbitMQ's queue type."""
    return pytest.mark.parametrize("server", names, indirect=True)


def extended(*names):
    """Mark parameters, such as brokers in `on_brokers`, with which CI leaves the test to tox."""
    return [pytest.param(name, marks=pytest.mark.extended) for name in names]


def select_seeds(variable, *, quick, default):
    """Return as many seeds as the environment variable says, of which all but the first `quick` are extended."""
    return [*range(quick), *extended(*range(quick, int(os.environ.get(variable, default))))]


def not_with(settings):
    """Skip a test of what a particular setting does, if JMSISH_SETTINGS has this value and so changes that setting."""
    return pytest.mark.skipif(settings == SETTINGS, reason=f"JMSISH_SETTINGS={settings}")


def failover_url(*servers):
    return f"failover:({','.join(server.url for server in servers)})?failover.maxReconnectDelay=500"


def wait_until(condition, description, timeout=TIMEOUT):
    deadline = time.monotonic() + timeout
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {description}"
        time.sleep(0.01)


def fill(url, destination, bodies, **options):
    """Send the bodies and wait until the broker has accepted all of them."""
    outcomes = []
    with jmsish.connect(url, **options) as connection:
        producer = connection.create_session().create_producer(destination)
        for body in bodies:
            producer.send(body, on_completion=lambda message, error: outcomes.append(error))
    assert outcomes == [None] * len(bodies)


def drain(consumer, count=0):
    """Return the bodies of all available messages, waiting for the first `count`.

    Some brokers make a message available only some time after they have accepted it.
    """
    bodies = []
    while len(bodies) < count and (message := consumer.receive(timeout=TIMEOUT)) is not None:
        bodies.append(message.body)
    while (message := consumer.receive_no_wait()) is not None:
        bodies.append(message.body)
    return bodies


def drain_queue(url, queue, count=0, **options):
    """Run `drain` on a new connection."""
    with jmsish.connect(url, **options) as connection:
        return drain(connection.create_session().create_consumer(queue), count)


def retry_client_id(action):
    """Retry `action` while its client id is in use. Artemis frees the id shortly after the connection has closed."""
    deadline = time.monotonic() + TIMEOUT
    while True:
        try:
            return action()
        except jmsish.InvalidClientIDError:
            if time.monotonic() > deadline:
                raise
