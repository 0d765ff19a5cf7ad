"""A queue with RabbitMQ's rules for time to live and length.

RabbitMQ hands a message to a waiting consumer before it checks a limit, and does not count unacknowledged messages.
The bundled broker dispatches only at the end of a step, so these queues drop and expire messages after each dispatch.
"""

from __future__ import annotations

from typing import Any, Final

from jmsish.broker.config.settings import QueueSettings
from jmsish.broker.emulation.rabbitmq_arguments import DROP_HEAD, Declaration
from jmsish.broker.emulation.rabbitmq_messages import read_header
from jmsish.broker.links.outgoing import OutgoingLink
from jmsish.broker.persistence.queue import StoredQueue
from jmsish.broker.queues.entries import Arrival, Block, Entry, History
from jmsish.broker.queues.message_parser import DEFAULT_PRIORITY
from jmsish.broker.queues.queue import Queue
from jmsish.broker.queues.settlement import Settlement
from jmsish.codec import decode, encode

MAX_LENGTH: Final = "maxlen"
"""The reason for dead-lettering a message from a full queue."""

_RESUME_FRACTION: Final = 0.8
"""A quorum queue that has been full refuses sends until it has shrunk to this part of its limit."""
_HELD_PRIORITY: Final = 0
"""No other message gets this priority, so none can keep a held dead letter from the head of its level."""
_UNDECLARED: Final = Declaration({})


class RabbitMQQueue(Queue):
    """A quorum queue, unless a client declares it as a classic one."""

    declaration = _UNDECLARED
    _was_full = False

    def declare(self, declaration: Declaration) -> None:
        self.declaration = declaration
        self.change(self.settings)

    def _apply_settings(self, settings: QueueSettings) -> None:
        super()._apply_settings(settings)
        self.limited |= self.declaration.max_length is not None

    @property
    def _needs_trimming(self) -> bool:
        return self.declaration.max_length is not None or self.declaration.dead_letter_exchange is not None

    def read_delivery_count(self, entry: Entry) -> int:
        """Return the count for a message's header. A classic queue only passes on that of an earlier quorum queue."""
        if self.declaration.is_classic or entry.history is None:
            return read_header(entry.payload).delivery_count
        return entry.history.count

    # --- enqueueing

    def append(self, payload: bytes, priority: int) -> None:
        self.add(Arrival(payload, priority))

    def add(self, arrival: Arrival) -> None:
        # Without x-max-priority, a classic queue has no priorities.
        if self.declaration.is_classic:
            arrival.priority = DEFAULT_PRIORITY
        history = arrival.history = arrival.history or History()
        if self.declaration.message_ttl is not None:
            expires = self.host.now() + self.declaration.message_ttl / 1000
            history.expires = min(history.expires or expires, expires)
        super().add(arrival)

    def _open(self, entry: Entry, history: History) -> None:
        super()._open(entry, history)
        if self._needs_trimming:
            self.wake()

    def hold(self, letter: bytes, seconds: float) -> None:
        """Keep a dead letter from consumers for a while. It then expires, and so is routed again."""
        due = self.host.now() + seconds
        self._delay(Arrival(letter, _HELD_PRIORITY, History(expires=due), due))

    # --- limits

    def refuses(self, messages: int = 1) -> bool:
        """Return whether ``x-max-length`` makes the queue refuse one of this many further sends."""
        limit = self.declaration.max_length
        if limit is None or self.declaration.overflow == DROP_HEAD:
            return False
        length = self._measure_length(messages - 1)
        if self.declaration.is_classic:
            return length >= limit
        # A quorum queue notices only afterwards that a message has taken it over the limit.
        return self._is_quorum_full(length, limit)

    def own_capacity_error(self, messages: int, size: int) -> str | None:
        if self.refuses(messages):
            return f"the queue {self.name!r} is full: its x-max-length is {self.declaration.max_length}"
        return super().own_capacity_error(messages, size)

    def _is_quorum_full(self, length: int, limit: int) -> bool:
        return length > (limit * _RESUME_FRACTION if self._was_full else limit)

    def _measure_length(self, added: int = 0) -> int:
        """Count the messages that will still wait when the consumers have used their credit."""
        active = None if self.rotation is None else self.rotation.chosen
        consumers = self.consumers.values() if active is None else [active]
        credit = sum(each.spare_credit for each in consumers if isinstance(each, OutgoingLink))
        deliverable = self.depth + added - self.acquired - self.delayed
        return max(deliverable - credit, 0) + self.delayed

    def purge(self) -> int:
        # The next trim notices that there is room again.
        self.wake()
        return super().purge()

    def expire_at(self, block: Block, index: int) -> None:
        # RabbitMQ expires a message only at the head of its queue.
        if self._needs_trimming:
            self.wake()
        else:
            super().expire_at(block, index)

    def trim(self, now: float, settlement: Settlement) -> None:
        """Remove messages from the head for as long as they have expired, or the queue is too long."""
        if not self._needs_trimming:
            return
        self._expire_head(now)
        limit = self.declaration.max_length
        if limit is None:
            return
        if self.declaration.overflow != DROP_HEAD:
            self._was_full = self._is_quorum_full(self._measure_length(), limit)
            return
        while min(self.available, self._measure_length()) > limit and (entry := self.take_any()) is not None:
            self.dropped += 1
            settlement.mark_dead(self, entry, MAX_LENGTH, None)
            self._expire_head(now)

    def _expire_head(self, now: float) -> None:
        for level in list(self.levels):
            while (slot := level.first_available(0, 0)) is not None:
                block, index = slot
                head = block.slots[index]
                if not (isinstance(head, Entry) and head.history is not None and 0 < head.history.expires <= now):
                    break
                super().expire_at(block, index)


class StoredRabbitMQQueue(RabbitMQQueue, StoredQueue):
    """The queue of a broker that has a message store. Its declaration is stored with it."""

    @property
    def _forwards_expired(self) -> bool:
        return self.declaration.dead_letter_exchange is not None or super()._forwards_expired

    def _measure_length(self, added: int = 0) -> int:
        # A dead letter is part of the depth until its body has been loaded.
        return super()._measure_length(added - len(self._outbound or ()))

    def describe_extensions(self) -> dict[str, Any]:
        if self.declaration is _UNDECLARED:
            return {}
        arguments = encode(dict(self.declaration.arguments)).hex()
        return {"rabbitmq": {"arguments": arguments, "auto_delete": self.declaration.auto_delete}}

    def restore_extensions(self, definition: dict[str, Any]) -> None:
        if (stored := definition.get("rabbitmq")) is not None:
            arguments, _ = decode(bytes.fromhex(stored["arguments"]), 0)
            self.declare(Declaration(arguments, auto_delete=stored["auto_delete"]))


def declaration_of(queue: Queue) -> Declaration:
    """Return a queue's declaration. The private queue of a management link has none."""
    return queue.declaration if isinstance(queue, RabbitMQQueue) else _UNDECLARED
