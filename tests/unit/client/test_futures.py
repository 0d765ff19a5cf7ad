"""The client's lock-free futures."""

from __future__ import annotations

import asyncio
from concurrent.futures import Future
from typing import Any

import pytest

from jmsish.client.operations import StepFuture, complete, fail
from jmsish.drivers.client.aio import LoopDriver


def test_first_result_wins():
    future: StepFuture[int] = StepFuture()
    assert isinstance(future, Future)
    assert not future.done()
    assert repr(future) == "<StepFuture pending>"
    complete(future, 5)
    complete(future, 6)
    fail(future, ValueError())
    assert future.done()
    assert future.result() == 5
    assert future.exception() is None
    assert repr(future) == "<StepFuture done>"


def test_result_raises_the_exception():
    future: StepFuture[int] = StepFuture()
    error = ValueError("no")
    fail(future, error)
    assert future.exception() is error
    with pytest.raises(ValueError, match="no"):
        future.result()


def test_cannot_cancel_read_early_or_complete_twice():
    future: StepFuture[None] = StepFuture()
    assert not future.cancel()
    assert not future.cancelled()
    assert not future.running()
    with pytest.raises(AssertionError):
        future.result()
    with pytest.raises(AssertionError):
        future.exception()
    future.set_result(None)
    with pytest.raises(AssertionError):
        future.set_result(None)


def test_callbacks_run_once_in_order():
    future: StepFuture[int] = StepFuture()
    calls: list[Any] = []
    future.add_done_callback(lambda each: calls.append(("first", each)))
    future.add_done_callback(lambda each: calls.append(("second", each)))
    future.set_result(1)
    future.add_done_callback(lambda each: calls.append(("late", each)))
    assert calls == [("first", future), ("second", future), ("late", future)]


def test_event_loop_can_wait_for_result():
    async def wait() -> int:
        driver = LoopDriver.__new__(LoopDriver)
        driver.loop = asyncio.get_running_loop()
        driver._stopped = False
        future: StepFuture[int] = StepFuture()
        driver.loop.call_soon(complete, future, 7)
        return await driver.wait(future, None)

    assert asyncio.run(wait()) == 7
