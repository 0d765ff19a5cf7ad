"""Base classes that reject misspelled attributes, and that create messages and destinations."""

from __future__ import annotations

from collections.abc import Mapping
from difflib import get_close_matches
from typing import TYPE_CHECKING, Any

from jmsish.destination import Queue, Topic
from jmsish.message import BytesMessage, MapMessage, Message, ObjectMessage, StreamMessage, TextMessage

_SYNONYMS = {"ttl": "time_to_live", "persistent": "delivery_mode", "on_message": "listener"}
_JAVA_LISTENER_SETTERS = ("set_message_listener", "setMessageListener")


class StrictAttributes:
    """Rejects assignment to unknown public attributes, which would otherwise be ignored silently.

    Existing methods can be replaced, so that tests can mock them.
    """

    if not TYPE_CHECKING:  # a visible __setattr__ would make type checkers accept any name

        def __setattr__(self, name: str, value: Any) -> None:
            if name[0] != "_" and not hasattr(type(self), name):
                raise AttributeError(_unknown_attribute(type(self), name))
            object.__setattr__(self, name, value)


def _unknown_attribute(cls: type, name: str) -> str:
    matches = get_close_matches(_SYNONYMS.get(name, name), [known for known in dir(cls) if known[0] != "_"], n=1)
    return f"{cls.__name__} has no attribute {name!r}" + (f": did you mean {matches[0]!r}?" if matches else "")


class ListenerHint:
    """Says what replaces Java's ``setMessageListener`` on a consumer."""

    # A visible __getattr__ would make type checkers accept any name.
    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            if name in _JAVA_LISTENER_SETTERS:
                advice = "assign the function instead, as in consumer.listener = on_message"
                raise AttributeError(f"{type(self).__name__} has no attribute {name!r}: {advice}")
            return object.__getattribute__(self, name)


class FactoryMethods:
    """The factory methods of sessions and contexts that need no broker.

    They raise ``IllegalStateError`` after close (JMS 3.1, 6.2.15). Objects created earlier remain usable.
    """

    def _check_open(self) -> None:
        raise NotImplementedError

    def _validates_property_names(self) -> bool:
        raise NotImplementedError

    def _apply_options[M: Message](self, message: M) -> M:
        message.validate_property_names = self._validates_property_names()
        return message

    def create_queue(self, name: str) -> Queue:
        """Return a ``Queue`` called ``name``. This does not create or check the queue on the broker."""
        self._check_open()
        return Queue(name)

    def create_topic(self, name: str) -> Topic:
        """Return a ``Topic`` called ``name``. This does not create or check the topic on the broker."""
        self._check_open()
        return Topic(name)

    def create_message(self) -> Message:
        """Create a message without a body."""
        self._check_open()
        return self._apply_options(Message())

    def create_text_message(self, text: str | None = None) -> TextMessage:
        """Create a message whose body is the string ``text``."""
        self._check_open()
        return self._apply_options(TextMessage(text))

    def create_bytes_message(self, data: bytes = b"") -> BytesMessage:
        """Create a message whose body is the bytes ``data``."""
        self._check_open()
        return self._apply_options(BytesMessage(data))

    def create_map_message(self, mapping: Mapping[str, Any] | None = None) -> MapMessage:
        """Create a message whose body maps names to simple values.

        Args:
            mapping: The initial entries. Values are booleans, numbers, strings, bytes or None.

        Raises:
            MessageFormatError: A value has another type.
        """
        self._check_open()
        return self._apply_options(MapMessage(mapping))

    def create_stream_message(self, items: Any = ()) -> StreamMessage:
        """Create a message whose body is a sequence of simple values.

        Args:
            items: The initial items: booleans, numbers, strings, bytes or None.

        Raises:
            MessageFormatError: An item has another type.
        """
        self._check_open()
        return self._apply_options(StreamMessage(items))

    def create_object_message(self, value: Any = None) -> ObjectMessage:
        """Create a message whose body is an AMQP value.

        Args:
            value: The body, which may contain nested lists and dictionaries.

        Raises:
            MessageFormatError: Part of the value has no AMQP type.
        """
        self._check_open()
        return self._apply_options(ObjectMessage(value))
