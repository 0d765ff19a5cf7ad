"""Run and cancel asyncio scenarios."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Coroutine
from typing import Any

TIMEOUT = 30.0


def run_scenario(scenario: Coroutine[Any, Any, None]) -> None:
    asyncio.run(asyncio.wait_for(scenario, TIMEOUT))


async def cancelled_after(iterations: int, call: Awaitable[Any]) -> Any:
    """Cancel a call after some loop iterations. Return its result, or None if it had not finished."""
    task = asyncio.ensure_future(call)
    for _ in range(iterations):
        await asyncio.sleep(0)
    task.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        return await task
    return None
