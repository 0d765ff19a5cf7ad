"""Variants of contextlib's decorators, for blocks that enclose the application's code.

Since Python 3.11, the originals assign to the ``__traceback__`` of a passing exception. If that is a frozen dataclass,
the caller gets a ``FrozenInstanceError`` in its place. These may go once contextlib no longer does so.
"""

from __future__ import annotations

import contextlib
from dataclasses import FrozenInstanceError
from functools import wraps
from typing import TYPE_CHECKING, Any

__all__ = ["asynccontextmanager", "contextmanager"]


class _Block(contextlib._GeneratorContextManager):  # type: ignore[type-arg]
    def __exit__(self, kind: Any, error: BaseException | None, traceback: Any) -> bool | None:
        try:
            return super().__exit__(kind, error, traceback)
        except FrozenInstanceError as failure:
            if error is None or failure.__context__ is not error:
                raise
            return False


class _AsyncBlock(contextlib._AsyncGeneratorContextManager):  # type: ignore[type-arg]
    async def __aexit__(self, kind: Any, error: BaseException | None, traceback: Any) -> bool | None:
        try:
            return await super().__aexit__(kind, error, traceback)
        except FrozenInstanceError as failure:
            if error is None or failure.__context__ is not error:
                raise
            return False


if TYPE_CHECKING:
    from contextlib import asynccontextmanager, contextmanager
else:

    def contextmanager(function):
        return wraps(function)(lambda *arguments, **keywords: _Block(function, arguments, keywords))

    def asynccontextmanager(function):
        return wraps(function)(lambda *arguments, **keywords: _AsyncBlock(function, arguments, keywords))
