"""The part of the inbox middleware that does not depend on a database library.

The middleware first inserts the message's key, in the transaction that the handler then uses. The primary key makes a
second copy wait for that transaction, and fail if it commits.
"""

from __future__ import annotations

import copy
import hashlib
import json
import logging
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from uuid import UUID

from typing_extensions import Self

from jmsish.app.context import ListenerContext
from jmsish.app.dead_letters import ORIGINAL_DESTINATION
from jmsish.app.handlers import create_reply
from jmsish.app.policy import DependencyDown
from jmsish.codec.message.forwarding import copy_for_forwarding
from jmsish.contrib.rows import create_row
from jmsish.contrib.storage import State, describe_error, now_milliseconds
from jmsish.destination import Destination
from jmsish.errors import DeadLetter
from jmsish.message import Message
from jmsish.message.headers import to_string

_log = logging.getLogger("jmsish.app")

DEFAULT_RETENTION = 7 * 24 * 3600.0

_STATE_CHECK_INTERVAL = 60.0
_IN_USE = "jmsish.inbox"  # a key of ListenerContext.state


def inbox_key(destination: str, subscription: str | None, message_key: str) -> str:
    """Return the primary key of an inbox record. It is a hash, because senders choose IDs of any length and content."""
    return hashlib.sha256(json.dumps([destination, subscription, message_key]).encode()).hexdigest()


class Inbox:
    """Worker middleware that applies each message to the database once. Get it from the outbox's ``inbox``.

    The handler's database changes, its sends and a record of the message commit in one database transaction. A message
    that has been recorded for the same destination and subscription is skipped.
    """

    def __init__(self) -> None:
        self._key: Callable[[Message], str | int | UUID | None] | None = None
        self._check_state_at = float("-inf")
        self._has_warned_of_topic = False

    def with_key(self, key: Callable[[Message], str | int | UUID | None]) -> Self:
        """Return an inbox that recognises a repeat by something other than the message ID.

        Args:
            key: Returns a message's key, such as an order number. A message whose key is None or empty is
                dead-lettered.

        Raises:
            TypeError: ``key`` is not callable.
        """
        if not callable(key):
            raise TypeError(f"key must be a function that takes a message, not {key!r}")
        inbox = copy.copy(self)
        inbox._key = key
        return inbox

    @contextmanager
    def _attempt(self, context: ListenerContext, retention: float) -> Iterator[Attempt]:
        """Enclose the database transaction of one attempt. If it fails, the handler's sends are discarded with it."""
        if _IN_USE in context.state:  # the inner one would wait for the outer one's transaction for ever
            raise TypeError("the inbox is applied twice: add it to the worker or to the listener, not to both")
        is_topic = context.destination is not None and context.destination.is_topic
        if is_topic and not context.subscription and not self._has_warned_of_topic:
            self._has_warned_of_topic = True
            text = "the listeners on %s share their inbox records, so only one gets each message: name a subscription"
            _log.warning(text, context.destination)
        key = inbox_key(str(context.destination), context.subscription, self._read_key(context))
        attempt = Attempt(context, {"key": key, "expires_at": now_milliseconds() + int(retention * 1000)})
        context.state[_IN_USE] = True
        try:
            yield attempt
        except BaseException:
            attempt.discard_sends()
            raise
        finally:
            context.state.pop(_IN_USE, None)

    def _read_key(self, context: ListenerContext) -> str:
        message = context._message  # as it arrived: outer middleware may change context.message
        if self._key is None:
            if not (message_id := _replayed_id(message, context.destination) or message.jms_message_id):
                raise DeadLetter("the inbox needs a message ID: have the sender set one, or use inbox.with_key()")
            return message_id
        key: object = self._key(copy.copy(message))
        if key is None or key == "":
            raise DeadLetter(f"the inbox's key function returned {key!r}")
        if isinstance(key, bool) or not isinstance(key, (str, int, UUID)):  # other types may have no stable text
            raise TypeError(f"the inbox's key function must return a str, int or UUID, not {type(key).__name__}")
        return str(key)

    def _check_state(self, read_state: Callable[[], State]) -> None:
        """Once a minute, check the format of the tables, and warn if no relay is running."""
        if time.monotonic() < self._check_state_at:
            return
        state = read_state()
        state.check_format()
        self._check_state_at = time.monotonic() + _STATE_CHECK_INTERVAL
        if state.lease_until < now_milliseconds():
            _log.warning("no outbox relay is running: what handlers send under the inbox waits until one is started")


class Attempt:
    """What the inbox stores for one call of a handler.

    Attributes:
        record: The values of the inbox record, by column name.
    """

    def __init__(self, context: ListenerContext, record: dict[str, Any]) -> None:
        self.record = record
        self._context = context
        self._first_send = len(context.sent)  # earlier ones belong to outer middleware

    def take_sends(self, result: object) -> tuple[list[dict[str, Any]], object]:
        """Turn the handler's sends and reply into outbox rows. Return them, and the result left for the worker.

        Sends to temporary destinations stay with the worker, because they may be gone before the relay gets there.
        """
        context = self._context
        sends = context.sent[self._first_send :]
        context.sent[self._first_send :] = [each for each in sends if _is_temporary(each.destination)]
        reply = None if result is None else create_reply(context._message, result)
        if reply is not None and not _is_temporary(reply.destination):
            sends, result = [*sends, reply], None
        rows = []
        for destination, content, options in sends:
            if _is_temporary(destination):
                continue
            if isinstance(content, Message) and _replayed_id(content, context.destination):
                # A replayed message is being forwarded. If it returns to this queue, it is no repeat.
                content = copy_for_forwarding(content)
                del content.properties[ORIGINAL_DESTINATION]
            rows.append(create_row(destination, content, ..., options, validate_names=False))  # context.send did
        return rows, result

    def discard_sends(self) -> None:
        del self._context.sent[self._first_send :]

    def log_repeat(self) -> None:
        context = self._context
        _log.info(
            "skipping message %s from %s: it has been handled", context.message.jms_message_id, context.destination
        )


def database_down(error: BaseException) -> DependencyDown:
    """Return the exception that pauses the worker without counting an attempt."""
    return DependencyDown(f"the database is unavailable: {describe_error(error)}")


def _replayed_id(message: Message, destination: Destination | None) -> str | None:
    """Return the ID that a message had before it was dead-lettered at this destination and then moved back."""
    if message.properties.get(ORIGINAL_DESTINATION) != str(destination):
        return None
    return to_string(message.properties.get("jmsish_original_message_id"))


def _is_temporary(destination: Destination) -> bool:
    # RabbitMQ's own clients do not mark their reply queues as temporary, but the broker names them.
    return destination.is_temporary or destination.name.startswith(("amq.gen-", "amq.rabbitmq.reply-to"))
