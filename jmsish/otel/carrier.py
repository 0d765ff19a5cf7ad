"""Writes and reads the trace context and baggage of a message, with OpenTelemetry's configured propagators.

By default, each field goes into an annotation such as ``x-opt-traceparent``, which peers may ignore (AMQP 3.2.10). Java
and Azure instrumentation reads only application properties, so the fields can go there instead.

Reading follows the W3C draft "Trace Context: AMQP protocol": annotations come before properties, and ``traceparent``
may be text or binary. The ``x-opt-`` prefix of the names is optional.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from opentelemetry import baggage, context, propagate
from opentelemetry.context import Context
from opentelemetry.propagators.textmap import Getter

from jmsish.codec.message import split_header, with_annotations
from jmsish.message import Message

PREFIX = "x-opt-"
_DASH = "__dash__"
"""How OpenTelemetry's Java instrumentation writes a hyphen, which a JMS property name cannot contain."""


def _inject(source: Context | None = None) -> dict[str, str]:
    fields: dict[str, str] = {}
    propagate.inject(fields, source)
    return fields


def current() -> dict[str, str]:
    """Return the current context as application properties, without fields whose names would make the send fail."""
    properties = {name.replace("-", _DASH): text for name, text in _inject().items()}
    return {name: text for name, text in properties.items() if name.isidentifier()}


@contextmanager
def restoring_optional_fields(message: Message) -> Iterator[None]:
    """Undo what the block writes to the properties that the next send might not replace, such as the baggage.

    Those that identify the span stay, so that a sender can read them.
    """
    required = {name.replace("-", _DASH) for name in _inject(baggage.clear())} - {"tracestate"}
    optional = current().keys() - required
    own = {name: message.properties[name] for name in optional if name in message.properties}
    try:
        yield
    finally:
        for name in optional:
            message.properties.pop(name, None)
        message.properties.update(own)


def current_annotations() -> dict[str, str]:
    """Return the current context as annotations."""
    return {PREFIX + name: text for name, text in _inject().items() if name.isascii()}


def is_annotated(message: Message) -> bool:
    """Return whether a message has arrived with a trace context in its annotations."""
    return message._source is not None and bool(_extract([message._source.prefix.annotations]))


def annotate(payload: bytes) -> bytes:
    """Add the current trace context to the annotations of an encoded message or message head."""
    fields = current_annotations()
    if not fields:
        return payload
    header_end = split_header(payload)[1]
    return payload[:header_end] + with_annotations(payload, header_end, fields)


def extract(message: Message) -> Context:
    """Return the sender's trace context and baggage, or an empty context."""
    source = message._source
    sections: list[Mapping[Any, Any]] = [] if source is None else [source.prefix.annotations]
    return _extract((*sections, message.properties))


@contextmanager
def restored(fields: Mapping[str, str]) -> Iterator[None]:
    """Make the context that ``current`` or ``current_annotations`` returned earlier current in the block."""
    token = context.attach(_extract([fields]))
    try:
        yield
    finally:
        context.detach(token)


def _extract(sections: Iterable[Mapping[Any, Any]]) -> Context:
    propagator = propagate.get_global_textmap()
    for section in sections:
        fields = {
            str(name).removeprefix(PREFIX).replace(_DASH, "-").lower(): text
            for name, value in section.items()
            if (text := _text(value))
        }
        if any(name.lower() in fields for name in propagator.fields):
            return propagator.extract(fields, Context(), _GETTER)
    return Context()


class _FieldGetter(Getter[dict[str, str]]):
    """Ignores the case of names, which propagators expect of HTTP headers."""

    def get(self, carrier: dict[str, str], key: str) -> list[str] | None:
        return [carrier[key.lower()]] if key.lower() in carrier else None

    def keys(self, carrier: dict[str, str]) -> list[str]:
        return list(carrier)


_GETTER = _FieldGetter()


def _text(value: Any) -> str | None:
    """Return a field in HTTP header form. The binary form is a version and three numbered fields."""
    if isinstance(value, str):
        return str(value)
    if isinstance(value, bytes) and len(value) == 29 and (value[0], value[1], value[18], value[27]) == (0, 0, 1, 2):
        return f"00-{value[2:18].hex()}-{value[19:27].hex()}-{value[28]:02x}"
    return None
