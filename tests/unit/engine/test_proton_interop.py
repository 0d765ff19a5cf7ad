"""Interoperability with Proton's Python API, in memory and in both roles."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from jmsish.codec.states import ACCEPTED, MODIFIED_FAILED, AmqpError, Rejected
from jmsish.codec.termini import Source, Target
from jmsish.engine import events
from jmsish.sasl.negotiation import SaslClient, SaslServer
from tests.support.engine.pair import create_engine

pytestmark = pytest.mark.interop
proton: Any = pytest.importorskip("proton", reason="python-qpid-proton is not installed (extra `peers`)")


class ProtonPair:
    """A jmsish engine connected to a Proton transport."""

    def __init__(self, ours_is_server: bool, max_frame_size: int = 1 << 16, sasl: bool = False) -> None:
        ours: Any = None
        self.transport = proton.Transport(proton.Transport.CLIENT if ours_is_server else proton.Transport.SERVER)
        self.transport.max_frame_size = max_frame_size
        self.connection = proton.Connection()
        self.connection.container = "proton"
        self.connection.hostname = "h"
        self.collector = proton.Collector()
        self.connection.collect(self.collector)
        if sasl and ours_is_server:
            ours = SaslServer(["ANONYMOUS"], lambda mechanism, username, password: "anybody")
            self.transport.sasl().allowed_mechs("ANONYMOUS")
        elif sasl:
            ours = SaslClient()
            self.transport.sasl().allowed_mechs("ANONYMOUS")
        self.transport.bind(self.connection)
        self.engine = create_engine(
            server=ours_is_server, container_id="ours", max_frame_size=max_frame_size, sasl=ours
        )

    def events(self) -> Iterator[Any]:
        """Proton's events so far."""
        while (event := self.collector.peek()) is not None:
            yield event
            self.collector.pop()

    def pump(self) -> None:
        for _ in range(100_000):
            moved = False
            data = self.engine.take_output()
            moved = moved or bool(data)
            while data:
                room = self.transport.capacity()
                assert room > 0, "proton has closed its input"
                self.transport.push(data[:room])
                data = data[room:]
            pending = self.transport.pending()
            if pending > 0:
                moved = True
                self.engine.receive(bytes(self.transport.peek(pending)))
                self.transport.pop(pending)
            if not moved:
                return
        raise AssertionError("the exchange does not end")

    def opened(self) -> Any:
        """Open the connection and one session on both sides."""
        self.connection.open()
        self.engine.open()
        session = self.connection.session()
        session.open()
        self.pump()
        ours = next(event[1] for event in self.engine.take_events() if event[0] == events.BEGUN)
        ours.accept_begin()
        self.pump()
        self.session = session
        return ours


@pytest.fixture(params=[True, False], ids=["we serve", "we connect"])
def pair(request: pytest.FixtureRequest) -> Iterator[ProtonPair]:
    pair = ProtonPair(request.param)
    yield pair
    assert pair.engine.error is None
    pair.engine.close()
    pair.connection.close()
    pair.pump()
    assert pair.engine.closed and pair.connection.remote_condition is None


@pytest.mark.parametrize("ours_is_server", [True, False])
def test_sasl_and_open_succeed(ours_is_server: bool) -> None:
    pair = ProtonPair(ours_is_server, sasl=True)
    pair.connection.open()
    pair.engine.open()
    pair.pump()
    found = [event[0] for event in pair.engine.take_events()]
    assert found == ([events.AUTHENTICATED] if ours_is_server else []) + [events.OPENED]
    assert pair.engine.remote is not None and pair.engine.remote.container_id == "proton"
    assert pair.connection.remote_container == "ours"


def receiver_from_proton(pair: ProtonPair, ours: Any) -> tuple[Any, Any]:
    sender = pair.session.sender("to-us")
    sender.target.address = "q"
    sender.open()
    pair.pump()
    [(kind, link)] = pair.engine.take_events()
    assert kind == events.ATTACHED and link.remote_target.address == "q"
    link.attach()
    link.flow(1000)
    pair.pump()
    return sender, link


@pytest.mark.parametrize("size", [0, 10, 245, 300_000])
def test_receives_from_proton(pair: ProtonPair, size: int) -> None:
    ours = pair.opened()
    sender, link = receiver_from_proton(pair, ours)
    deliveries = []
    for number in range(300):
        delivery = sender.delivery(f"tag-{number}")
        sender.stream(b"x" * size if number < 10 else b"%d" % number)
        sender.advance()
        deliveries.append(delivery)
    pair.pump()
    received = [event[2] for event in pair.engine.take_events()]
    assert len(received) == 300 and received[0].payload == b"x" * size and received[299].payload == b"299"
    assert [delivery.tag for delivery in received] == [b"tag-%d" % number for number in range(300)]
    for number, delivery in enumerate(received):
        outcome = (ACCEPTED, MODIFIED_FAILED, Rejected(AmqpError("a:b", "so")))[number // 100]
        ours.disposition(delivery, outcome)
    pair.pump()
    assert all(delivery.settled for delivery in deliveries)
    states = [deliveries[number].remote_state for number in (0, 100, 200)]
    assert states == [proton.Delivery.ACCEPTED, proton.Delivery.MODIFIED, proton.Delivery.REJECTED]
    assert deliveries[299].remote.condition.name == "a:b"
    assert link.credit == 700 and not ours.incoming


@pytest.mark.parametrize("size", [0, 10, 245, 300_000])
def test_sends_to_proton(pair: ProtonPair, size: int) -> None:
    ours = pair.opened()
    link = ours.sender("to-them", source=Source(address="q"), target=Target(address="q"))
    pair.pump()
    receiver = pair.session.connection.link_head(proton.Endpoint.REMOTE_ACTIVE)
    receiver.open()
    receiver.flow(400)
    pair.pump()
    pair.engine.take_events()
    sent = [link.send(b"y" * size if number < 10 else b"%d" % number) for number in range(300)]
    pair.pump()
    bodies = []
    for number in range(300):
        delivery = receiver.current
        assert not delivery.partial
        bodies.append(receiver.recv(1 << 20) or b"")
        receiver.advance()
        delivery.update(proton.Delivery.ACCEPTED if number < 200 else proton.Delivery.RELEASED)
        delivery.settle()
    assert bodies == [b"y" * size if number < 10 else b"%d" % number for number in range(300)]
    pair.pump()
    assert all(delivery.remote_settled for delivery in sent) and not ours.outgoing
    assert sent[0].remote_state is ACCEPTED and sent[299].remote_state is not ACCEPTED
    assert link.credit == 100


def test_drain_both_ways(pair: ProtonPair) -> None:
    ours = pair.opened()
    sender, link = receiver_from_proton(pair, ours)
    link.flow(10, drain=True)
    pair.pump()
    sender.drained()
    pair.pump()
    assert link.credit == 0

    out = ours.sender("out", source=Source(address="q"), target=Target(address="q"))
    pair.pump()
    for remote in [pair.session.connection.link_head(proton.Endpoint.LOCAL_UNINIT)]:
        remote.open()
        remote.drain(7)
    pair.pump()
    assert out.credit == 7 and out.drain
    out.send(b"one")
    out.drained()
    pair.pump()
    assert remote.draining() is False and remote.credit == 1 and out.credit == 0


def test_detach_end_and_errors(pair: ProtonPair) -> None:
    ours = pair.opened()
    sender, link = receiver_from_proton(pair, ours)
    link.detach(error=AmqpError("amqp:link:message-size-exceeded", "too large", {"limit": 5}))
    pair.pump()
    assert sender.remote_condition.name == "amqp:link:message-size-exceeded"
    sender.close()
    pair.pump()
    assert [event[0] for event in pair.engine.take_events()] == [events.DETACHED]
    pair.session.close()
    pair.pump()
    assert [event[0] for event in pair.engine.take_events()] == [events.ENDED]
    ours.end()
    pair.pump()
    assert not pair.engine.sessions


def test_many_messages_cross_both_windows(pair: ProtonPair) -> None:
    ours = pair.opened()
    sender, link = receiver_from_proton(pair, ours)
    total = 0
    for _ in range(12):
        sent = []
        for number in range(500):
            sent.append(sender.delivery(str(number)))
            sender.stream(b"m" * 100)
            sender.advance()
        pair.pump()
        for event in pair.engine.take_events():
            if event[0] == events.DELIVERED:
                total += 1
                ours.disposition(event[2], ACCEPTED)
        link.flow(1000)
        pair.pump()
        assert all(delivery.remote_state == proton.Delivery.ACCEPTED for delivery in sent)
        for delivery in sent:
            delivery.settle()
    assert total == 6000
