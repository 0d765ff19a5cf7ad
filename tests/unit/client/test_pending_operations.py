"""Pending operations end as soon as their connection or session is lost, without waiting for a timeout."""

from __future__ import annotations

from collections.abc import Callable, Generator
from concurrent.futures import Future
from typing import Any

import pytest

from jmsish.client.commit import commit
from jmsish.client.connection import ClientConnection
from jmsish.client.receive import receive
from jmsish.errors import ConnectionLostError, IllegalStateError, JMSError
from jmsish.modes import AcknowledgeMode
from tests.support.client.rig import Rig, encode


def start_operation(steps: Generator[Any, Any, Any]) -> Any:
    """Run an operation up to its first wait and return the future."""
    future: Any
    future, _ = steps.send(None)
    assert not future.done()
    future.operation = steps
    return future


def finish(waiting: Any) -> None:
    """Resume the operation and assert that it ends without blocking again."""
    try:
        while True:
            assert waiting.done()
            error = waiting.exception()
            steps = waiting.operation
            waiting, _ = steps.throw(error) if error is not None else steps.send(waiting.result())
            waiting.operation = steps
    except JMSError, StopIteration:
        return


def consumer_close(rig: Rig, core: ClientConnection) -> Any:
    consumer = rig.consumer(rig.session(core, AcknowledgeMode.AUTO), prefetch=0)
    return consumer.close()


def producer_close(rig: Rig, core: ClientConnection) -> Any:
    return rig.producer(rig.session(core, AcknowledgeMode.AUTO)).close()


def producer_close_with_send_in_flight(rig: Rig, core: ClientConnection) -> Any:
    producer = rig.producer(rig.session(core, AcknowledgeMode.AUTO))
    assert producer.post(encode("m1"), Future())
    return producer.close()


def session_close(rig: Rig, core: ClientConnection) -> Any:
    return rig.session(core, AcknowledgeMode.AUTO).close()


def commit_with_work(rig: Rig, core: ClientConnection) -> Any:
    session = rig.session(core)
    rig.run(rig.producer(session).send(encode("m1"), None))
    return commit(session)


def temporary_delete(rig: Rig, core: ClientConnection) -> Any:
    return core.temporary.delete(rig.run(core.temporary.create(topic=False)))


def drain(rig: Rig, core: ClientConnection) -> Any:
    return receive(rig.consumer(rig.session(core, AcknowledgeMode.AUTO)), None, wait=False)


WAITS = [
    consumer_close,
    producer_close,
    producer_close_with_send_in_flight,
    session_close,
    commit_with_work,
    temporary_delete,
    drain,
]


@pytest.mark.parametrize("wait", WAITS)
def test_connection_loss_ends_every_wait(wait: Callable[[Rig, ClientConnection], Any]) -> None:
    rig = Rig()
    core = rig.connect()
    future = start_operation(wait(rig, core))
    core.fail(ConnectionLostError("cut"))
    finish(future)


@pytest.mark.parametrize("wait", [w for w in WAITS if w is not temporary_delete])
def test_session_end_ends_every_wait(wait: Callable[[Rig, ClientConnection], Any]) -> None:
    rig = Rig()
    core = rig.connect()
    future = start_operation(wait(rig, core))
    (session,) = core.sessions
    session.on_ended(None)
    finish(future)


def test_loss_after_sibling_drain_fails_new_consumer() -> None:
    """The connection fails after the drain completes but before the operation resumes."""
    rig = Rig()
    core = rig.connect()
    session = rig.session(core, AcknowledgeMode.AUTO)
    first = rig.consumer(session)
    second = type(first)(session, first.destination, prefetch=10)
    steps = session.add_consumer(second)
    future = start_operation(steps)
    rig.pump()
    assert future.done()
    core.fail(ConnectionLostError("cut"))
    core.engine.receive_eof()
    with pytest.raises(ConnectionLostError):
        steps.send(None)


def test_interrupted_failure_handling_is_resumed(monkeypatch: pytest.MonkeyPatch) -> None:
    rig = Rig()
    core = rig.connect()
    consumer = rig.consumer(rig.session(core, AcknowledgeMode.AUTO))
    future = start_operation(receive(consumer, None))
    monkeypatch.setattr(consumer.session.sends, "fail_all", lambda *args: (_ for _ in ()).throw(KeyboardInterrupt))
    monkeypatch.setattr(consumer, "waiter", None)
    with pytest.raises(KeyboardInterrupt):
        core.fail(ConnectionLostError("first"))
    monkeypatch.undo()
    core.fail(ConnectionLostError("second"))
    assert isinstance(future.exception(), ConnectionLostError) and str(core.failure) == "first"


def test_producer_close_fails_send_waiting_for_credit() -> None:
    rig = Rig()
    producer = rig.producer(rig.session(rig.connect(), AcknowledgeMode.AUTO))
    assert producer.link is not None
    producer.link.credit = 0
    future = start_operation(producer.send(encode("m1"), None))
    rig.run(producer.close())
    assert isinstance(future.exception(), IllegalStateError)


def test_credit_is_restored_after_abandoned_drain() -> None:
    rig = Rig()
    core = rig.connect()
    consumer = rig.consumer(rig.session(core, AcknowledgeMode.AUTO))
    steps = receive(consumer, None, wait=False)
    start_operation(steps)
    with pytest.raises(KeyboardInterrupt):
        steps.throw(KeyboardInterrupt())
    waiting = start_operation(receive(consumer, None))
    rig.pump()
    assert consumer.link is not None and consumer.link.credit > 0
    rig.send("m1")
    assert waiting.done()


def test_exceeding_channel_max_raises_jms_error() -> None:
    rig = Rig()
    core = rig.connect()
    core.engine.channel_max = 1
    rig.session(core, AcknowledgeMode.AUTO)
    rig.session(core, AcknowledgeMode.AUTO)
    with pytest.raises(JMSError, match="session"):
        rig.session(core, AcknowledgeMode.AUTO)
