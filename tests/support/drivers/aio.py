"""Run and cancel asyncio scenarios."""

from __future__ import annotations

import asyncio
import contextlib
import importlib
from collections.abc import Awaitable, Coroutine
from importlib.util import find_spec
from typing import Any

import pytest

TIMEOUT = 30.0

LOOPS = ["asyncio", pytest.param("uvloop", marks=pytest.mark.skipif(not find_spec("uvloop"), reason="needs uvloop"))]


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


def run_on[T](loop: str, scenario: Coroutine[Any, Any, T]) -> T:
    """Run a scenario on the event loop of the module `asyncio` or `uvloop`."""
    return importlib.import_module(loop).run(asyncio.wait_for(scenario, TIMEOUT))
