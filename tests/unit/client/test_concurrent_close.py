"""Concurrent close operations, interleaved in random order.

JMS allows close from any thread, so several can be in progress at once. Each must finish without an error.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable, Generator
from concurrent.futures import Future
from typing import Any

import pytest

from jmsish.client.browser import ClientBrowser
from jmsish.client.commit import commit
from jmsish.client.failover import FailoverPolicy
from jmsish.client.operations import StepFuture
from jmsish.codec.states import Accepted
from jmsish.destination import Queue
from jmsish.engine.connection import Engine
from jmsish.errors import ConnectionLostError, IllegalStateError, OperationTimeoutError
from jmsish.modes import AcknowledgeMode
from jmsish.options import parse_url
from tests.support.client.rig import Rig, encode

Steps = Generator[tuple["Future[Any]", Any], Any, Any]


class SessionEnv:
    """A session with two consumers, a browser and a producer, after one message was received."""

    def __init__(self, mode: AcknowledgeMode, rng: random.Random) -> None:
        self.rng = rng
        self.rig = rig = Rig()
        rig.send("m1", "m2", "m3", "m4")
        self.core = core = rig.connect()
        self.session = session = rig.session(core, mode)
        self.first = rig.consumer(session, prefetch=rng.choice([0, 1, 10]))
        self.taken = rig.receive(self.first)
        self.second = rig.consumer(session, prefetch=rng.choice([0, 1, 10]))
        self.browser = ClientBrowser(session, Queue("q"), prefetch=rng.choice([1, 10]))
        rig.run(session.add_consumer(self.browser))
        rig.run(self.browser.browse())
        self.producer = rig.producer(session)
        self.temporary = rig.run(core.temporary.create(False))
        self.client, self.server = rig.pairs[-1]

    def interleave(self, *operations: Steps) -> list[Any]:
        """Run the operations in random interleaving and return the result or error of each."""
        results: list[Any] = [...] * len(operations)
        waits: list[Future[Any] | None] = [None] * len(operations)
        while ... in results:
            ready = [
                index
                for index, result in enumerate(results)
                if result is ... and ((f := waits[index]) is None or f.done())
            ]
            moves: list[Callable[[], bool]] = [self.to_broker, self.to_client]
            while ready or moves:
                index = self.rng.randrange(len(ready) + len(moves))
                if index < len(ready):
                    self.step(operations, ready[index], waits, results)
                    break
                if moves.pop(index - len(ready))():
                    break
            else:
                waiting = [operations[index].__qualname__ for index, result in enumerate(results) if result is ...]
                raise AssertionError(f"deadlock in: {waiting}")
        return results

    def step(
        self, operations: tuple[Steps, ...], index: int, waits: list[Future[Any] | None], results: list[Any]
    ) -> None:
        steps, future = operations[index], waits[index]
        error = future.exception() if future is not None else None
        try:
            if error is not None:
                waits[index], _ = steps.throw(error)
            else:
                waits[index], _ = steps.send(None if future is None else future.result())
        except StopIteration as stop:
            results[index] = stop.value
        except Exception as raised:
            results[index] = raised

    def to_broker(self) -> bool:
        data = self.client.take_output()
        if data:
            self.server.receive(data)
        self.rig.broker.step()
        return bool(data)

    def to_client(self) -> bool:
        data = self.server.take_output()
        if data:
            self.client.receive(data)
        return bool(data)

    def remaining(self) -> list[str]:
        """Close the connection and return the messages that a new consumer receives."""
        self.rig.run(self.core.close())
        consumer = self.rig.consumer(self.rig.session(self.rig.connect(), AcknowledgeMode.AUTO))
        return list(iter(lambda: self.rig.receive(consumer), None))


CLOSES: dict[str, Callable[[SessionEnv], Steps]] = {
    "first": lambda env: env.first.close(),
    "second": lambda env: env.second.close(),
    "browser": lambda env: env.browser.close(),
    "producer": lambda env: env.producer.close(),
    "session": lambda env: env.session.close(),
    "connection": lambda env: env.core.close(),
    "temporary": lambda env: env.core.temporary.delete(env.temporary),
}


@pytest.mark.parametrize("mode", [AcknowledgeMode.CLIENT, AcknowledgeMode.TRANSACTED])
@pytest.mark.parametrize("pair", list(itertools.combinations_with_replacement(CLOSES, 2)), ids="-".join)
def test_both_closes_finish(pair: tuple[str, str], mode: AcknowledgeMode) -> None:
    for seed in range(6):
        env = SessionEnv(mode, random.Random(seed))
        results = env.interleave(*(CLOSES[name](env) for name in pair))
        if "connection" in pair and "temporary" in pair and isinstance(results[1], IllegalStateError):
            results[1] = None  # Delete fails if the connection closed first.
        assert results == [None, None], f"seed {seed}"
        assert env.remaining() == ["m1*2", "m2", "m3", "m4"], f"seed {seed}"


@pytest.mark.parametrize("name", ["producer", "session", "connection"])
def test_both_closes_wait_for_a_pending_send(name: str) -> None:
    for seed in range(6):
        env = SessionEnv(AcknowledgeMode.AUTO, random.Random(seed))
        sent: Future[Any] = StepFuture()
        assert env.producer.post(encode("m5"), sent)
        assert env.interleave(env.producer.close(), CLOSES[name](env)) == [None, None], f"seed {seed}"
        assert isinstance(sent.result(), Accepted)
        assert env.remaining()[-1] == "m5"


def test_send_fails_once_close_has_started() -> None:
    env = SessionEnv(AcknowledgeMode.AUTO, random.Random(1))
    closing = env.producer.close()
    next(closing)
    assert not env.producer.post(encode("m5"), None)
    with pytest.raises(IllegalStateError, match="closed"):
        env.rig.run(env.producer.send(encode("m5"), None))
    closing.close()


def test_offline_close_fails_pending_session_creation() -> None:
    rig = Rig()
    core = rig.connect()
    core.failover = FailoverPolicy(parse_url("failover:(amqp://a)"))
    begun, _ = next(creating := core.create_session(AcknowledgeMode.TRANSACTED))
    core.on_disconnected(ConnectionLostError("gone", scope="connection"))
    assert core.offline and not begun.done()
    rig.run(core.close())
    with pytest.raises(IllegalStateError, match="closed"):
        creating.throw(begun.exception())


@pytest.mark.parametrize("mode", [AcknowledgeMode.CLIENT, AcknowledgeMode.TRANSACTED])
def test_settle_while_consumer_closes(mode: AcknowledgeMode) -> None:
    """The link must stay attached until the drain completes and the unread messages are released."""

    def settling(env: SessionEnv) -> Steps:
        if mode is AcknowledgeMode.TRANSACTED:
            yield from commit(env.session)
        else:
            env.session.deliveries.acknowledge(None)

    for seed in range(20):
        env = SessionEnv(mode, random.Random(seed))
        env.rig.run(env.second.close())
        assert env.rig.receive(env.first) == "m2"
        env.first.prefetch = 10
        env.first.credit.replenish()
        env.rig.pump()
        assert env.interleave(env.first.close(), settling(env)) == [None, None], f"seed {seed}"
        assert env.remaining() == ["m3", "m4"], f"seed {seed}"


def test_session_close_completes_if_reconnect_fails() -> None:
    """The closed session must not be restored by the next attempt."""
    rig = Rig()
    core = rig.connect()
    core.failover = FailoverPolicy(parse_url("failover:(amqp://a)"))
    session = rig.session(core, AcknowledgeMode.AUTO)
    core.on_disconnected(ConnectionLostError("gone", scope="connection"))
    attempt = core.reconnect()
    next(attempt)
    core.start_engine(parse_url("amqp://a"), lambda name: Engine(server=False, container_id=name))
    rig.pairs = [(core, rig.broker.accept(trusted=True))]
    begun = next(attempt)[0]
    while begun is not session.begun:
        rig.pump()
        begun = attempt.send(None)[0]
    ended, _ = next(closing := session.close())
    attempt.throw(OperationTimeoutError("late"))
    assert ended.done()
    with pytest.raises(StopIteration):
        closing.send(None)
