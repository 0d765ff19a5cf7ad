"""Prefetch is limited by bytes as well as by count."""

import pytest

from jmsish import AcknowledgeMode
from jmsish.codec import encode, encode_described
from jmsish.message.fields import DATA
from tests.support.protocol.peer import Peer


def consume_backlog(sizes, **options):
    peer = Peer(**options)
    payloads = {size: encode_described(DATA, encode(bytes(size))) for size in set(sizes)}
    peer.messages = [payloads[size] for size in sizes]
    return peer, peer.consumer(peer.session(AcknowledgeMode.AUTO), prefetch=1000)


@pytest.mark.parametrize("small", [0, 3])
def test_large_messages_stay_on_the_broker(small):
    peer, consumer = consume_backlog([10] * small + [2 << 20] * 150)
    peer.receive(consumer, 1)
    assert len(consumer.buffer) <= 16
    peer.receive(consumer, 12)
    assert len(consumer.buffer) <= 8


def test_small_messages_reach_the_full_prefetch():
    _, consumer = consume_backlog([100] * 1500)
    assert len(consumer.buffer) == 1000


def test_messages_larger_than_the_budget_arrive_one_by_one():
    peer, consumer = consume_backlog([5000] * 4, prefetch_bytes=1000)
    assert len(consumer.buffer) == 1
    assert len(peer.receive(consumer, 4)) == 4
