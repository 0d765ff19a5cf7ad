"""TextMessage and ObjectMessage, whose bodies are a single value."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from jmsish.errors import MessageFormatError
from jmsish.message import json_body
from jmsish.message.base import UNREAD, Message
from jmsish.message.content_types import charset_of, decode_text
from jmsish.message.fields import AMQP_VALUE, DATA, JAVA_OBJECT, JSON_CONTENT_TYPE, PICKLED
from jmsish.message.pickling import dump_pickle, load_pickle
from jmsish.message.values import copy_mutable, copy_value

__all__ = ["ObjectMessage", "TextMessage"]


class TextMessage(Message):
    """A message whose body is a string.

    Args:
        text: The body, or None for a null body.
    """

    __slots__ = ()
    type_code = 5

    def __init__(self, text: str | None = None) -> None:
        super().__init__()
        if type(text) is str:
            self._body = text
        else:
            self.text = text

    @classmethod
    def from_json(cls, value: object, *, properties: Mapping[str, Any] | None = None) -> TextMessage:
        """Create the message that ``send(json=value, properties=properties)`` would, for example to return as a reply.

        Args:
            value: JSON values, dataclasses and pydantic models, nested in any way.
            properties: The message's properties.

        Returns:
            A writable message with the content type ``application/json``.

        Raises:
            MessageFormatError: The value has no JSON form, or a property has an unsupported type.
            TypeError: ``properties`` is not a mapping.
            ValueError: A property's name is not a JMS identifier.
        """
        if properties is not None and not isinstance(properties, Mapping):
            raise TypeError(f"properties must be a mapping of names to values, not {type(properties).__name__}")
        message = cls(json_body.dumps(value))
        message.content_type = JSON_CONTENT_TYPE
        message.properties.update(properties or {})
        return message

    @property
    def text(self) -> str | None:
        """The body. Setting it on a received message raises ``MessageNotWriteableError``."""
        value = self._body
        if value is UNREAD:
            value = self._body = self._read_text()
        text: str | None = value
        return text

    @text.setter
    def text(self, value: str | None) -> None:
        self._check_writable_body()
        if value is not None and not isinstance(value, str):
            raise TypeError(f"the body of a TextMessage must be a str or None, not {value!r}")
        self._body = value

    @property
    def body(self) -> str | None:
        """An alias of :attr:`text`."""
        return self.text

    @body.setter
    def body(self, value: str | None) -> None:
        self.text = value

    def _read_text(self) -> str | None:
        section, value = self._read_body()
        if value is None or (section == AMQP_VALUE and isinstance(value, str)):
            return value
        if section != DATA:
            raise self._body_type_error(value)
        charset = charset_of(self._content_type, self._content_encoding) or "utf-8"
        try:
            return decode_text(value, charset)
        except ValueError as error:
            raise MessageFormatError(f"the text of the message is not {charset}: {error}") from error

    def _load(self) -> None:
        text = None if self._source is None else self._source.text
        self._body = self._read_text() if text is None else text

    def _has_body(self) -> bool:
        return self.text is not None

    def _outgoing_body(self) -> tuple[int, Any]:
        text = self.text
        if text is None or self._content_type is None:
            return AMQP_VALUE, text
        # A content type describes a data section (AMQP 3.2.4), but Qpid JMS reads such text only as UTF-8.
        if charset_of(self._content_type, self._content_encoding) == "utf-8":
            return DATA, text.encode()
        return AMQP_VALUE, text

    def __repr__(self) -> str:
        if self._body is UNREAD:
            return super().__repr__()
        text = self._body
        preview = repr(text if text is None or len(text) <= 40 else text[:40] + "…")
        return f"<TextMessage {self._message_id or 'not sent'} {preview}>"


class ObjectMessage(Message):
    """A message whose body is any AMQP value, including nested lists and maps. Any AMQP client can read it.

    The value is copied when it is set and when it is read. A serialised Java object or a pickle is returned as
    bytes, identified by ``content_type``.

    Args:
        value: The body. A ``datetime`` becomes a ``Timestamp`` and a tuple becomes a list.

    Raises:
        MessageFormatError: The value has no AMQP type, or is nested more than 64 levels deep.
    """

    __slots__ = ()
    type_code = 1

    def __init__(self, value: Any = None) -> None:
        super().__init__()
        self.object = value

    @property
    def object(self) -> Any:
        """A copy of the body. Setting it on a received message raises ``MessageNotWriteableError``."""
        value = self._body
        if value is UNREAD:
            value = self._body = self._read_body()[1]
        return copy_mutable(value)

    @object.setter
    def object(self, value: Any) -> None:
        self._check_writable_body()
        self._body = copy_value(value)
        if self._is_serialized:
            self._content_type = None

    @property
    def body(self) -> Any:
        """An alias of :attr:`object`."""
        return self.object

    @body.setter
    def body(self, value: Any) -> None:
        self.object = value

    def pickle(self, value: Any) -> None:
        """Set the body to a pickle. Only Python receivers can read it, with :meth:`unpickle`.

        Args:
            value: The object to pickle.

        Raises:
            MessageFormatError: The object cannot be pickled.
            MessageNotWriteableError: The body is read-only.
        """
        self._check_writable_body()
        self._body = dump_pickle(value)
        self._content_type = PICKLED

    def unpickle(self, *, allow: Iterable[type]) -> Any:
        """Load the pickle in the body, allowing only the given classes.

        The sender can put any state into an instance of an allowed class, and can set attributes of the class itself.
        Allow only plain data classes, and only if you trust the sender to choose their attribute values.

        Args:
            allow: The classes that the pickle may contain. Numbers, strings, bytes, lists, tuples, dicts and sets
                are always allowed.

        Returns:
            The unpickled object.

        Raises:
            MessageFormatError: The body is not a pickle, or refers to a class or function that is not allowed.
            TypeError: ``allow`` is not a collection of classes.
        """
        data = self.object
        if self._content_type != PICKLED or not isinstance(data, bytes):
            raise MessageFormatError(f"the body is not a pickle: its content type is {self._content_type!r}")
        return load_pickle(data, allow)

    @property
    def _is_serialized(self) -> bool:
        return self._content_type in (PICKLED, JAVA_OBJECT)

    @property
    def _typed_encoding(self) -> bool | None:
        return None if self._is_serialized else True

    @_typed_encoding.setter
    def _typed_encoding(self, value: bool | None) -> None:
        if value is False:
            raise MessageFormatError(
                "JMS_AMQP_TYPED_ENCODING=False requires a serialised Java object, which Python cannot create; "
                "leave it unset to send an AMQP value, which Java clients can read"
            )

    def _load(self) -> None:
        source = self._source
        if self._body is UNREAD and source is not None and source.body_section() != DATA:
            self._body = self._read_body()[1]

    def _has_body(self) -> bool:
        return self.object is not None

    def _outgoing_body(self) -> tuple[int, Any]:
        value = self.object
        return DATA if self._is_serialized and isinstance(value, bytes) else AMQP_VALUE, value
