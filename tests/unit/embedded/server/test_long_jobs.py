"""The driver runs long broker jobs in batches and serves other connections in between."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest

from jmsish.broker.server.broker import Broker
from jmsish.codec.states import ACCEPTED, RELEASED, DeliveryState
from jmsish.codec.termini import Source, Target
from jmsish.embedded.server.driver import BrokerDriver
from jmsish.engine import events
from jmsish.engine.connection import Engine
from jmsish.sasl.negotiation import SaslClient
from jmsish.testing import VirtualClock
from tests.support.broker.world import message
from tests.support.drivers.sink import Sink


class Peer:
    """A client on a simulated socket or an in-process pipe."""

    def __init__(self, driver: BrokerDriver, *, in_process: bool) -> None:
        self.driver = driver
        self.sink = Sink()
        self.engine = Engine(server=False, container_id="peer", sasl=SaslClient())
        self.entry = driver.open(self.sink, trusted=True, resume=None if in_process else self.sink.resume)
        self.connection: Any = self.entry.connection
        self.engine.open()
        self.session = self.engine.begin()
        self.arrived: list[Any] = []

    def exchange(self) -> None:
        while data := self.engine.take_output():
            self.driver.feed(self.entry, data)
            self.receive()

    def receive(self) -> None:
        output, self.sink.output = self.sink.output, b""
        self.engine.receive(output)
        self.arrived += [event[2] for event in self.engine.take_events() if event[0] == events.DELIVERED]


@pytest.fixture
def broker() -> Broker:
    broker = Broker("long", clock=lambda: 1000.0)
    broker.jobs.size = 2
    broker._engine_limits = replace(broker._engine_limits, disposition_batch=2)
    return broker


@pytest.fixture
def driver(broker: Broker) -> Iterator[BrokerDriver]:
    driver = BrokerDriver(broker, name="long", clock=lambda: 1000.0)
    driver.delegate_timers(lambda: None)  # only the test processes the backlog
    yield driver
    driver.stop()


def peer_with_messages(driver: BrokerDriver, in_process: bool) -> Peer:
    """Return a peer that holds twenty unsettled messages."""
    peer = Peer(driver, in_process=in_process)
    sender = peer.session.sender("to", source=Source(address="here"), target=Target(address="q"))
    receiver = peer.session.receiver("from", source=Source(address="q"), target=Target(address="there"))
    peer.exchange()
    for number in range(20):
        sender.send(message(f"m{number}"), settled=True)
    receiver.flow(20)
    peer.exchange()
    assert len(peer.arrived) == 20
    return peer


def settle_all(peer: Peer, state: DeliveryState) -> None:
    for delivery in peer.arrived:
        peer.session.disposition(delivery, state, True)
    peer.driver.feed(peer.entry, peer.engine.take_output())


def drain_backlog(driver: BrokerDriver) -> None:
    while driver.process_backlog() is not None or driver.due == 0.0:
        pass


@pytest.mark.parametrize("in_process", [True, False])
def test_unfinished_job_is_rescheduled(broker: Broker, driver: BrokerDriver, in_process: bool) -> None:
    peer = peer_with_messages(driver, in_process)
    settle_all(peer, RELEASED)
    queue = broker.queue("q")
    assert 0 < queue.available < 20 and peer.connection.is_busy and driver.due == 0.0
    drain_backlog(driver)
    assert queue.available == 20 and not peer.connection.is_busy


@pytest.mark.parametrize("in_process", [True, False])
def test_dispositions_are_processed_before_eof(broker: Broker, driver: BrokerDriver, in_process: bool) -> None:
    peer = peer_with_messages(driver, in_process)
    settle_all(peer, ACCEPTED)
    driver.feed(peer.entry, b"")
    assert not peer.connection.ended and broker.queue("q").acquired
    drain_backlog(driver)
    assert peer.connection.ended and broker.queue("q").depth == 0 and not broker.connections()
    assert peer.entry.removed and peer.sink.ended


@pytest.mark.parametrize("in_process", [True, False])
def test_stop_finishes_running_job(broker: Broker, driver: BrokerDriver, in_process: bool) -> None:
    peer = peer_with_messages(driver, in_process)
    settle_all(peer, ACCEPTED)
    driver.stop()
    assert broker.queue("q").depth == 0 and peer.entry.removed and not broker.jobs


def test_others_are_served_meanwhile(broker: Broker, driver: BrokerDriver) -> None:
    peer = peer_with_messages(driver, False)
    other = Peer(driver, in_process=False)
    sender = other.session.sender("to", source=Source(address="here"), target=Target(address="r"))
    receiver = other.session.receiver("from", source=Source(address="r"), target=Target(address="there"))
    receiver.flow(5)
    other.exchange()
    settle_all(peer, RELEASED)
    sender.send(message("between"), settled=True)
    other.exchange()
    assert len(other.arrived) == 1 and peer.connection.is_busy
    drain_backlog(driver)
    assert broker.queue("q").available == 20


def test_advancing_clock_finishes_due_jobs(broker: Broker) -> None:
    clock = VirtualClock()
    broker.now = clock
    driver = BrokerDriver(broker, name="moved", clock=clock)
    peer = Peer(driver, in_process=True)
    sender = peer.session.sender("to", source=Source(address="here"), target=Target(address="q"))
    peer.exchange()
    for number in range(20):
        sender.send(message(f"m{number}", ttl=1000), settled=True)
    peer.exchange()
    assert broker.queue("q").depth == 20
    clock.advance(2)
    assert broker.queue("q").depth == 0 and broker.queue("q").expired == 20
    driver.stop()
