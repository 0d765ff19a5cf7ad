"""Writes received messages as lines, as JSON or to files."""

from __future__ import annotations

import errno
import json
import os
from collections.abc import Callable
from pathlib import Path

import jmsish
from jmsish.cli.message_format import format_body, to_envelope
from jmsish.cli.output import print_line

MessageWriter = Callable[[jmsish.Message], None]


def write_line(message: jmsish.Message) -> None:
    print_line(format_body(message.body))


def write_json(message: jmsish.Message) -> None:
    print_line(json.dumps(to_envelope(message), ensure_ascii=False))


def _body_bytes(message: jmsish.Message) -> bytes:
    body = message.body
    return bytes(body) if isinstance(body, (bytes, bytearray)) else format_body(body).encode("utf-8")


class FileWriter:
    """Writes each body to a new file: `photo.jpg`, `photo-2.jpg` and so on. Never overwrites a file."""

    def __init__(self, path: str) -> None:
        self.path = Path(path)
        self.written = 0

    def check(self) -> None:
        """Raise `OSError` if the first file cannot be created."""
        if os.path.lexists(self.path):
            code = errno.EEXIST
        elif not self.path.parent.is_dir():
            code = errno.ENOENT
        elif not os.access(self.path.parent, os.W_OK):
            code = errno.EACCES
        else:
            return
        raise OSError(code, os.strerror(code), str(self.path))

    def __call__(self, message: jmsish.Message) -> None:
        self.written += 1
        path = self.path
        if self.written > 1:
            path = path.with_name(f"{path.stem}-{self.written}{path.suffix}")
        with open(path, "xb") as stream:
            stream.write(_body_bytes(message))
        print_line(str(path))


def message_writer(*, as_json: bool, file: str | None) -> MessageWriter:
    """Return the function that outputs a received message, as selected by --json or --file."""
    if file is not None:
        return FileWriter(file)
    return write_json if as_json else write_line
