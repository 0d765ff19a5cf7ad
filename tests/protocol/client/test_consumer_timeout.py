"""RabbitMQ 4.3's consumer timeout. `tests/interop/test_rabbitmq_timeout.py` checks these frames on the real one."""

from datetime import timedelta

import pytest

from jmsish import AcknowledgeMode
from jmsish.client.consumer import ClientConsumer
from jmsish.client.receive import receive
from jmsish.codec.states import RELEASED
from jmsish.destination import Queue
from jmsish.types import UInt
from tests.support.protocol.peer import Peer, message

PROPERTY = "rabbitmq:consumer-timeout"
HOUR = 3600


class TimingPeer(Peer):
    """Takes a message back when its timeout has passed since the transfer, and later delivers it again."""

    def __init__(self, **options):
        self._now = 0
        self._sent = []
        super().__init__(properties={"product": "RabbitMQ", "version": "4.3.5"}, **options)

    def _serve(self, link):
        while self.messages and link.credit > 0:
            payload = self.messages.pop(0)
            self._sent.append((self._now, payload, link.send(payload)))
        super()._serve(link)

    def advance(self, seconds):
        self._now += seconds
        timeout = (self.links[0].remote.properties or {}).get(PROPERTY, 1_800_000) / 1000
        for sent_at, payload, delivery in self._sent:
            if delivery.remote_state is None and delivery.state is None and sent_at + timeout <= self._now:
                delivery.link.session.disposition(delivery, RELEASED, False)
                self.messages.append(payload)
        self.pump()


def read_slowly(peer):
    """Receive a backlog, and spend an hour on one message while later ones are prefetched."""
    consumer = peer.consumer(peer.session(AcknowledgeMode.AUTO))
    peer.enqueue(40)
    payloads = peer.receive(consumer, 20)
    assert consumer.buffer
    peer.advance(HOUR)
    while (delivery := peer.run(receive(consumer, None, wait=False))) is not None:
        payloads.append(delivery.payload)
    return payloads


@pytest.mark.parametrize(("options", "keeps_order"), [({}, True), ({"rabbitmq_consumer_timeout": None}, False)])
def test_wait_in_the_prefetch_buffer_reorders_nothing_by_default(options, keeps_order):
    payloads = read_slowly(TimingPeer(**options))
    assert (payloads == [message(number) for number in range(1, 41)]) == keeps_order


@pytest.mark.parametrize(
    ("options", "milliseconds"),
    [
        ({}, 30 * 24 * HOUR * 1000),
        ({"rabbitmq_consumer_timeout": timedelta(hours=1)}, HOUR * 1000),
        ({"rabbitmq_consumer_timeout": 0.0001}, 1),
        ({"rabbitmq_consumer_timeout": 1e308}, UInt.MAX),
    ],
)
def test_timeout_is_sent_in_milliseconds_beside_the_priority(options, milliseconds):
    peer = TimingPeer(**options)
    session = peer.session(AcknowledgeMode.AUTO)
    peer.run(session.add_consumer(ClientConsumer(session, Queue("q"), prefetch=0, priority=7)))
    properties = peer.links[0].remote.properties
    assert properties == {PROPERTY: milliseconds, "priority": 7}
    assert type(properties[PROPERTY]) is UInt


@pytest.mark.parametrize("profile", ["artemis", "rabbitmq-3"])
def test_other_brokers_get_no_timeout(profile):
    peer = Peer(profile=profile)
    peer.consumer(peer.session(AcknowledgeMode.AUTO))
    assert not peer.links[0].remote.properties
