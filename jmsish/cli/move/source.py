"""Decides which messages `jmsish move` takes from a queue, and leaves the others on it."""

from __future__ import annotations

import secrets
from typing import Any

import jmsish
from jmsish._api.arguments import AbsoluteExpiry
from jmsish._api.bookkeeping import ORIGINAL_TIMESTAMP, RETRY_PREFIX, is_retry
from jmsish.app.dead_letters import Retry
from jmsish.app.signals import StopSignals
from jmsish.cli.dead_letters import copy_with_record, has_expired, read_first_send_time
from jmsish.cli.errors import CommandError
from jmsish.cli.move.client import HoldingConsumer, is_dead_letter, is_malformed, traits_of
from jmsish.codec.message.forwarding import read_stated_priority, set_annotation

UNFILTERED = {"local_message_expiry": False, "max_redeliveries": None, "stream_threshold": None}
"""The connection options with which a consumer delivers every message, whole."""

_MOVE_ID = "x-opt-jmsish-move"
"""Marks the copies of one move. IDs do not suffice: messages can share one, and a worker's dead letter has its own."""


def send_options(message: jmsish.Message) -> dict[str, Any]:
    """Return the arguments of `send` that preserve a message's ID, delivery mode, priority and expiration time.

    The timestamp is new. By that, a worker and the search for order on Artemis tell the copy from its original.
    """
    return {
        "message_id": message.jms_message_id,
        "delivery_mode": message.jms_delivery_mode,
        "priority": read_stated_priority(message),
        "time_to_live": AbsoluteExpiry(message.jms_expiration),
    }


def _identify(message: jmsish.Message) -> tuple[str | None, int]:
    return message.jms_message_id, message.jms_timestamp


class MoveFilter:
    """Lets each message move once, and none that its target would discard as expired."""

    def __init__(
        self,
        inbound: jmsish.Connection,
        outbound: jmsish.Connection,
        queue: jmsish.Queue,
        target: jmsish.Destination | None,
        moves_expired: bool,
    ) -> None:
        self.queue = queue
        self.signals = StopSignals()
        self._connection = inbound
        self._target = target
        self._keeps_ids = not traits_of(outbound).drops_known_ids
        self._moves_expired = moves_expired
        self._move_id = secrets.token_hex(6)
        self._sent: set[tuple[str | None, int]] = set()
        self._expired_count = 0
        self.is_circular = False
        """Whether a copy has come back without having failed."""

    def admit(self, message: jmsish.Message) -> bool:
        """Return whether to move a message, and otherwise note why it stays."""
        if is_malformed(message):  # `copy` reports that.
            return True
        if self.has_moved(message):
            if _identify(message) in self._sent and not is_dead_letter(message, self.queue):
                self.is_circular = True
            return False
        if self._moves_expired or not has_expired(message, self._connection):
            return True
        if is_dead_letter(message, self.queue):
            return True
        self._expired_count += 1
        return False

    def has_moved(self, message: jmsish.Message) -> bool:
        """Return whether a message stems from a copy that this move has sent."""
        # The smallest form of a dead letter has no annotations, and a broker may drop them too.
        return message.annotations.get(_MOVE_ID) == self._move_id or _identify(message) in self._sent

    def copy(self, message: jmsish.Message) -> jmsish.Message:
        """Return the copy to send to the target. Raise `CommandError` if the message is malformed."""
        if is_malformed(message):
            raise CommandError(
                f"the next message on {self.queue} is malformed: remove it with "
                "`jmsish receive URL FROM -n 1 --include-unreadable --file FILE`"
            )
        outgoing = copy_with_record(message, self.queue, self._target, keeps_id=self._keeps_ids)
        if not self._keeps_ids:
            outgoing.jms_message_id = None
        set_annotation(outgoing, _MOVE_ID, self._move_id)
        if ORIGINAL_TIMESTAMP not in outgoing.properties and (sent_at := read_first_send_time(message, self.queue)):
            outgoing.properties[ORIGINAL_TIMESTAMP] = sent_at
        is_expired = has_expired(message, self._connection)
        if is_expired:
            outgoing.jms_expiration = 0
        if is_expired or not is_retry(message, self.queue):
            # A worker would restore the attempts and the expiry time of a delayed copy from these.
            for name in Retry._fields:
                outgoing.properties.pop(RETRY_PREFIX + name, None)
        return outgoing

    def record_sent(self, outgoing: jmsish.Message) -> None:
        self._sent.add(_identify(outgoing))

    def report_expired(self) -> None:
        """Raise `CommandError` if expired messages were left."""
        if self._expired_count:
            raise CommandError(
                f"{self._expired_count} message(s) remain on {self.queue}, because they have expired; "
                "to move them without their expiry time, add --option local_message_expiry=false"
            )


class MoveConsumer(HoldingConsumer):
    """Holds a queue's messages, and returns those that a filter admits."""

    def __init__(
        self, session: jmsish.Session, move_filter: MoveFilter, selector: str | None, prefetch: int | None = None
    ) -> None:
        super().__init__(session, move_filter.queue, selector, prefetch)
        self._filter = move_filter

    def receive(self) -> jmsish.Message | None:
        """Return the next message to move, or None at the end of the queue and after a stop signal."""
        while not self._filter.signals.received and (message := self.take()) is not None:
            if self._filter.admit(message):
                return message
            self.leave_latest(message)
        return None
