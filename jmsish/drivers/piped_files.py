"""Reads files of settings that may be pipes, such as ``<(command)`` and ``/dev/stdin``.

A pipe yields its contents once, but users and certificates are read again for a reload, a restart or a reconnect. So
the process remembers what each pipe last held.
"""

from __future__ import annotations

import os
import re
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from jmsish._util.textio import read_bytes

_DESCRIPTOR = re.compile(r"/dev/stdin|/(dev|proc/[^/]+)/fd/\d+")


class _Pipe:
    def __init__(self, path: str) -> None:
        self._path = path
        self._contents: bytes | None = None
        # Two readers would each get a part, so the second has to wait for the first.
        self._reading = threading.Lock()

    def read(self) -> bytes:
        with self._reading:
            if self._contents is None:
                self._contents = _read_to_end(self._path)
            elif sys.platform != "win32":
                # A named pipe may have a new writer. Without one, an ordinary open would wait for ever.
                with open(os.open(self._path, os.O_RDONLY | os.O_NONBLOCK), "rb") as stream:
                    os.set_blocking(stream.fileno(), True)
                    self._contents = read_bytes(stream) or self._contents
            return self._contents


_pipes: dict[tuple[str, int], _Pipe] = {}


def _read_to_end(path: str) -> bytes:
    with open(path, "rb") as stream:
        return read_bytes(stream)


def is_pipe(path: str) -> bool:
    # On Windows, even asking would use up a pipe's connection.
    return sys.platform != "win32" and Path(os.fsdecode(path)).is_fifo()


def read_file(path: str) -> bytes:
    """Return the contents of a file, or the last contents of a pipe that has been read to its end."""
    if not is_pipe(path):
        return _read_to_end(path)
    return _pipes.setdefault((path, os.stat(path).st_ino), _Pipe(path)).read()


@contextmanager
def as_regular_file(path: str) -> Iterator[str]:
    """Yield ``path``, or the path of a private copy if it is a pipe. OpenSSL reads keys only from paths."""
    if not is_pipe(path):
        yield path
    elif sys.platform == "linux" and hasattr(os, "memfd_create"):
        # This keeps a private key off the disk.
        with open(os.memfd_create("jmsish"), "wb") as memory:
            memory.write(read_file(path))
            memory.flush()
            yield f"/proc/self/fd/{memory.fileno()}"
    else:
        with tempfile.NamedTemporaryFile() as copy:
            copy.write(read_file(path))
            copy.flush()
            yield copy.name


def base_directory(path: str) -> str:
    """Return the directory that the paths in a file are relative to. For a descriptor, that is the current one."""
    return "" if _DESCRIPTOR.fullmatch(path) else os.path.dirname(path)
