"""Inspect a SQLite write-ahead log (section 4 of the SQLite file format).

SQLite takes the first invalid frame for the end of the log, which is right for a write that a crash cut short. But each
transaction is synced before the next one begins, so an invalid frame that is followed by a later transaction is damage.
"""

from __future__ import annotations

import struct
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

_HEADER: Final = struct.Struct(">I4xI4x8s8s")  # magic, page size, salt, checksum
_FRAME: Final = struct.Struct(">II8s8s")  # page number, database size (0 unless the frame commits), salt, checksum
_SCHEMA_COOKIE: Final = struct.Struct(">40xI")
_WORD_PAIRS: Final = {0x377F0682: struct.Struct("<II"), 0x377F0683: struct.Struct(">II")}


class Log(NamedTuple):
    damage: int | None
    """The offset of the damaged header or frame. Damage in the last transaction goes unnoticed."""
    stamps: set[int]
    """The schema cookies in the log's copies of the database's first page."""


def read_log(path: Path) -> Log | None:
    """Inspect a log, or return None if it is missing, empty or blank."""
    try:
        with path.open("rb") as log:
            return _inspect(log)
    except FileNotFoundError:
        return None


def _inspect(log: BinaryIO) -> Log | None:
    stamps: set[int] = set()
    header = log.read(_HEADER.size).ljust(_HEADER.size, b"\0")
    magic, page_size, salt, previous = _HEADER.unpack(header)
    words = _WORD_PAIRS.get(magic)
    if words is None or _checksum(words, bytes(8), header[:24]) != previous:
        # The header is synced before the first frame is written.
        return Log(0, stamps) if any(map(any, iter(lambda: log.read(1 << 16), b""))) else None
    frame_size = _FRAME.size + page_size
    first_invalid: int | None = None
    commit_frame = None
    while len(frame := log.read(frame_size)) == frame_size:
        page, commits, frame_salt, checksum = _FRAME.unpack_from(frame)
        content = frame[:8] + frame[_FRAME.size :]
        if frame_salt != salt or _checksum(words, previous, content) != checksum:
            first_invalid = first_invalid or log.tell() - frame_size
        elif not first_invalid:
            if page == 1:
                stamps.update(_SCHEMA_COOKIE.unpack_from(frame, _FRAME.size))
        elif commit_frame not in (None, content):  # SQLite may repeat a commit frame as padding
            return Log(first_invalid, stamps)
        previous, commit_frame = checksum, content if commits and frame_salt == salt else None
    return Log(None, stamps)


def _checksum(words: struct.Struct, previous: bytes, data: bytes) -> bytes:
    first, second = struct.unpack(">II", previous)
    for even, odd in words.iter_unpack(data):
        first = (first + even + second) & 0xFFFFFFFF
        second = (second + odd + first) & 0xFFFFFFFF
    return struct.pack(">II", first, second)
