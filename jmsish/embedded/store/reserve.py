"""Keep disk space in reserve, so that a full disk can still record that messages were consumed."""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import IO, Final

RESERVE_BYTES: Final = 32 << 20
"""Disk space that sends may not use. At most a quarter of the disk."""
_BALLAST_BYTES: Final = 8 << 20
"""The part of the reserve that is allocated, so that other programs cannot take it: enough for one checkpoint."""


class DiskReserve:
    """The reserve of one store. Its ballast is a file without a name, which disappears with the process."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._ballast: IO[bytes] | None = None
        self._ballast_size = 0
        self.size = min(RESERVE_BYTES, shutil.disk_usage(directory).total // 4) or RESERVE_BYTES

    def free_space(self) -> int:
        """Return the free bytes, including the ballast. Allocate the ballast if there is room for it."""
        disk = shutil.disk_usage(self._directory)
        if not disk.total:  # the file system does not say
            return sys.maxsize
        free = disk.free + self._ballast_size
        if self._ballast is None and free >= self.size and sys.platform == "linux":
            size = min(_BALLAST_BYTES, self.size)
            with suppress(OSError):
                self._ballast = tempfile.TemporaryFile(dir=self._directory)  # noqa: SIM115
                os.posix_fallocate(self._ballast.fileno(), 0, size)
                self._ballast_size = size
        return free

    def release(self) -> bool:
        """Give the ballast back to the disk, and return whether there was any."""
        ballast, size = self._ballast, self._ballast_size
        self._ballast, self._ballast_size = None, 0
        if ballast is not None:
            ballast.close()
        return size > 0
