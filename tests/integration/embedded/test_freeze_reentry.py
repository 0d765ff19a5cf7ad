"""Re-entrant freezes, as from a signal handler or a broker callback, never deadlock."""

from __future__ import annotations

import threading
import time

import pytest

import jmsish
from jmsish import InvalidDestinationError
from tests.support.broker.frozen import FreezeWorld


def test_call_from_inside_broker_raises() -> None:
    errors: list[BaseException] = []
    armed = threading.Event()

    def clock() -> float:
        if armed.is_set():
            armed.clear()
            try:
                broker.exchange("amq.topic")
            except jmsish.IllegalStateError as error:
                errors.append(error)
        return time.time()

    with jmsish.EmbeddedBroker(clock=clock) as broker:
        armed.set()
        broker.declare_queue("q")
        assert [type(error) for error in errors] == [jmsish.IllegalStateError]
        assert broker.exchange("amq.topic").bind("q", "k")


def test_second_freeze_by_waiting_owner_raises() -> None:
    world = FreezeWorld()
    world.exchange()
    held = world.held(owner="other")
    waiting = world.freeze(owner="me")
    with pytest.raises(jmsish.FreezeReentryError):
        world.freeze(owner="me")  # as a signal handler would during the first wait
    world.thaw(held)
    assert waiting.is_held
    world.thaw(waiting)
    assert world.all_open()


@pytest.mark.parametrize("outer", [False, True])
def test_deleted_queue_fails_only_block_that_binds_it(outer: bool) -> None:
    world = FreezeWorld()
    world.exchange()
    world.queues("q", "r")
    world.bind("x", "q")
    freeze = world.held()
    if outer:
        world.stage(freeze, "r")
    inner = world.held()
    world.stage(inner, "r", "other")
    world.broker.delete_queue("r")
    world.freezes.release(inner, commit=False)
    world.stage(freeze, "q", "late")
    if outer:
        with pytest.raises(InvalidDestinationError, match="the queue r was deleted meanwhile"):
            world.thaw(freeze)
    else:
        world.thaw(freeze)
    assert world.bound() == ([("q", "k")] if outer else [("q", "k"), ("q", "late")]) and world.all_open()
