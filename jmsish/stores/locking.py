"""An exclusive lock on a store directory. The operating system releases it if the process dies."""

from __future__ import annotations

import os
import sys
from pathlib import Path

from jmsish.broker.store import StoreError


class DirectoryLock:
    """Excludes other brokers, in this process or another, from construction until :meth:`release`."""

    def __init__(self, directory: Path) -> None:
        if sys.platform == "win32":
            self._descriptor = os.open(directory / "lock", os.O_RDWR | os.O_CREAT, 0o600)
        else:
            self._descriptor = os.open(directory, os.O_RDONLY)
        try:
            _lock(self._descriptor)
        except OSError as error:
            self.release()
            if not isinstance(error, (BlockingIOError, PermissionError)):
                raise
            raise StoreError(
                f"the store {str(directory)!r} is in use by another broker: stop that one or use another directory"
            ) from None

    def release(self) -> None:
        """Close this process's handle. In a forked child, that leaves the parent's lock in place."""
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)


def _lock(descriptor: int) -> None:
    if sys.platform == "win32":
        import msvcrt

        msvcrt.locking(descriptor, msvcrt.LK_NBLCK, 1)
    else:
        import fcntl

        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
