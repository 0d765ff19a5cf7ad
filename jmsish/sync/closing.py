"""Context manager support for objects that have a ``close`` method."""

from __future__ import annotations

from typing import Any

from jmsish._api.base import StrictAttributes


class Closeable(StrictAttributes):
    """Calls ``close`` at the end of a ``with`` block."""

    def close(self) -> None:
        raise NotImplementedError

    def __enter__[C: Closeable](self: C) -> C:
        return self

    def __exit__(self, *exc_info: Any) -> None:
        self.close()
