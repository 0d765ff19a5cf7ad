"""An outgoing link that waits for the store before it sends a stored message.

Two conditions must hold before a send. The message's bytes (its *body*) must be loaded from disk, and the store must
know enough to recover from a crash right after the send. For a pre-settled delivery, that means the message is already
deleted from the store. For any other, the *delivery mark* on disk must have reached the message. The mark is the queue
position up to which messages are flagged as redelivered after a crash.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from jmsish.broker.common.downloads import DOWNLOAD_BYTES
from jmsish.broker.links.outgoing import OutgoingLink
from jmsish.broker.persistence.queue import READ_AHEAD_BYTES, StoredHistory, StoredQueue
from jmsish.broker.queues.dispatch import request_messages
from jmsish.broker.queues.entries import ACQUIRED, Entry
from jmsish.codec.states import Accepted
from jmsish.engine.delivery import Delivery

_MAX_PENDING: Final = 500
"""Limit on a link's messages that wait for the store.

Once the store is ready they are all sent at once, even if the connection's output buffer is full. The limit bounds how
long that keeps the broker busy.
"""


@dataclass(slots=True, eq=False)
class _PendingDelivery:
    entry: Entry
    size: int
    consumed_on_send: bool
    waits: int = 0
    """The number of loads and syncs that the message still waits for."""


class StoredOutgoingLink(OutgoingLink):
    """Sends messages in order, each once the store is ready for it. The connection's other links do not wait."""

    __slots__ = ("_pending", "_pending_size", "_sending")
    queue: StoredQueue

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._pending: deque[_PendingDelivery] = deque()
        self._pending_size = 0
        self._sending: list[tuple[Delivery, _PendingDelivery]] = []
        """The stored messages whose last frames are still to be sent."""

    @property
    def _consumes_on_send(self) -> bool:
        default = self.default_outcome
        return self.presettled and self.transaction is None and (default is None or isinstance(default, Accepted))

    @property
    def spare_credit(self) -> int:
        return max(self.link.credit - len(self._pending), 0)

    def can_take(self) -> bool:
        if self._pending:
            limit = min(_MAX_PENDING, self.link.credit, self._max_unsettled - len(self.link.session.outgoing))
            if len(self._pending) >= limit or self._pending_size >= READ_AHEAD_BYTES:
                return False
        return super().can_take()

    def deliver(self, entry: Entry) -> None:
        history = entry.history
        if not isinstance(history, StoredHistory):
            if self._pending:
                self._hold(_PendingDelivery(entry, len(entry.payload), self._consumes_on_send))
            else:
                super().deliver(entry)
            return
        self.connection.uses_store = True
        queue, body = self.queue, history.body
        pending = _PendingDelivery(entry, body.size, self._consumes_on_send)
        if not (pending.consumed_on_send or queue.mark_delivered(history, self.link.credit - len(self._pending))):
            self._await_sync(pending)
        if body.size > DOWNLOAD_BYTES:
            pending.waits += 1
            load = partial(queue.journal.load, body, partial(self._loaded, pending, history))
            self.connection.broker.downloads.request(pending, body.size, load)
        elif body.data is None:
            pending.waits += 1
            queue.journal.load(body, partial(self._loaded, pending, history))
        else:
            self._set_payload(pending, history, body.data)
        if pending.waits or self._pending:
            self._hold(pending)
        else:
            self._send(pending)

    def _hold(self, pending: _PendingDelivery) -> None:
        self._pending.append(pending)
        self._pending_size += pending.size

    def _await_sync(self, pending: _PendingDelivery) -> None:
        pending.waits += 1
        self.queue.journal.after_sync(lambda error: self._advance(pending), retry=True)

    def _loaded(self, pending: _PendingDelivery, history: StoredHistory, data: bytes) -> None:
        if pending.entry.state == ACQUIRED:
            self._set_payload(pending, history, data)
            self._advance(pending)

    def _set_payload(self, pending: _PendingDelivery, history: StoredHistory, data: bytes) -> None:
        pending.entry.payload = data
        if data and pending.consumed_on_send:
            self.queue.delete_record(history)
            self._await_sync(pending)

    def _advance(self, finished: _PendingDelivery) -> None:
        """Note that a load or sync has finished, and send the pending messages up to the first that still waits."""
        finished.waits -= 1
        queued = self._pending
        while queued and not queued[0].waits:
            if self.link.credit <= 0 or queued[0].consumed_on_send != self._consumes_on_send:
                self._requeue_pending()  # the credit or the link's transaction changed during the wait
            else:
                pending = queued.popleft()
                self._pending_size -= pending.size
                self._send(pending)
            request_messages(self, drain=self.link.drain)

    def _send(self, pending: _PendingDelivery) -> None:
        entry, session = pending.entry, self.link.session
        history = entry.history
        if not isinstance(history, StoredHistory):
            super().deliver(entry)
        elif not entry.payload:
            self.queue.forget_record(history)  # a damaged message stays on disk for inspection
            self.queue.archive(entry)
        else:
            delivery_id = session.next_delivery_id
            super().deliver(entry)
            if history.queue_id:
                entry.payload = b""  # unsettled deliveries must not pin their bodies in memory
            if session.backlog and self._track_if_unsent(pending):
                return
            delivery = session.outgoing.get(delivery_id)
            if delivery is not None and delivery.context is entry:
                delivery.payload = b""
        if pending.size > DOWNLOAD_BYTES:
            self.connection.broker.downloads.end(pending)

    def _track_if_unsent(self, pending: _PendingDelivery) -> bool:
        """Return whether a message that was just delivered has frames left to send, and if so note it."""
        for item in self.link.session.backlog:
            if item.delivery.context is pending.entry:
                if self not in self.connection.downloading:
                    self.connection.downloading.append(self)
                self._sending.append((item.delivery, pending))
                return True
        return False

    def release_sent(self) -> bool:
        while self._sending and not self.is_partly_sent(self._sending[0][0]):
            delivery, pending = self._sending.pop(0)
            delivery.payload = b""
            self.connection.broker.downloads.end(pending)
        return bool(self._sending)

    def _requeue_pending(self) -> None:
        while self._pending:
            pending = self._pending.popleft()
            self.connection.broker.downloads.end(pending)
            self.queue.requeue(pending.entry)
        self._pending_size = 0

    def flowed(self, properties: Mapping[Any, Any] | None) -> None:
        if self._pending and self.link.credit <= 0:
            self._requeue_pending()  # or they would overtake the messages that the stopped receiver now releases
        super().flowed(properties)

    def drained(self) -> None:
        if not self._pending:  # otherwise _advance requests the drain again
            super().drained()

    def leave_queue(self) -> None:
        super().leave_queue()
        self._requeue_pending()
        while self._sending:
            self.connection.broker.downloads.end(self._sending.pop()[1])
        self.queue.reset_mark_if_idle()
