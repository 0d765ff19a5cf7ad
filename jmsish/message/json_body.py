"""Convert between message bodies and JSON values, reporting every failure as ``MessageFormatError``."""

from __future__ import annotations

import json
import re
import zlib
from gzip import GzipFile
from io import BytesIO
from typing import Any

from jmsish.errors import MessageFormatError
from jmsish.message import json_encoder
from jmsish.message.content_types import charset_of, decode_text, find_codec, is_compressed
from jmsish.message.json_decoder import TypedDecoder, decoder_for

MAX_DECOMPRESSED_BYTES = 16 << 20
_MAX_ENCODINGS = 8


def dumps(value: object) -> str:
    """Serialise a value as compact JSON, or raise MessageFormatError."""
    try:
        text = json_encoder.encode(value)
        if not text.isascii():
            text.encode()  # an unpaired surrogate has no UTF-8 form
    except (TypeError, ValueError, RecursionError) as error:
        raise MessageFormatError(f"cannot encode the body as JSON: {error}") from error
    return text


def loads(text: str, target: Any) -> Any:
    """Parse JSON, converting it to ``target`` unless that is None. The target is a type or its decoder."""
    is_container = target is dict or target is list
    if target is None or is_container:
        parse: Any = json.loads
    else:
        parse = (target if isinstance(target, TypedDecoder) else decoder_for(target)).decode
    try:
        value = parse(text.removeprefix("\ufeff"))
    except (ValueError, RecursionError) as error:
        raise MessageFormatError(f"cannot decode the body as JSON: {error}") from error
    if is_container and not isinstance(value, target):
        raise MessageFormatError(f"the JSON body has type {type(value).__name__}: expected {target.__name__}")
    return value


def bytes_to_text(data: bytes, content_type: str | None, content_encoding: str | None, max_bytes: int) -> str:
    """Return the text of a binary body, decompressing it if necessary."""
    default = "utf-8"
    if content_encoding and is_compressed(content_encoding):
        # A list is in the order of application (RFC 9110, 8.4). Spring AMQP appends a character set, even with a colon.
        names = [name.strip().lower() for name in re.split("[,:]", content_encoding, maxsplit=_MAX_ENCODINGS - 1)]
        content_encoding = None
        for name in reversed(names):
            if is_compressed(name):
                data = _decompress(data, name, max_bytes)
            elif codec := find_codec(name):
                content_encoding = default = codec
    elif content_encoding and (codec := find_codec(content_encoding)) and codec != default and not _is_utf8(data):
        default = codec
    charset = charset_of(content_type, content_encoding) or default
    try:
        return decode_text(data, charset)
    except ValueError as error:
        raise MessageFormatError(f"the JSON body is not valid {charset}: {error}") from error


def _is_utf8(data: bytes) -> bool:
    """Return whether JSON is UTF-8 in spite of its label. Text in another character set is hardly ever valid UTF-8."""
    try:
        data.decode()
    except ValueError:
        return False
    # JSON allows neither byte. They show UTF-16, UTF-32 or ISO 2022.
    return b"\0" not in data and b"\x1b" not in data


def _decompress(data: bytes, encoding: str, max_bytes: int) -> bytes:
    if max_bytes < 1:
        raise ValueError(f"max_bytes must be positive, not {max_bytes}")
    try:
        if encoding in ("gzip", "x-gzip"):
            with GzipFile(fileobj=BytesIO(data)) as file:
                result = file.read(max_bytes + 1)
        elif encoding == "deflate":
            stream = zlib.decompressobj()
            result = stream.decompress(data, max_bytes + 1)
            if len(result) <= max_bytes and not stream.eof:
                raise EOFError("the data is truncated")
        else:
            raise MessageFormatError(f"unsupported content encoding {encoding!r}: expected gzip or deflate")
    except (OSError, EOFError, zlib.error) as error:
        raise MessageFormatError(f"cannot decompress the {encoding} body: {error}") from error
    if len(result) > max_bytes:
        raise MessageFormatError(f"the decompressed body is larger than max_bytes={max_bytes}")
    return result
