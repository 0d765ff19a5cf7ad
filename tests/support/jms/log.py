"""Event logs that listeners append to and tests wait on."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable

from tests.support.jms.blocking import TIMEOUT


class Log:
    """A thread-safe event log for the sync API."""

    def __init__(self) -> None:
        self.items: list[str] = []
        self._changed = threading.Condition()

    def add(self, item: str) -> None:
        with self._changed:
            self.items.append(item)
            self._changed.notify_all()

    async def _wait(self, condition: Callable[[], bool]) -> bool:
        """Wait for the condition and return whether it holds. Each new item restarts the timeout."""
        with self._changed:
            while not condition():
                if not self._changed.wait(TIMEOUT):
                    return condition()
        return True

    async def wait_for_count(self, count: int) -> list[str]:
        """Wait for at least `count` items and return all items."""
        if not await self._wait(lambda: len(self.items) >= count):
            raise AssertionError(f"waited for {count} items, got {self.items}")
        return list(self.items)

    async def wait_for(self, item: str) -> None:
        if not await self._wait(lambda: item in self.items):
            raise AssertionError(f"waited for {item!r}, got {self.items}")


class LoopLog(Log):
    """An event log for use within one event loop."""

    def __init__(self) -> None:
        super().__init__()
        self._waiting: list[asyncio.Future[None]] = []

    def add(self, item: str) -> None:
        self.items.append(item)
        for future in self._waiting:
            if not future.done():
                future.set_result(None)

    async def _wait(self, condition: Callable[[], bool]) -> bool:
        while not condition():
            future = asyncio.get_running_loop().create_future()
            self._waiting.append(future)
            try:
                await asyncio.wait_for(future, TIMEOUT)
            except TimeoutError:
                return condition()
            finally:
                self._waiting.remove(future)
        return True
