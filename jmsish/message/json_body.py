"""Encode and decode JSON message bodies. Decoding into a type is delegated to pydantic."""

from __future__ import annotations

import dataclasses
import json
import zlib
from collections.abc import Callable, Mapping
from datetime import date, time
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from gzip import GzipFile
from io import BytesIO
from typing import Any
from uuid import UUID

from jmsish.errors import MessageFormatError
from jmsish.message.content_types import charset_of, decode_text, is_compressed

MAX_DECOMPRESSED_BYTES = 16 << 20


def _to_json_value(value: Any) -> Any:
    if not isinstance(value, type):
        if hasattr(value, "model_dump"):
            # pydantic reads fields by alias, so write them by alias too.
            return value.model_dump(mode="json", by_alias=True)
        if dataclasses.is_dataclass(value):
            return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if isinstance(value, (date, time)):
        return value.isoformat()
    if isinstance(value, (Decimal, UUID)):
        return str(value)
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, (set, frozenset)):
        return list(value)
    raise TypeError(f"unsupported type {type(value).__name__}; use JSON values, dataclasses or pydantic models")


_ENCODER = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=_to_json_value)


def dumps(value: object) -> str:
    """Serialise a value as compact JSON, or raise MessageFormatError."""
    try:
        return _ENCODER.encode(value)
    except (TypeError, ValueError, RecursionError) as error:
        raise MessageFormatError(f"cannot encode the body as JSON: {error}") from error


def loads(text: str, target: Any) -> Any:
    """Parse JSON, converting it to the type ``target`` unless that is None."""
    is_container = target in (dict, list)
    parse = json.loads if target is None or is_container else _typed_parser(target)
    try:
        value = parse(text.removeprefix("\ufeff"))
    except (ValueError, RecursionError) as error:
        raise MessageFormatError(f"cannot decode the body as JSON: {error}") from error
    if is_container and not isinstance(value, target):
        raise MessageFormatError(f"the JSON body has type {type(value).__name__}: expected {target.__name__}")
    return value


@lru_cache(maxsize=256)
def _typed_parser(target: Any) -> Callable[[str], Any]:
    try:
        from pydantic import TypeAdapter
    except ImportError as error:
        raise ImportError("decoding JSON into a type requires pydantic 2: pip install 'jmsish[pydantic]'") from error
    return TypeAdapter(target).validate_json


def bytes_to_text(data: bytes, content_type: str | None, content_encoding: str | None, max_bytes: int) -> str:
    """Return the text of a binary body, decompressing it if necessary."""
    if content_encoding and is_compressed(content_encoding):
        data, content_encoding = _decompress(data, content_encoding.strip().lower(), max_bytes), None
    charset = charset_of(content_type, content_encoding) or "utf-8"
    try:
        return decode_text(data, charset)
    except ValueError as error:
        raise MessageFormatError(f"the JSON body is not valid {charset}: {error}") from error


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
