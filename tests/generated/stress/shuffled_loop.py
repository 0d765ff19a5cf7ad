"""An event loop that runs ready tasks in random order and delays some for a few iterations.

Correct programs do not depend on which ready task runs first. The orders that asyncio does guarantee are kept: the
callbacks of one future, and all socket, pipe, timer and plain `call_soon` callbacks.
"""

from __future__ import annotations

import asyncio
import random
from collections import deque
from collections.abc import Callable, Coroutine
from contextvars import copy_context
from typing import Any

MAX_DELAY = 4
"""The longest delay of one step, in loop iterations."""


class ShuffledLoop(asyncio.SelectorEventLoop):
    """The schedule depends only on the seed, unless the program uses sockets or threads."""

    def __init__(self, seed: object, delay_probability: float = 0.25) -> None:
        super().__init__()
        self.rng = random.Random(f"{seed}")
        self.delay_probability = delay_probability
        self._queued = {}

    def call_soon(self, callback, *args, context=None):
        owner = owner_of(callback, args)
        if owner is None:
            return super().call_soon(callback, *args, context=context)
        self._queued.setdefault(owner, deque()).append((copy_context() if context is None else context, callback, args))
        delay = self.rng.randint(1, MAX_DELAY) if self.rng.random() < self.delay_probability else 0
        # The extra hop moves a callback behind others that became ready at the same time.
        return super().call_soon(self._run_next, owner, delay + self.rng.randint(0, 1))

    def _run_next(self, owner, delay):
        """Run the owner's oldest callback after ``delay`` more iterations."""
        if delay:
            super().call_soon(self._run_next, owner, delay - 1)
            return
        context, callback, args = self._queued[owner].popleft()
        if not self._queued[owner]:
            del self._queued[owner]
        context.run(callback, *args)


def owner_of(callback, args):
    """Identify the task or future of a callback. None means that it must keep its place."""
    owner = getattr(callback, "__self__", None)
    if isinstance(owner, asyncio.AbstractEventLoop):
        return None
    if args and asyncio.isfuture(args[0]):  # The callbacks of one future keep their order.
        return id(args[0])
    if isinstance(owner, asyncio.Task):
        return id(owner)
    return None


def run_shuffled[T](seed: object, work: Callable[[], Coroutine[Any, Any, T]], delay_probability: float = 0.25) -> T:
    """Run like `asyncio.run`, but fail if anything reaches the loop's exception handler."""
    errors: list[str] = []
    loop = ShuffledLoop(seed, delay_probability)
    loop.set_exception_handler(lambda _, context: errors.append(f"{context}"))
    try:
        result = loop.run_until_complete(work())
        loop.run_until_complete(_shut_down(loop))
    finally:
        loop.close()
    if errors:
        raise AssertionError("\n".join(errors))
    return result


async def _shut_down(loop: ShuffledLoop) -> None:
    """Clean up as `asyncio.run` does."""
    pending = asyncio.all_tasks(loop) - {asyncio.current_task()}
    for task in pending:
        task.cancel()
    await asyncio.gather(*pending, return_exceptions=True)
    await loop.shutdown_asyncgens()
    await loop.shutdown_default_executor()
