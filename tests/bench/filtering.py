"""The cost of selectors and message groups on deep queues. Part of the `depth` benchmark."""

from __future__ import annotations

import time
from statistics import median
from typing import Any

from jmsish.broker.server.broker import Broker
from jmsish.codec import NULL, encode_described, encode_int, encode_list, encode_map, encode_string
from jmsish.codec.message.sections import APPLICATION_PROPERTIES, PROPERTIES, offset_after
from jmsish.codec.states import ACCEPTED, RELEASED
from jmsish.message.fields import AMQP_VALUE, GROUP_ID
from tests.bench.inmemory import TEXT, Peer, payload

ONE_IN = 1000
"""The selector matches one message in this many."""
ROUND = 50
GROUPS = 10


def numbered(number: int) -> bytes:
    """Return an encoded JMS message with the property `n`."""
    data = payload()
    offset = offset_after(data, PROPERTIES)
    section = encode_described(APPLICATION_PROPERTIES, encode_map([encode_string("n"), encode_int(number)]))
    return data[:offset] + section + data[offset:]


def grouped(name: str) -> bytes:
    """Return an encoded message with only a group ID and a body."""
    properties = encode_described(PROPERTIES, encode_list([*[NULL] * GROUP_ID, encode_string(name)]))
    return properties + encode_described(AMQP_VALUE, encode_string(TEXT))


def measure_selector(depth: int) -> dict[str, float]:
    """Return microseconds per message for scanning a queue, reacquiring matches and handling new arrivals."""
    peer = Peer(Broker("filtering", clock=time.time))
    sender = peer.sender("deep")
    peer.receiver("deep", selector="n = -2").detach()  # exclude the one-time cost of the first selector
    one_in = min(ONE_IN, depth // 2)
    payloads = [numbered(number) for number in range(one_in)]
    for number in range(depth):
        if not sender.credit:
            peer.pump()
        sender.send(payloads[number % one_in])
    peer.pump()
    receiver = peer.receiver("deep", selector=f"n = {one_in - 1}")
    matches = depth // one_in
    peer.longest = 0.0
    receiver.flow(matches)
    _, seconds = peer.timed(peer.pump)
    figures = {"scan": seconds / depth * 1e6, "longest step, ms": peer.longest * 1e3}
    taken = [delivery for _, delivery in peer.received]
    peer.received.clear()
    assert len(taken) == matches
    peer.settle(taken, RELEASED)
    batch = min(matches, ROUND)
    rounds = []
    for _ in range(ROUND):
        taken, seconds = peer.timed(peer.take, receiver, batch)
        _, release_seconds = peer.timed(peer.settle, taken, RELEASED)
        rounds.append((seconds + release_seconds) / batch * 1e6)
    figures["acquire and requeue"] = median(rounds)
    return figures | measure_arrivals(peer, sender, payloads)


def measure_arrivals(peer: Peer, sender: Any, payloads: list[bytes]) -> dict[str, float]:
    """Time matching and non-matching arrivals while a consumer with a selector waits."""
    receiver = peer.receiver("deep", selector="n = -1")
    receiver.flow(10 * ROUND)
    peer.pump()
    _, miss_seconds = peer.timed(peer.fill, sender, 10 * ROUND, payloads[0])
    _, match_seconds = peer.timed(peer.fill, sender, 10 * ROUND, numbered(-1))
    assert len(peer.received) == 10 * ROUND
    peer.settle([delivery for _, delivery in peer.received], ACCEPTED)
    peer.received.clear()
    return {
        "non-matching, in": miss_seconds / 10 / ROUND * 1e6,
        "matching, in and out": match_seconds / 10 / ROUND * 1e6,
    }


def measure_groups(depth: int) -> float:
    """Return microseconds per grouped message while `depth` messages wait for a busy consumer."""
    peer = Peer(Broker("filtering", clock=time.time))
    sender = peer.sender("deep")
    busy = peer.receiver("deep")
    busy.flow(1)
    peer.fill(sender, depth, grouped("busy"))
    assert len(peer.received) == 1
    peer.received.clear()
    other = peer.receiver("deep")
    names = [grouped(f"group {number}") for number in range(GROUPS)]

    def pass_through() -> None:
        other.flow(10 * ROUND)
        for number in range(10 * ROUND):
            sender.send(names[number % GROUPS])
        peer.pump()

    _, seconds = peer.timed(pass_through)
    assert len(peer.received) == 10 * ROUND
    return seconds / 10 / ROUND * 1e6


def measure(depths: tuple[int, ...]) -> list[dict[str, float]]:
    return [
        {"depth": depth, **measure_selector(depth), "grouped, in and out": measure_groups(depth)} for depth in depths
    ]
