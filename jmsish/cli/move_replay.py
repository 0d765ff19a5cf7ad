"""Prepares a broker's own dead letter for its replay, as a worker prepares each of its letters when it fails.

`jmsish move` gives every copy a new ID. An inbox therefore needs a record of the first ID, and of where it applied.
"""

from __future__ import annotations

import jmsish
from jmsish.app import bookkeeping
from jmsish.app.dead_letters import MAX_ERROR_LENGTH, Retry
from jmsish.cli.dead_letters import NO_REASON, DeadLetter, has_expired, read_dead_letter, read_workers_record
from jmsish.cli.output import print_error, printable
from jmsish.client.expiry import is_dead_letter
from jmsish.destination import wire_name


class ReplayRecorder:
    """Edits the copies of one move. ``target`` is None if each message returns to where it failed."""

    def __init__(self, connection: jmsish.Connection, queue: jmsish.Queue, target: jmsish.Destination | None) -> None:
        self._connection = connection
        self._queue = queue
        self._target = target
        self._has_warned = False

    def prepare(self, message: jmsish.Message, copy: jmsish.Message) -> None:
        """Give a dead letter's copy fresh attempts, and the record by which an inbox recognises it."""
        letter = read_dead_letter(message, self._queue)
        is_dead = self._is_dead(message, letter)
        if is_dead or has_expired(message, self._connection):
            # A worker would restore the attempts and the expiry time of a delayed copy from these.
            for name in Retry._fields:
                copy.properties.pop(bookkeeping.RETRY_PREFIX + name, None)
        if is_dead and message.jms_message_id and not self._record_origin(message, letter, copy):
            self._warn(message.jms_message_id)

    def _is_dead(self, message: jmsish.Message, letter: DeadLetter | None) -> bool:
        # A retry or a replay that waits in its own queue can still have the marks of an earlier failure.
        if bookkeeping.is_retry(message, self._queue):
            return False
        if letter is not None:
            return not self._is_same(letter.source, self._queue)
        # With its JMS transformer, Classic addresses a letter to the dead-letter queue, and may leave no mark.
        if self._queue.name.startswith("ActiveMQ.DLQ") or "dlqDeliveryFailureCause" in message.properties:
            return True
        was_sent_here = self._is_same(message.jms_destination, self._queue)
        return not was_sent_here and message._source is not None and is_dead_letter(message._source, self._queue)

    def _record_origin(self, message: jmsish.Message, letter: DeadLetter | None, copy: jmsish.Message) -> bool:
        """Record where the message failed, and with which ID. Return False if the target's inbox cannot use that."""
        origin = self._choose_origin(message, letter)
        if origin is None:
            return self._target is None  # such a move stops at this message, and says why
        earlier = read_workers_record(message.properties)
        # A record that names a topic stands for the queues of its subscription.
        if earlier is not None and (earlier.source.is_topic or self._is_same(earlier.source, origin)):
            return True
        if earlier is not None and not bookkeeping.has_brokers_record(message.properties):
            return letter == earlier  # a worker's diagnosis is never replaced
        copy.properties[bookkeeping.ORIGINAL_DESTINATION] = str(origin)
        copy.properties[bookkeeping.ORIGINAL_MESSAGE_ID] = message.jms_message_id
        copy.properties[bookkeeping.ERROR] = NO_REASON if letter is None else letter.reason[:MAX_ERROR_LENGTH]
        if self._target is None or self._is_same(self._target, origin):
            return True
        # Another queue has an inbox of its own, but a topic or a subscription's retry queue can lead to the same one.
        return not any(each is not None and each.is_topic for each in (self._target, origin, message.jms_destination))

    def _choose_origin(self, message: jmsish.Message, letter: DeadLetter | None) -> jmsish.Destination | None:
        """Return the queue that the broker names, or the target if that is where the message was first sent."""
        named = None if letter is None else letter.source
        is_sent_again = self._is_same(self._target, message.jms_destination)
        if is_sent_again and not (self._is_same(self._target, named) or self._is_same(self._target, self._queue)):
            return self._target
        return named

    def _is_same(self, one: jmsish.Destination | None, other: jmsish.Destination | None) -> bool:
        prefixes = self._connection._core.prefixes
        return one is not None and other is not None and wire_name(one, prefixes) == wire_name(other, prefixes)

    def _warn(self, message_id: str) -> None:
        if not self._has_warned:
            self._has_warned = True
            print_error(
                f"an inbox will not recognise {printable(message_id)} or similar dead letters under their new IDs, "
                "so it may handle them twice, unless it uses with_key"
            )
