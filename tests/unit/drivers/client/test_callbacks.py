"""Waiting for CallbackThread before and after shutdown."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

import pytest

from jmsish.drivers.client.callbacks import CallbackThread

TIMEOUT = 30.0


def returns(wait: Callable[[], Any]) -> bool:
    thread = threading.Thread(target=wait, daemon=True)
    thread.start()
    thread.join(TIMEOUT)
    return not thread.is_alive()


@pytest.fixture
def callbacks() -> CallbackThread:
    return CallbackThread("callbacks")


def test_finish_waits_for_queued_callbacks(callbacks: CallbackThread) -> None:
    called: list[int] = []
    callbacks.take([(called.append, (number,)) for number in range(5)])
    callbacks.finish(None)
    assert called == [0, 1, 2, 3, 4]
    callbacks.end()


def test_finish_returns_after_end(callbacks: CallbackThread) -> None:
    callbacks.take([(lambda: None, ())])
    callbacks.end()
    for _ in range(3):
        assert returns(lambda: callbacks.finish(None))


def test_finish_after_end_waits_for_running_callback(callbacks: CallbackThread) -> None:
    going, proceed, called = threading.Event(), threading.Event(), []

    def call() -> None:
        going.set()
        proceed.wait(TIMEOUT)
        called.append("returned")

    callbacks.take([(call, ())])
    assert going.wait(TIMEOUT)
    callbacks.end()
    seen: list[list[str]] = []
    thread = threading.Thread(target=lambda: (callbacks.finish(None), seen.append(list(called))), daemon=True)
    thread.start()
    proceed.set()
    thread.join(TIMEOUT)
    assert seen == [["returned"]]


def test_finish_returns_if_never_started(callbacks: CallbackThread) -> None:
    assert returns(lambda: callbacks.finish(None))
    callbacks.end()
    assert returns(lambda: callbacks.finish(None))
