"""Opens input files and standard input, and reports decoding problems in command-line terms."""

from __future__ import annotations

import argparse
import io
import os
import stat
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from typing import IO

from jmsish._util.textio import ByteOrderError, FileTooLargeError, LineTooLongError, TextError, read_lines
from jmsish.cli.errors import CommandError


def add_encoding_argument(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--encoding",
        metavar="NAME",
        type=_check_encoding,
        help="encoding of an input without a byte order mark, such as cp1252 (default: UTF-8)",
    )


def _check_encoding(name: str) -> str:
    try:
        "a".encode(name)
    except LookupError:
        raise argparse.ArgumentTypeError(f"unknown encoding {name!r}; try utf-8, utf-16 or cp1252") from None
    return name


def input_name(path: str) -> str:
    return "standard input" if path == "-" else path


def open_input(path: str) -> AbstractContextManager[IO[bytes]]:
    """Open a file for binary reading; "-" means standard input."""
    return _blocking(sys.stdin.buffer) if path == "-" else open(path, "rb")


def can_read_twice(stream: IO[bytes]) -> bool:
    """Return whether the input is a regular file or in memory. A terminal or pipe can claim to be seekable."""
    try:
        return stat.S_ISREG(os.fstat(stream.fileno()).st_mode) and stream.seekable()
    except AttributeError, OSError:  # A replacement for sys.stdin may have no descriptor.
        return isinstance(stream, io.BytesIO)


@contextmanager
def _blocking(stream: IO[bytes]) -> Iterator[IO[bytes]]:
    """Make reads wait within the block. On an inherited non-blocking pipe, a pause would look like the end."""
    with ExitStack() as undo:
        if sys.platform != "win32":
            # A replacement for sys.stdin may have no descriptor.
            with suppress(AttributeError, OSError):
                descriptor = stream.fileno()
                if not os.get_blocking(descriptor):
                    os.set_blocking(descriptor, True)
                    undo.callback(os.set_blocking, descriptor, False)
        yield stream


def input_lines(stream: IO[bytes], path: str, encoding: str | None, max_length: int) -> Iterator[str]:
    """Yield the decoded lines of the input."""
    with explaining_errors(path, "raise --max-line-length, or stream the file with --file"):
        yield from read_lines(stream, encoding, max_length=max_length)


@contextmanager
def explaining_errors(path: str, size_advice: str) -> Iterator[None]:
    """Turn an error in reading text into a `CommandError`. ``size_advice`` is the cure for too much input."""
    try:
        yield
    except (FileTooLargeError, LineTooLongError) as error:
        raise CommandError(f"{input_name(path)}: {error}; {size_advice}") from error
    except TextError as error:
        advice = " as --encoding" if isinstance(error, ByteOrderError) else ", or name its encoding with --encoding"
        raise CommandError(f"{input_name(path)}: {error}{advice}") from error
