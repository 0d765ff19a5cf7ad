"""Variants of contextlib's decorators, for blocks that enclose the application's code.

The originals assign to the ``__traceback__`` of a passing exception. If that is a frozen dataclass, the caller
gets a ``FrozenInstanceError`` in its place. These may go once contextlib no longer does so.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from dataclasses import FrozenInstanceError
from functools import partial, wraps
from typing import TYPE_CHECKING, Any

__all__ = ["asynccontextmanager", "contextmanager"]


class _Block:
    """Wraps the context manager that ``create`` returns. As a decorator, it needs a new one for each call."""

    def __init__(self, create: Callable[[], Any]) -> None:
        self._create = create
        self._inner = create()

    def __enter__(self) -> Any:
        return self._inner.__enter__()

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> Any:
        try:
            return self._inner.__exit__(kind, error, traceback)
        except FrozenInstanceError as failure:
            if error is None or failure.__context__ is not error:
                raise
            return False

    def __call__(self, function: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(function)
        def call(*arguments: Any, **keywords: Any) -> Any:
            with _Block(self._create):
                return function(*arguments, **keywords)

        return call


class _AsyncBlock:
    def __init__(self, create: Callable[[], Any]) -> None:
        self._create = create
        self._inner = create()

    async def __aenter__(self) -> Any:
        return await self._inner.__aenter__()

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> Any:
        try:
            return await self._inner.__aexit__(kind, error, traceback)
        except FrozenInstanceError as failure:
            if error is None or failure.__context__ is not error:
                raise
            return False

    def __call__(self, function: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(function)
        async def call(*arguments: Any, **keywords: Any) -> Any:
            async with _AsyncBlock(self._create):
                return await function(*arguments, **keywords)

        return call


if TYPE_CHECKING:
    from contextlib import asynccontextmanager, contextmanager
else:

    def contextmanager(function):
        create = contextlib.contextmanager(function)
        return wraps(function)(lambda *arguments, **keywords: _Block(partial(create, *arguments, **keywords)))

    def asynccontextmanager(function):
        create = contextlib.asynccontextmanager(function)
        return wraps(function)(lambda *arguments, **keywords: _AsyncBlock(partial(create, *arguments, **keywords)))
