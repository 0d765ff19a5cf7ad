"""Keeps the tasks that a failed ``transaction`` block has left behind, as ``gather`` does, out of the next one."""

from __future__ import annotations

from contextvars import Token
from functools import partial
from typing import Any

from jmsish.aio.session_guard import SessionGuard
from jmsish.client.session import ClientSession
from jmsish.drivers.client.aio_callbacks import TRANSACTION_BLOCKS
from jmsish.errors import IllegalStateError

_CALL_SECONDS = 1.0
"""How long a failed block waits for such a task to leave the session, which the program's next call needs."""


class BlockTasks:
    """Stands for the tasks that are started in one block, which the current task is entering."""

    __slots__ = ("_core", "_guard", "_token", "is_stopped")

    def __init__(self, guard: SessionGuard, core: ClientSession) -> None:
        self._guard = guard
        self._core = core
        self.is_stopped = False
        self._token: Token[Any] | None = TRANSACTION_BLOCKS.set({**(TRANSACTION_BLOCKS.get() or {}), guard: self})

    def release(self) -> bool:
        """Take the current task out of the block. Return False if it is not the one that has entered the block."""
        token, self._token = self._token, None
        if token is None:
            return False
        blocks = {**(TRANSACTION_BLOCKS.get() or {})}
        try:
            TRANSACTION_BLOCKS.reset(token)
        except ValueError:
            return False
        # Blocks in generators need not end in reverse order, so the earlier value may be out of date.
        del blocks[self._guard]
        TRANSACTION_BLOCKS.set(blocks)
        return True

    def stop(self) -> None:
        """Refuse the tasks' sends and receives, including those that are waiting."""
        # Another task finalizes a dropped generator. The task that has entered the block must then stay usable.
        if not self.release():
            return
        self.is_stopped = True
        self._core.check_caller = partial(_check_caller, self._guard)
        for producer in self._core.producers:
            producer.wake_sender()
        for consumer in self._core.consumers:
            consumer.wake_receiver()

    async def stop_and_wait(self) -> None:
        self.stop()
        if self.is_stopped:
            await self._guard.wait_for_other_call(_CALL_SECONDS)


def _check_caller(guard: SessionGuard) -> None:
    tasks = (TRANSACTION_BLOCKS.get() or {}).get(guard)
    if tasks is not None and tasks.is_stopped:
        raise IllegalStateError(
            "this task was started in a transaction() block that has failed, so it cannot send or receive: "
            "use asyncio.TaskGroup to end such tasks with the block, or make this call inside the task's own block"
        )
