"""Cut a TCP connection at chosen frames and check that the reported outcomes match the broker's queues.

tests/unit/client/test_cut_points.py cuts at every frame in memory. This module sends a sample of the cuts through
sockets, drivers and the public APIs.
"""

from __future__ import annotations

import contextlib
import socket
import threading
from collections import Counter
from typing import Any

import pytest

import jmsish
from tests.support.client.cutting import take_frame
from tests.support.jms.api import Api, tcp_only
from tests.support.jms.blocking import TIMEOUT
from tests.support.jms.steps import result_or_error, send
from tests.support.relay import DOWN, UP, Relay, reset

CUTS_PER_DIRECTION = 6


class FrameProxy(Relay):
    """Forwards frame by frame and cuts the connection once, before the chosen frame."""

    def __init__(self, host: str, port: int, cut: tuple[str, int] | None) -> None:
        self.cut_before = cut
        self.passed: Counter[str] = Counter()
        self.cuts = 0
        self._count_lock = threading.Lock()
        super().__init__((host, port))

    def relay(self, source: socket.socket, sink: socket.socket, direction: str) -> None:
        try:
            self._relay_frames(source, sink, direction)
        finally:
            reset((source, sink))

    def _relay_frames(self, source: socket.socket, sink: socket.socket, direction: str) -> None:
        buffer = bytearray()
        while data := source.recv(65536):
            buffer += data
            while frame := take_frame(buffer):
                with self._count_lock:
                    if self.cut_before == (direction, self.passed[direction]):
                        self.cut_before = None
                        self.cuts += 1
                        return
                    self.passed[direction] += 1
                sink.sendall(frame)


async def sending(connection: Any, outcomes: dict[str, Any]) -> None:
    session = await connection.create_session()
    producer = await session.create_producer(session.create_queue("results"))
    for number in range(4):
        outcomes[f"m{number}"] = await result_or_error(producer.send(f"m{number}"))


async def moving(connection: Any, outcomes: dict[str, Any]) -> None:
    """Move messages between queues, one per transaction, and retry after a rollback."""
    session = await connection.create_session(transacted=True)
    consumer = await session.create_consumer(session.create_queue("orders"))
    producer = await session.create_producer(session.create_queue("results"))
    while len(outcomes) < 3:
        message = await consumer.receive(timeout=TIMEOUT)
        assert message is not None, outcomes
        await producer.send(message.body)
        error = await result_or_error(session.commit())
        if not isinstance(error, jmsish.TransactionRolledBackError):
            outcomes[message.body] = error


CONVERSATIONS = {"sending": sending, "moving": moving}


async def run_conversation(api: Api, name: str, cut: tuple[str, int] | None) -> tuple[dict[str, Any], FrameProxy]:
    for queue in ("orders", "results"):
        with contextlib.suppress(jmsish.InvalidDestinationError):
            api.broker.queue(queue).purge()
    if name == "moving":
        other = await api.connect()
        await send(other, "orders", "m0 m1 m2")
        await other.close()
        api.connections.remove(other)
    proxy = FrameProxy(api.listener.host, api.listener.port, cut)
    outcomes: dict[str, Any] = {}
    connection = await api.connect(f"failover:({proxy.url})", reconnect_delay=0)
    await CONVERSATIONS[name](connection, outcomes)
    await connection.close()
    api.connections.remove(connection)
    proxy.close()
    return outcomes, proxy


def check(api: Api, name: str, outcomes: dict[str, Any]) -> None:
    results = Counter(api.observe("results").bodies)
    for body, error in outcomes.items():
        if error is None:
            assert results[body] == 1, (outcomes, results)
        elif name == "sending":
            assert isinstance(error, jmsish.ConnectionLostError) and error.outcome_unknown and results[body] <= 1
        else:
            assert isinstance(error, jmsish.TransactionInDoubtError)
    if name == "moving":
        assert results + Counter(api.observe("orders").bodies) == Counter(["m0", "m1", "m2"]), (outcomes, results)
    assert sum(error is not None for error in outcomes.values()) <= 1


@tcp_only
@pytest.mark.parametrize("name", CONVERSATIONS)
async def test_outcomes_match_queues_after_cut(api: Api, name: str) -> None:
    outcomes, proxy = await run_conversation(api, name, None)
    check(api, name, outcomes)
    for direction in (UP, DOWN):
        count = proxy.passed[direction] - 2  # Exclude the final frames, which the client does not wait for.
        for index in range(CUTS_PER_DIRECTION):
            cut = (direction, index * count // CUTS_PER_DIRECTION)
            outcomes, cutting = await run_conversation(api, name, cut)
            assert cutting.cuts == 1, cut
            await api.observe("orders").wait_all_released()
            check(api, name, outcomes)
