"""Splitting a streamed body into data sections and frame-sized parts."""

from __future__ import annotations

import io
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from jmsish._api.streams import EMPTY_BODY, MAX_CHUNK_BYTES, FrameSplitter, read_chunks, stream_size
from jmsish.codec.message import ReceivedMessage
from jmsish.codec.message.sections import section_at, skip
from jmsish.message.fields import DATA

HEAD = b"\x00Sp\xc0\x02\x01A"
"""A header section with durable=true."""


def parts_of(chunks: list[bytes], size: int | None, frame_size: int) -> list[bytes]:
    splitter = FrameSplitter(HEAD, size, frame_size)
    return [part for chunk in chunks for part in splitter.add(chunk)] + splitter.end()


def sections(data: bytes) -> list[int]:
    codes, pos = [], 0
    while pos < len(data):
        code, value = section_at(data, pos)
        codes.append(code)
        pos = skip(data, value)
    return codes


@given(chunks=st.lists(st.binary(max_size=300), max_size=8), frame_size=st.integers(16, 700), known=st.booleans())
def test_parts_fill_frames_and_form_the_message(chunks: list[bytes], frame_size: int, known: bool) -> None:
    body = b"".join(chunks)
    parts = parts_of(chunks, len(body) if known else None, frame_size)
    assert all(len(part) == frame_size for part in parts[:-1]) and len(parts[-1]) <= frame_size
    message = ReceivedMessage(b"".join(parts))
    assert message.prefix.header.durable and message.body() == (DATA, body)


def test_known_size_gives_a_single_data_section() -> None:
    """Qpid JMS keeps only the last data section, so a file must be sent as one."""
    chunks = [b"one", b"", b"two"]
    assert sections(b"".join(parts_of(chunks, 6, 100))[len(HEAD) :]) == [DATA]
    assert sections(b"".join(parts_of(chunks, None, 100))[len(HEAD) :]) == [DATA, DATA]
    assert parts_of([], None, 100) == [HEAD + EMPTY_BODY]


@pytest.mark.parametrize(("size", "text"), [(5, "more than .*5"), (7, "after 6 of 7")])
def test_size_mismatch_is_rejected(size: int, text: str) -> None:
    with pytest.raises(ValueError, match=text):
        parts_of([b"one", b"two"], size, 100)


def test_source_size_is_remaining_bytes_or_unknown() -> None:
    file = io.BytesIO(b"0123456789")
    file.seek(4)
    assert stream_size(file) == 6 and file.tell() == 4
    assert stream_size(memoryview(b"abc")) == 3

    class Pipe(io.RawIOBase):
        def seekable(self) -> bool:
            return False

    broken: Any = type("Broken", (), {"seekable": lambda self: True, "tell": lambda self: None})()
    sizeless: list[Any] = [io.BytesIO(), Pipe(), [b"a"], broken]
    assert [stream_size(each) for each in sizeless] == [None] * 4


def test_sources_are_split_into_chunks() -> None:
    assert list(read_chunks(io.BytesIO(b"abcde"), 2)) == [b"ab", b"cd", b"e"]
    assert [bytes(chunk) for chunk in read_chunks(b"abcde", 2)] == [b"ab", b"cd", b"e"]
    assert list(read_chunks(iter([b"a", b"b"]), 1)) == [b"a", b"b"]
    assert (
        FrameSplitter(HEAD, None, 1 << 20).chunk_size == MAX_CHUNK_BYTES
        and FrameSplitter(HEAD, None, 500).chunk_size < 500
    )


def test_non_blocking_read_is_not_treated_as_eof() -> None:
    """Treating None as the end of the file would send a truncated body."""

    class Pipe(io.RawIOBase):
        reads = [b"one", None, b"two"]

        def read(self, size: int = -1) -> Any:
            return self.reads.pop(0)

    with pytest.raises(BlockingIOError, match="block"):
        list(read_chunks(Pipe(), 10))
