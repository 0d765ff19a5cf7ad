"""Write changes in several transactions, as far as they allow it.

A transaction needs log space for every page that it touches, so deleting many messages at once can need more space than
a full disk has.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Final

from jmsish.broker.store_records import DELIVERED, GARBAGE, Changes, MessageKey, MessageRecord, StoreError

MAX_PIECE: Final = 2000
"""Records per transaction. After a failure, the pieces get smaller."""

Write = Callable[[Changes], None]
"""Writes one transaction, or raises StoreError."""


def write_changes(write: Write, changes: Changes) -> None:
    """Write all changes. After a StoreError, none were written unless they are ``divisible``."""
    if not changes.divisible or len(changes.messages) <= MAX_PIECE:
        try:
            return write(changes)
        except StoreError:
            if changes.bodies or len(changes.messages) <= 1:
                raise
    if changes.divisible:
        _write_divided(write, changes)
    else:
        _write_records_first(write, changes)


def _write_divided(write: Write, changes: Changes) -> None:
    """Write the deletions in pieces, and then the rest, which is divided too only if it does not fit."""
    kept = {key[0] for key, record in changes.messages.items() if record is not None}
    _write_pieces(write, [key for key in changes.messages if key[0] not in kept], changes.messages)
    rest = {key: record for key, record in changes.messages.items() if key[0] in kept}
    try:
        if rest or changes.definitions:
            write(Changes(messages=rest, definitions=changes.definitions))
    except StoreError:
        if len(rest) <= 1:
            raise
        # A record needs the definition of its queue, and a delivery mark may fall only once the counts are stored.
        write(Changes(definitions={key: value for key, value in changes.definitions.items() if key[0] != DELIVERED}))
        _write_pieces(write, list(rest), rest)
        write(Changes(definitions=changes.definitions))


def _write_records_first(write: Write, changes: Changes) -> None:
    """Write a large commit atomically, but delete the bodies, which take up most of the pages, afterwards."""
    deleted = dict.fromkeys(key for key, record in changes.messages.items() if record is None)
    body_ids = sorted({key[0] for key in deleted})
    garbage = {(GARBAGE, str(body_id)): body_ids for body_id in body_ids[:1]}
    write(replace(changes, definitions=changes.definitions | garbage, keeps_bodies=True))
    with suppress(StoreError):  # the commit stands, and the next start deletes what is left
        _write_divided(write, Changes(messages=deleted, definitions=dict.fromkeys(garbage)))


def _write_pieces(write: Write, keys: list[MessageKey], records: Mapping[MessageKey, MessageRecord | None]) -> None:
    keys.sort()
    start, size = 0, MAX_PIECE
    while start < len(keys):
        end = min(start + size, len(keys))
        while end < len(keys) and keys[end][0] == keys[end - 1][0]:
            end += 1  # the records of one body stay together, so that a message that changes queues is in exactly one
        try:
            write(Changes(messages={key: records[key] for key in keys[start:end]}))
        except StoreError:
            if keys[start][0] == keys[end - 1][0]:
                raise
            size = max(1, min(size, end - start) // 4)
        else:
            start = end
