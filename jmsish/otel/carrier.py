"""Writes and reads the W3C trace context of a message.

By default, the context goes into the annotations ``x-opt-traceparent`` and ``x-opt-tracestate``, which peers may ignore
(AMQP 3.2.10). Java and Azure instrumentation reads only application properties, so it can go there instead.

Reading follows the W3C draft "Trace Context: AMQP protocol": annotations come before properties, and values may be text
or binary. The ``x-opt-`` prefix of the names is optional.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from opentelemetry.context import Context
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from jmsish.codec.message import split_header, with_annotations
from jmsish.message import Message

PREFIX = "x-opt-"
FIELDS = ("traceparent", "tracestate")

_w3c = TraceContextTextMapPropagator()


def current() -> dict[str, str]:
    """Return the fields of the current trace context, if there is one."""
    fields: dict[str, str] = {}
    _w3c.inject(fields)
    return fields


def annotate(payload: bytes) -> bytes:
    """Add the current trace context to the annotations of an encoded message or message head."""
    fields = current()
    if not fields:
        return payload
    header_end = split_header(payload)[1]
    return payload[:header_end] + with_annotations(
        payload, header_end, {PREFIX + name: text for name, text in fields.items()}
    )


def extract(message: Message) -> Context:
    """Return the sender's trace context, or an empty context."""
    source = message._source
    sections: list[Mapping[str, Any]] = [] if source is None else [source.prefix.annotations]
    for section in (*sections, message.properties):
        fields = {}
        for name in FIELDS:
            text = _text(section.get(PREFIX + name, section.get(name)))
            if text:
                fields[name] = text
        if "traceparent" in fields:
            return _w3c.extract(fields, Context())
    return Context()


def _text(value: Any) -> str | None:
    """Return a field in HTTP header form. The binary form is a version and three numbered fields."""
    if isinstance(value, str):
        return str(value)
    if isinstance(value, bytes) and len(value) == 29 and (value[0], value[1], value[18], value[27]) == (0, 0, 1, 2):
        return f"00-{value[2:18].hex()}-{value[19:27].hex()}-{value[28]:02x}"
    return None
