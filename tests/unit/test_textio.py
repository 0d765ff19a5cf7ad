"""The text reader shared by the command line and the configuration loader."""

import codecs
import io
import os

import pytest

from jmsish._util import textio
from jmsish._util.textio import LineTooLongError, TextError, decode_text, read_lines

MARK = "\ufeff"
TEXT = "one\n\n€5 O’Brien\nZürich"


class Trickle(io.BytesIO):
    def read1(self, size):
        return self.read(1)


@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize(
    ("mark", "encoding"), [("", "utf-8"), (MARK, "utf-8"), (MARK, "utf-16-le"), (MARK, "utf-16-be")]
)
def test_mark_and_newlines_are_honoured(mark, encoding, newline):
    data = (mark + TEXT.replace("\n", newline)).encode(encoding)
    assert decode_text(data) == TEXT
    assert list(read_lines(Trickle(data))) == TEXT.splitlines(keepends=True)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_empty_file_has_no_lines(encoding):
    assert list(read_lines(io.BytesIO("".encode(encoding)))) == []


@pytest.mark.parametrize("encoding", ["cp1250", "iso8859_2", "mac_latin2", "utf-16-le", "utf-32", "utf-32-be"])
def test_named_encoding_is_used(encoding):
    data = "Łódź\n".encode(encoding)
    assert decode_text(data, encoding) == "Łódź\n"
    assert list(read_lines(Trickle(data), encoding)) == ["Łódź\n"]


def test_mark_of_a_named_utf_32_is_dropped():
    assert decode_text(f"{MARK}a".encode("utf-32-le"), "utf-32-le") == "a"


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_mark_overrides_the_named_encoding(encoding):
    assert decode_text("Привет\n".encode(encoding), "cp1252") == "Привет\n"


@pytest.mark.parametrize(
    "data",
    ["a\nŁódź".encode("cp1250"), b"\xc3\xa9\n\xe9", b"a\r\xe9", b"a\n\xff\x00\x01", "a\nb".encode("utf-16")[:-1]],
)
@pytest.mark.parametrize("stream_class", [io.BytesIO, Trickle])
def test_other_encoding_or_truncated_input_is_refused_with_its_line(data, stream_class):
    with pytest.raises(TextError, match="line 2 is not valid UTF-"):
        list(read_lines(stream_class(data)))


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be", "utf-32", "utf-32-le", "utf-32-be"])
def test_other_form_of_unicode_is_refused(encoding):
    with pytest.raises(TextError, match="line 1 has a NUL"):
        decode_text("one\ntwo".encode(encoding))


def test_nul_needs_a_named_encoding():
    with pytest.raises(TextError, match="line 2 has a NUL"):
        decode_text(b"a\nb\0\nc")
    assert decode_text(b"a\0", "utf-8") == "a\0"


def test_overlong_line_is_rejected_before_its_end():
    stream = io.BytesIO(b"12345\n" + b"x" * 1_000_000)
    with pytest.raises(LineTooLongError, match="line 2 .* 5 "):
        list(read_lines(stream, max_length=5))
    assert stream.tell() < 100_000


def test_line_is_yielded_while_pipe_is_open():
    reader, writer = os.pipe()
    with open(reader, "rb") as source, open(writer, "wb", buffering=0) as sink:
        sink.write(b"a\n")
        assert next(read_lines(source)) == "a\n"


def test_binary_file_is_refused_at_its_first_invalid_byte(monkeypatch):
    handler, calls = codecs.lookup_error(textio._STOP_AT_INVALID), []
    codecs.register_error("counting", lambda error: calls.append(error.start) or handler(error))
    monkeypatch.setattr(textio, "_STOP_AT_INVALID", "counting")
    with pytest.raises(TextError, match="line 2"):
        decode_text(b"one\n" + b"\xff" * 1000)
    assert calls == [4]
