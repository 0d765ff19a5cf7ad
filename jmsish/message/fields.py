"""Constants of the AMQP message format and its JMS mapping, and the interface to an encoded message."""

from __future__ import annotations

from typing import Any, Protocol

# Sections that hold a body (AMQP 3.2).
DATA = 0x75
AMQP_SEQUENCE = 0x76
AMQP_VALUE = 0x77

SECTION_CODES = {
    "amqp:header:list": 0x70,
    "amqp:delivery-annotations:map": 0x71,
    "amqp:message-annotations:map": 0x72,
    "amqp:properties:list": 0x73,
    "amqp:application-properties:map": 0x74,
    "amqp:data:binary": DATA,
    "amqp:amqp-sequence:list": AMQP_SEQUENCE,
    "amqp:amqp-value:*": AMQP_VALUE,
    "amqp:footer:map": 0x78,
}
"""The numeric descriptor of each message section, by its symbolic descriptor."""

# Fields of the properties section, by position (AMQP 3.2.4).
MESSAGE_ID = 0
USER_ID = 1
TO = 2
SUBJECT = 3
REPLY_TO = 4
CORRELATION_ID = 5
CONTENT_TYPE = 6
CONTENT_ENCODING = 7
ABSOLUTE_EXPIRY_TIME = 8
CREATION_TIME = 9
GROUP_ID = 10
GROUP_SEQUENCE = 11
REPLY_TO_GROUP_ID = 12
PROPERTY_COUNT = 13

# Message annotations of the JMS mapping.
MESSAGE_TYPE = "x-opt-jms-msg-type"
DESTINATION_TYPE = "x-opt-jms-dest"
REPLY_TO_TYPE = "x-opt-jms-reply-to"
DELIVERY_TIME = "x-opt-delivery-time"
LEGACY_DESTINATION_TYPE = "x-opt-to-type"
LEGACY_REPLY_TO_TYPE = "x-opt-reply-type"

JMS_ANNOTATIONS = frozenset(
    {MESSAGE_TYPE, DESTINATION_TYPE, REPLY_TO_TYPE, DELIVERY_TIME, LEGACY_DESTINATION_TYPE, LEGACY_REPLY_TO_TYPE}
)
"""Annotations that mirror JMS headers. Forwarding a message regenerates them instead of copying them."""

# Message annotations by which RabbitMQ 4 passes on the fields of AMQP 0-9-1.
BASIC_TYPE = "x-basic-type"
EXCHANGE = "x-exchange"
ROUTING_KEY = "x-routing-key"
ENCODED_BODY_TYPE = "amqp-1.0"
"""The 0-9-1 type by which RabbitMQ marks a body that consists of AMQP 1.0 sections. It is no application's type."""

ORIGINAL_ROUTE = {EXCHANGE: "jmsish_original_exchange", ROUTING_KEY: "jmsish_original_routing_key"}
"""The properties in which a copy keeps these annotations, which RabbitMQ replaces on every send."""

GROUP_PROPERTIES = frozenset({"JMSXGroupID", "JMSXGroupSeq", "JMS_AMQP_REPLY_TO_GROUP_ID"})
"""JMS properties that are sent as fields of the properties section, but are read from the application property of the
same name if the field is unset, because non-JMS clients send them that way. JMSXUserID must not be among them: brokers
verify only the user-id field.
"""

REMOTE_ERROR = "jmsish_remote_error"
"""The property that marks a reply as a failure. It holds the name of the error's type, and the body its text."""

JSON_CONTENT_TYPE = "application/json"
OCTET_STREAM = "application/octet-stream"
JAVA_OBJECT = "application/x-java-serialized-object"
PICKLED = "application/x-python-serialize"


class MessageSource(Protocol):
    """An encoded message whose sections are decoded on demand; see ``jmsish.codec.message.ReceivedMessage``.

    The caller may modify the returned values. Methods raise ``ValueError`` for malformed data.
    """

    prefix: Any
    """The decoded ``header`` and ``annotations``, shared between messages, and a ``jms_annotations`` cache."""

    text: str | None
    """The body, if it is a short string that has already been decoded."""
    has_application_properties: bool
    """Set only once the structure of the message has been validated."""

    def property(self, index: int) -> Any: ...
    def application_properties(self) -> dict[str, Any]: ...
    def encoded_application_properties(self) -> bytes: ...
    def body_section(self) -> int: ...
    def body(self) -> tuple[int, Any]: ...
    def encoded_body(self) -> bytes: ...
