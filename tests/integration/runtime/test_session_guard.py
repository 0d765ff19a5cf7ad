"""The guard that admits one thread or task at a time to a session."""

from __future__ import annotations

import asyncio
import threading
from contextlib import ExitStack
from typing import Any

import pytest

from jmsish.aio.session_guard import LISTENER_CALL
from jmsish.aio.session_guard import SessionGuard as AioSessionGuard
from jmsish.errors import ConcurrencyError
from jmsish.sync.session_guard import SessionGuard


class InterruptedLock:
    """A lock that raises KeyboardInterrupt just after it is first acquired."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self.interrupts = 1

    def acquire(self, *arguments: Any, **kwargs: Any) -> bool:
        taken = self._lock.acquire(*arguments, **kwargs)
        if self.interrupts:
            self.interrupts -= 1
            raise KeyboardInterrupt
        return taken

    def release(self) -> None:
        self._lock.release()


def rejects_other_thread(guard: SessionGuard) -> bool:
    refused: list[bool] = []

    def enter() -> None:
        try:
            with guard:
                refused.append(False)
        except ConcurrencyError:
            refused.append(True)

    thread = threading.Thread(target=enter)
    thread.start()
    thread.join()
    return refused[0]


def test_guard_is_reentrant_and_exclusive() -> None:
    guard = SessionGuard()
    with guard, guard:
        assert guard.wait(0)
        assert rejects_other_thread(guard)
        guard.leave()
        assert rejects_other_thread(guard)
    assert not rejects_other_thread(guard)


@pytest.mark.parametrize("action", ["with", "wait"])
def test_interrupt_on_entry_releases_the_guard(action: str) -> None:
    guard = SessionGuard()
    guard._lock = InterruptedLock()  # type: ignore[assignment]
    with pytest.raises(KeyboardInterrupt):
        if action == "wait":
            guard.wait(30)
        else:
            with guard:
                raise AssertionError("not reached")
    assert not rejects_other_thread(guard)
    assert guard.wait(0)
    guard.leave()
    assert not rejects_other_thread(guard)


def test_rejection_does_not_release_the_guard() -> None:
    guard = SessionGuard()
    with guard:
        assert rejects_other_thread(guard) and rejects_other_thread(guard)
        assert guard.wait(0)
        guard.leave()
    assert not rejects_other_thread(guard)


class PausingLock:
    """Pauses its first holder after acquiring or before releasing, until another thread contends for the lock."""

    def __init__(self, pause_at: str) -> None:
        self._lock = threading.RLock()
        self._pause_at = pause_at
        self._holder = 0
        self.paused, self.resume = threading.Event(), threading.Event()

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        me = threading.get_ident()
        if self.paused.is_set() and me != self._holder and blocking:
            self.resume.set()
        taken = self._lock.acquire(blocking, timeout)
        if taken and not self._holder:
            self._holder = me
            self._pause("acquire")
        return taken

    def release(self) -> None:
        self._pause("release")
        self._lock.release()

    def _pause(self, pause_at: str) -> None:
        if pause_at == self._pause_at and threading.get_ident() == self._holder and not self.paused.is_set():
            self.paused.set()
            assert self.resume.wait(30)


@pytest.mark.parametrize("pause_at", ["acquire", "release"])
def test_listener_poll_does_not_reject_other_threads(pause_at: str) -> None:
    """The listener thread holds the guard briefly to check for messages. Other threads must wait, not fail."""
    guard = SessionGuard()
    lock = PausingLock(pause_at)
    guard._lock = lock  # type: ignore[assignment]

    def poll() -> None:
        assert guard.wait(30, polling=True)
        guard.leave()

    poller = threading.Thread(target=poll)
    poller.start()
    assert lock.paused.wait(30)
    refused = rejects_other_thread(guard)
    lock.resume.set()
    poller.join()
    assert not refused


async def child_task_admitted(call: object, *guards: AioSessionGuard) -> bool:
    """Return whether a task started within this listener call can enter all the guards."""

    async def enter() -> bool:
        with ExitStack() as stack:
            try:
                for guard in guards:
                    stack.enter_context(guard)
            except ConcurrencyError:
                return False
            return True

    token = LISTENER_CALL.set(call)
    try:
        return await asyncio.create_task(enter())
    finally:
        LISTENER_CALL.reset(token)


def test_only_tasks_of_the_listener_are_admitted() -> None:
    async def main() -> None:
        guard, call = AioSessionGuard(), object()
        with guard:
            assert not await child_task_admitted(call, guard)
            guard.listener_call = call
            assert await child_task_admitted(call, guard) and await child_task_admitted(call, guard, guard)
            assert not await child_task_admitted(None, guard) and not await child_task_admitted(object(), guard)
            guard.listener_call = None
            assert not await child_task_admitted(call, guard)
        assert await child_task_admitted(None, guard)

    asyncio.run(main())


def test_child_task_holds_guard_after_listener_returns() -> None:
    async def main() -> None:
        guard, call = AioSessionGuard(), object()
        inside, leave = asyncio.Event(), asyncio.Event()

        async def stay() -> None:
            async with guard:
                with guard:
                    inside.set()
                    await leave.wait()

        with guard:
            guard.listener_call = call
            token = LISTENER_CALL.set(call)
            child = asyncio.create_task(stay(), name="child")
            LISTENER_CALL.reset(token)
            await inside.wait()
            assert not await child_task_admitted(call, guard)
            with pytest.raises(ConcurrencyError, match="'child'"):
                guard.__enter__()
            guard.listener_call = None
        assert not await child_task_admitted(None, guard)
        waiting = asyncio.create_task(guard.wait())
        leave.set()
        await child
        assert await waiting

    asyncio.run(main())
