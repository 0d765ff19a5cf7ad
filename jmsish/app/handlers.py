"""Converts messages to handler arguments, and handler results to replies."""

from __future__ import annotations

import copy
import inspect
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from types import SimpleNamespace
from typing import Any, get_type_hints

from jmsish.app.context import ListenerContext, OutgoingMessage, snapshot_message
from jmsish.errors import MessageFormatError
from jmsish.message import Message, TextMessage, json_message


class Handler:
    """An application function, with the conversion that its signature selects."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function
        self.name = getattr(function, "__qualname__", type(function).__name__)
        candidates = (function, type(function).__call__)
        if any(inspect.isgeneratorfunction(each) or inspect.isasyncgenfunction(each) for each in candidates):
            raise TypeError(f"handler {self.name} is a generator: call context.send() instead of yielding")
        self.is_async = any(map(inspect.iscoroutinefunction, candidates))
        signature = inspect.signature(function)
        parameters = list(signature.parameters.values())
        context = next(filter(_is_context, parameters[1:]), None)
        try:
            _adapt(signature.bind, parameters, context)(None, ListenerContext())
        except TypeError:
            raise TypeError(f"handler {self.name}{signature} must accept (body) or (body, context)") from None
        self.call = _adapt(function, parameters, context)
        self.decode = _decoder_for(self._resolve(parameters[0].annotation))

    def _resolve(self, annotation: object) -> object:
        """Evaluate one annotation. The others may use names that exist only for type checkers."""
        function = inspect.unwrap(self._function.func if isinstance(self._function, partial) else self._function)
        namespace = getattr(function, "__globals__", None) or getattr(inspect.getmodule(function), "__dict__", {})
        holder = SimpleNamespace(__annotations__={"body": annotation})
        try:
            return get_type_hints(holder, namespace, include_extras=True)["body"]
        except NameError as error:
            raise TypeError(
                f"cannot resolve the annotation {annotation!r} of handler {self.name}: "
                "define or import the type at module level, above the handler"
            ) from error


def _adapt(
    function: Callable[..., Any], parameters: list[inspect.Parameter], context: inspect.Parameter | None
) -> Callable[[object, ListenerContext], Any]:
    """Return a callable that takes the body and context, and passes on those that the function accepts."""
    if context is None:
        return lambda body, _: function(body)
    if context is parameters[1] and context.kind is not context.KEYWORD_ONLY:
        return function
    return lambda body, value: function(body, **{context.name: value})


def _is_context(parameter: inspect.Parameter) -> bool:
    if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
        return False
    is_required = parameter.default is parameter.empty
    return is_required or parameter.name == "context" or ListenerContext.__name__ in str(parameter.annotation)


def _decoder_for(target: object) -> Callable[[Message], object]:
    if target in (inspect.Parameter.empty, Any, object):
        return copy.copy
    if isinstance(target, type) and Message in target.__mro__:
        return partial(_as_message, target)
    if target is str:
        return _as_text
    if target is bytes:
        return _as_bytes
    if target == dict[str, Any]:
        target = dict  # needs no pydantic
    # Report a missing pydantic or an unsupported type now, instead of dead-lettering every message.
    with suppress(MessageFormatError):
        TextMessage("").json(target)
    return partial(_as_json, target)


def _as_message(message_class: type, message: Message) -> Message:
    if not isinstance(message, message_class):
        raise MessageFormatError(f"the handler expects a {message_class.__name__}, not a {type(message).__name__}")
    return copy.copy(message)


def _text_or_bytes(message: Message) -> str | bytes:
    body = message.body
    if not isinstance(body, (str, bytes)):
        raise MessageFormatError(f"the handler expects text or bytes, but the body has type {type(body).__name__}")
    return body


def _as_text(message: Message) -> str:
    body = _text_or_bytes(message)
    return body if isinstance(body, str) else body.decode()


def _as_bytes(message: Message) -> bytes:
    body = _text_or_bytes(message)
    return body.encode() if isinstance(body, str) else body


def _as_json(target: object, message: Message) -> object:
    if type(message) is not TextMessage and isinstance(body := message.body, (dict, list)):
        return copy.deepcopy(body) if type(body) is target else json_message(body).json(target)
    return message.json(target)


def create_reply(request: Message, result: object) -> OutgoingMessage | None:
    """Return the reply that carries a handler's result, or None if there is no reply-to."""
    if request.jms_reply_to is None:
        return None
    reply = snapshot_message(result, ...) if isinstance(result, (Message, str, bytes)) else json_message(result)
    reply.jms_correlation_id = request.jms_correlation_id or request.jms_message_id
    return OutgoingMessage(request.jms_reply_to, reply, {})
