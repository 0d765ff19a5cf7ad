"""Keep pending moves repeatable when their source queue is deleted or changed.

Normally a restart repeats a move that was not stored, because it finds the origin in the source queue (see `moves`).
That fails once the queue is gone, is no longer durable, or sends its dead letters elsewhere. Such a change is therefore
stored together with a small definition that lists the origins and names their target.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from functools import partial
from typing import Any

from jmsish.broker.nodes.registry import NodeRegistry
from jmsish.broker.persistence.journal import Body, Journal
from jmsish.broker.persistence.queue import StoredHistory, StoredQueue
from jmsish.broker.queues.dead_letters import EXPIRED, dead_letter
from jmsish.broker.queues.entries import Arrival, History
from jmsish.broker.queues.settlement import REJECTED, TOO_MANY_ATTEMPTS
from jmsish.broker.store_records import MOVES, DefinitionKey, MessageKey, MessageRecord
from jmsish.broker.store_records import REJECTED as REJECTED_STATE


def rejection_reason(record: MessageRecord, max_delivery_attempts: int) -> str:
    """Return why the message of a rejected record is to be dead-lettered."""
    is_exhausted = record.error is None and 0 < max_delivery_attempts <= record.attempts
    return TOO_MANY_ATTEMPTS if is_exhausted else REJECTED


class SavedMoves:
    """The definitions of the kind ``moves``."""

    def __init__(self, journal: Journal, nodes: NodeRegistry, stored: Mapping[DefinitionKey, Any]) -> None:
        self.definitions: dict[str, dict[str, Any]] = {}
        self._journal = journal
        self._nodes = nodes
        self._stored = {
            tuple(origin): (name, value)
            for (kind, name), value in stored.items()
            if kind == MOVES
            for origin in value["origins"]
        }
        self._loading: set[MessageKey] = set()
        """The origins whose moves wait for their bodies to be loaded."""

    def save(self, source: StoredQueue) -> None:
        """Save the targets of the pending moves out of a queue that is about to be deleted or changed."""
        moves = self._journal.moves.by_body
        if not (moves and source.id):
            return
        saved = {tuple(key) for value in self.definitions.values() for key in value["origins"]}
        origins: dict[tuple[int, bool], list[MessageKey]] = defaultdict(list)
        for move in moves.values():
            record = next(filter(None, move.messages.values()), None)
            for key in move.messages:
                # A message that only has new annotations is still in the place of its origin.
                if record is not None and key[1] == source.id and key[1:] != record[1:3] and key not in saved:
                    origins[record.queue, bool(record.expires)].append(key)
        if not origins:
            return
        self._delete_finished()
        names = {queue.id: name for name, queue in self._nodes.queues.items() if isinstance(queue, StoredQueue)}
        for (target_id, expires), keys in origins.items():
            if target_id in names:
                self._define(source, names[target_id], keys, keeps_expiry=expires)

    def take_over(self, source: StoredQueue) -> None:
        """Move the dead letters and expired messages of a deleted queue whose moves had not begun.

        On a full disk they are deleted with their queue instead, which frees space.
        """
        if self._journal.moves.quota is None:
            source.record_waiting_dead_letters()
            self._take_over(source, source.rejected, source.settings.dead_letter)
            self._take_over(source, source.find_waiting_expired(), source.settings.expiry_address)
            source.keep_unsaved_moves()

    def _take_over(self, source: StoredQueue, records: Mapping[StoredHistory, MessageRecord], name: str) -> None:
        if not records or name in ("", source.name):
            return
        self._delete_finished()
        waiting = sorted(records.items(), key=lambda item: item[1].position)
        target = self._nodes.move_target(name).destination
        saved = self._define(source, target.name, [history.key for history, _ in waiting], keeps_expiry=False)
        for history, record in waiting:
            self._load_and_move(record, history.body, saved)
            source.forget_record(history)

    def _define(
        self, source: StoredQueue, target: str, origins: list[MessageKey], *, keeps_expiry: bool
    ) -> dict[str, Any]:
        kind, topic = self._nodes.describe_source(source)
        name = str(max(map(int, self.definitions), default=0) + 1)
        self.definitions[name] = {
            "source": source.name,
            "kind": kind,
            "topic": topic,
            "max_delivery_attempts": source.settings.max_delivery_attempts,
            "target": target,
            "keeps_expiry": keeps_expiry,
            "origins": origins,
        }
        self._journal.define(MOVES, name)
        return self.definitions[name]

    def _delete_finished(self) -> None:
        pending = self._loading.union(*(move.messages for move in self._journal.moves.by_body.values()))
        for name, value in list(self.definitions.items()):
            if pending.isdisjoint(map(tuple, value["origins"])):
                del self.definitions[name]
                self._journal.define(MOVES, name, administrative=False)

    def is_origin(self, record: MessageRecord) -> bool:
        """Return whether a record that was found at start-up is the origin of a saved move."""
        return bool(self._stored) and record[:3] in self._stored

    def repeat(self, record: MessageRecord, body: Body) -> None:
        """Repeat the move of an origin, as soon as its body is loaded."""
        name, value = self._stored[record[:3]]
        self.definitions[name] = value
        self._load_and_move(record, body, value)

    def _load_and_move(self, record: MessageRecord, body: Body, saved: dict[str, Any]) -> None:
        self._loading.add(record[:3])
        body.records += 1
        self._journal.load(body, partial(self._move, record, body, saved))

    def _move(self, record: MessageRecord, body: Body, saved: dict[str, Any], payload: bytes) -> None:
        if not payload:
            return  # a damaged message stays on disk for inspection
        target = self._nodes.move_target(saved["target"])
        group = None if record.group_id is None else (record.group_id, bool(record.closes_group))
        message = Arrival(payload, record.priority, History(record.delivery_count, record.expires), group=group)
        reason = None  # the message only got new annotations, and then changed queues at the end of a redirect
        if record.state == REJECTED_STATE:
            reason = rejection_reason(record, saved["max_delivery_attempts"])
        elif record.expires and not saved["keeps_expiry"]:
            reason = EXPIRED
        if reason is not None:
            now = target.host.now()
            message = dead_letter(saved["source"], message, reason, record.error, now, saved["kind"], saved["topic"])
            self._nodes.mark_dead_letter(message, saved["source"])
        with self._journal.replacing(record[:3]):
            target.enqueue(message)  # not add(): any redirect was followed the first time
        self._loading.remove(record[:3])
        self._journal.release_body(body)
