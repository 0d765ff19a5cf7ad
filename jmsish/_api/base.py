"""What sessions and contexts make without asking anybody: destinations and messages.

What an application may set on the objects it works with: what they have, and nothing else.
"""

from __future__ import annotations

from collections.abc import Mapping
from difflib import get_close_matches
from typing import Any, TypeVar

from jmsish.destination import Queue, Topic
from jmsish.message import BytesMessage, MapMessage, Message, ObjectMessage, StreamMessage, TextMessage

_M = TypeVar("_M", bound=Message)


class KnownAttributes:
    """Refuses attributes that its class does not have: `consumer.message_listener = …` would else be silence.

    A method can be replaced, as tests of applications do.  Private names are the class's own affair.
    """

    def __setattr__(self, name: str, value: Any) -> None:
        if name[0] != "_" and not hasattr(type(self), name):
            raise AttributeError(_unknown(type(self), name))
        object.__setattr__(self, name, value)


def _unknown(kind: type, name: str) -> str:
    near = get_close_matches(name, [known for known in dir(kind) if known[0] != "_"], n=1)
    return f"a {kind.__name__} has no {name!r}" + (f": did you mean {near[0]!r}?" if near else "")


class Creators:
    """The creators of a session or a context that do not wait.

    All raise `IllegalStateError` once it is closed (JMS 3.1, 6.2.15); what they made before stays usable.
    """

    def _check_open(self) -> None:
        raise NotImplementedError(f"{type(self).__name__} does not say whether it is open")

    def _validates_property_names(self) -> bool:
        raise NotImplementedError

    def _apply_options(self, message: _M) -> _M:
        message.validate_property_names = self._validates_property_names()
        return message

    def create_queue(self, name: str) -> Queue:
        """The queue of this name.  It is a value: nothing is asked of, or made at, the broker."""
        self._check_open()
        return Queue(name)

    def create_topic(self, name: str) -> Topic:
        """The topic of this name.  It is a value: nothing is asked of, or made at, the broker."""
        self._check_open()
        return Topic(name)

    def create_message(self) -> Message:
        """A message without a body."""
        self._check_open()
        return self._apply_options(Message())

    def create_text_message(self, text: str | None = None) -> TextMessage:
        """A message whose body is a text."""
        self._check_open()
        return self._apply_options(TextMessage(text))

    def create_bytes_message(self, data: bytes = b"") -> BytesMessage:
        """A message whose body is octets."""
        self._check_open()
        return self._apply_options(BytesMessage(data))

    def create_map_message(self, mapping: Mapping[str, Any] | None = None) -> MapMessage:
        """A message whose body maps names to values."""
        self._check_open()
        return self._apply_options(MapMessage(mapping))

    def create_stream_message(self, items: Any = ()) -> StreamMessage:
        """A message whose body is a sequence of values."""
        self._check_open()
        return self._apply_options(StreamMessage(items))

    def create_object_message(self, value: Any = None) -> ObjectMessage:
        """A message whose body is a value that AMQP has a type for, lists and maps included."""
        self._check_open()
        return self._apply_options(ObjectMessage(value))
