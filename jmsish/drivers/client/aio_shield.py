"""Puts off a task's cancellation until its operation has ended, without a further task for each operation.

When *all* tasks are cancelled, as at the end of ``asyncio.run``, an operation must stop at once: it may be waiting for
a broker that is gone. The caller cannot tell that from its own cancellation, but a task that nobody else knows can. One
such *sentinel* serves all of a connection's operations for as long as they overlap.
"""

from __future__ import annotations

import asyncio
import logging
from types import TracebackType

log = logging.getLogger("jmsish.client")


class Sentinel:
    """A task that does nothing until its last user has left."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.users = 0
        self.end: asyncio.Future[None] = loop.create_future()
        self._task = loop.create_task(self._wait(), name="jmsish operations")

    async def _wait(self) -> None:
        await self.end

    @property
    def is_cancelled(self) -> bool:
        return self.end.cancelled() or self._task.cancelled()  # the latter if it had not started


class Shield:
    """Surrounds one operation, and raises afterwards the cancellation that it has put off."""

    __slots__ = ("_cancellation", "_sentinel")

    def __init__(self, sentinel: Sentinel) -> None:
        self._sentinel = sentinel
        self._cancellation: asyncio.CancelledError | None = None

    async def __aenter__(self) -> Shield:
        self._sentinel.users += 1
        return self

    def puts_off(self, cancellation: asyncio.CancelledError) -> bool:
        """Return whether the operation is to go on."""
        self._cancellation = self._cancellation or cancellation
        return not self._sentinel.is_cancelled

    async def __aexit__(self, _: object, error: BaseException | None, __: TracebackType | None) -> None:
        sentinel = self._sentinel
        sentinel.users -= 1
        if isinstance(error, GeneratorExit):  # from the garbage collector, so the loop is gone
            return
        if not sentinel.users and not sentinel.end.done():
            sentinel.end.set_result(None)
            try:
                await asyncio.sleep(0)  # the sentinel ends meanwhile, so the call leaves no task behind
            except asyncio.CancelledError as cancellation:
                self.puts_off(cancellation)
        if self._cancellation is not None and (error is None or isinstance(error, Exception)):
            if error is not None:
                log.warning("a cancelled operation failed: %s", error)
            raise self._cancellation
