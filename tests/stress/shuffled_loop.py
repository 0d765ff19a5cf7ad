"""An event loop that runs what is ready in another order than it came, and puts some of it off for a few turns.

asyncio promises little about that order: what one transport tells its protocol comes in its order, and so do callbacks
of one future. Who is ready of several tasks goes first by the age of their being so, which no program should need: here
it is by the dice. What is neither a task's step nor a future's callback (sockets, pipes, timers, `call_soon`) keeps its
own order.
"""

from __future__ import annotations

import asyncio
import random
from collections import deque
from collections.abc import Callable, Coroutine
from contextvars import copy_context
from typing import Any, TypeVar

T = TypeVar("T")

LONGEST = 4
"""Turns for which something is put off at most; it may be put off again."""


class ShuffledLoop(asyncio.SelectorEventLoop):
    """By a seed, the same programs without sockets and threads run the same way."""

    def __init__(self, seed: object, put_off: float = 0.25) -> None:
        super().__init__()
        self.dice = random.Random(f"{seed}")
        self.put_off = put_off
        """How likely it is that a step is put off."""
        self._queued = {}

    def call_soon(self, callback, *args, context=None):
        owner = owner_of(callback, args)
        if owner is None:
            return super().call_soon(callback, *args, context=context)
        self._queued.setdefault(owner, deque()).append((copy_context() if context is None else context, callback, args))
        delay = self.dice.randint(1, LONGEST) if self.dice.random() < self.put_off else 0
        # The extra hop moves a callback behind others that became ready at the same time.
        return super().call_soon(self._run_next, owner, delay + self.dice.randint(0, 1))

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
    if args and asyncio.isfuture(args[0]):  # all that one future wakes goes by its order
        return id(args[0])
    if isinstance(owner, asyncio.Task):
        return id(owner)
    return None


def run_shuffled(seed: object, work: Callable[[], Coroutine[Any, Any, T]], put_off: float = 0.25) -> T:
    """As `asyncio.run`; a complaint to the loop (an exception nobody retrieved) is an error."""
    complaints: list[str] = []
    loop = ShuffledLoop(seed, put_off)
    loop.set_exception_handler(lambda _, context: complaints.append(f"{context}"))
    try:
        result = loop.run_until_complete(work())
        loop.run_until_complete(_rest(loop))
    finally:
        loop.close()
    if complaints:
        raise AssertionError("\n".join(complaints))
    return result


async def _rest(loop: ShuffledLoop) -> None:
    """What `asyncio.run` does at its end."""
    left = asyncio.all_tasks(loop) - {asyncio.current_task()}
    for task in left:
        task.cancel()
    await asyncio.gather(*left, return_exceptions=True)
    await loop.shutdown_asyncgens()
    await loop.shutdown_default_executor()
