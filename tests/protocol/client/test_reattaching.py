"""Reattaching links that the broker detached as idle or redirected to another address."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.client.commit import commit
from jmsish.client.operations import StepFuture
from jmsish.client.reattach import MAX_RAPID_REATTACHES, MAX_REDIRECTS, MIN_IDLE_SECONDS, ReattachPolicy
from jmsish.client.receive import receive
from jmsish.codec.states import AmqpError
from jmsish.engine.link import Link
from jmsish.errors import ConnectionLostError, JMSError
from jmsish.events import DeliveriesLost, LinkReattached
from jmsish.modes import AcknowledgeMode
from jmsish.types import Symbol
from tests.support.protocol.peer import Peer, message

IDLE = AmqpError("amqp:link:detach-forced", "The link was closed because it was idle for 10 minutes")


def detach_as_idle(peer: Peer, link: Link) -> None:
    """The broker detaches a link, as Azure Service Bus does."""
    link.detach(closed=True, error=IDLE)
    peer.links = [item for item in peer.links if item is not link]
    peer.pump()


def sender_of(peer: Peer) -> Link:
    """The broker's end of the client's producer."""
    (link,) = [link for session in peer.engine.sessions.values() for link in session.links.values()
               if not link.is_sender and link.attached]  # fmt: skip
    return link


@pytest.fixture
def events() -> list[Any]:
    return []


def peer_with(events: list[Any], **options: Any) -> Peer:
    peer = Peer(**{"reattach_idle_links": True, **options})
    peer.core.notifier.event_listener = events.append
    return peer


def run_callbacks(peer: Peer) -> None:
    for call, arguments in peer.core.calls:
        call(*arguments)
    peer.core.calls.clear()


def test_idle_consumer_is_reattached(events: list[Any]) -> None:
    peer = peer_with(events)
    consumer = peer.consumer(peer.session(AcknowledgeMode.AUTO))
    for number in (1, 2, 3):
        detach_as_idle(peer, peer.links[-1])
        peer.enqueue(1, number)
        assert peer.receive(consumer, 1) == [message(number)]
        peer.core.now += 600
    run_callbacks(peer)
    assert events == [LinkReattached(consumer.destination)] * 3 and consumer.failure is None


def test_dropped_prefetch_is_reported_and_redelivered(events: list[Any]) -> None:
    peer = peer_with(events)
    consumer = peer.consumer(peer.session(AcknowledgeMode.AUTO))
    peer.enqueue(2)
    assert len(consumer.buffer) == 2
    detach_as_idle(peer, peer.links[-1])
    assert not consumer.buffer
    peer.enqueue(2)
    assert peer.receive(consumer, 2) == [message(1), message(2)]
    run_callbacks(peer)
    assert DeliveriesLost((consumer.destination,), 2, 0) in events


def test_blocked_receive_survives_the_reattach(events: list[Any]) -> None:
    peer = peer_with(events)
    consumer = peer.consumer(peer.session(AcknowledgeMode.AUTO))
    steps = peer.begin(receive(consumer, None))
    detach_as_idle(peer, peer.links[-1])
    peer.enqueue(1)
    assert peer.run(steps).payload == message(1)


def test_idle_producer_is_reattached(events: list[Any]) -> None:
    peer = peer_with(events)
    producer = peer.producer(peer.session(AcknowledgeMode.AUTO))
    detach_as_idle(peer, sender_of(peer))
    outcome: Any = StepFuture()
    peer.run(producer.send(message(1), outcome))
    peer.pump()
    assert outcome.done() and outcome.exception() is None
    run_callbacks(peer)
    assert events == [LinkReattached(producer.destination)]


def test_send_in_flight_has_an_unknown_outcome(events: list[Any]) -> None:
    peer = peer_with(events)
    producer = peer.producer(peer.session(AcknowledgeMode.AUTO))
    outcome: Any = StepFuture()
    assert producer.post(message(1), outcome)
    peer.core.take_output()  # The transfer is lost in transit.
    detach_as_idle(peer, sender_of(peer))
    error = outcome.exception()
    assert isinstance(error, ConnectionLostError) and error.outcome_unknown


def test_idle_control_link_is_reattached_on_demand() -> None:
    peer = Peer()
    session = peer.session()
    (link,) = peer.coordinators
    link.detach(closed=True, error=IDLE)
    peer.pump()
    consumer = peer.consumer(session)
    peer.enqueue(1)
    assert peer.receive(consumer, 1) == [message(1)]
    peer.run(commit(session))
    assert len(peer.coordinators) == 2


def test_reattach_requires_the_option_or_a_profile(events: list[Any]) -> None:
    peer = peer_with(events, reattach_idle_links=None)
    consumer = peer.consumer(peer.session(AcknowledgeMode.AUTO))
    detach_as_idle(peer, peer.links[-1])
    assert isinstance(consumer.failure, JMSError)
    peer = peer_with(events, reattach_idle_links=None, profile="servicebus")
    consumer = peer.consumer(peer.session(AcknowledgeMode.AUTO))
    detach_as_idle(peer, peer.links[-1])
    assert consumer.failure is None


def test_rapid_reattaches_are_limited(events: list[Any]) -> None:
    peer = peer_with(events)
    consumer = peer.consumer(peer.session(AcknowledgeMode.AUTO))
    for _ in range(MAX_RAPID_REATTACHES):
        detach_as_idle(peer, peer.links[-1])
        peer.core.now += MIN_IDLE_SECONDS / 2
    assert consumer.failure is None
    detach_as_idle(peer, peer.links[-1])
    assert isinstance(consumer.failure, JMSError)


# --- Redirects


def redirecting(peer: Peer, to: dict[str, Any], times: int = 1) -> list[str]:
    """Redirect the next `times` attaches. Return a list that collects the requested addresses."""
    requested: list[str] = []

    def answer(link: Link) -> None:
        node = link.remote_source if link.is_sender else link.remote_target
        requested.append(str(node.address))  # type: ignore[union-attr]
        if len(requested) > times:
            link.attach()
        else:
            info = {Symbol(key): value for key, value in to.items()}
            link.refuse(AmqpError("amqp:link:redirect", "it is elsewhere", info))

    peer.answer_attach = answer
    return requested


def test_redirect_to_another_address_is_followed() -> None:
    peer = Peer()
    session = peer.session(AcknowledgeMode.AUTO)
    requested = redirecting(peer, {"address": "q-7"})
    consumer = peer.consumer(session)
    assert requested == ["q", "q-7"]
    peer.enqueue(1)
    assert peer.receive(consumer, 1) == [message(1)]
    requested = redirecting(peer, {"address": "q-8"})
    peer.producer(session)
    assert requested == ["q", "q-8"]


def test_redirect_to_another_host_raises() -> None:
    peer = Peer()
    session = peer.session(AcknowledgeMode.AUTO)
    redirecting(peer, {"network-host": "b.example", "port": 5671, "address": "q-7"}, times=9)
    for create in (peer.consumer, peer.producer):
        with pytest.raises(JMSError, match=r"b\.example:5671, address 'q-7'") as caught:
            create(session)
        assert caught.value.condition == "amqp:link:redirect"


def test_redirect_loop_is_cut_off() -> None:
    peer = Peer()
    session = peer.session(AcknowledgeMode.AUTO)
    requested = redirecting(peer, {"address": "q"}, times=100)
    with pytest.raises(JMSError):
        peer.consumer(session)
    assert len(requested) == MAX_REDIRECTS + 1


def test_redirect_limit_applies_to_each_connection_separately() -> None:
    policy = ReattachPolicy(Peer().core)
    redirect = AmqpError("amqp:link:redirect", "it is elsewhere", {Symbol("address"): "q-7"})
    for _ in range(MAX_REDIRECTS + 1):
        assert policy.should_reattach(redirect, was_attached=False) and policy.redirect_address == "q-7"
        policy.forget_redirects()
        assert policy.redirect_address is None
