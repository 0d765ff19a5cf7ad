"""Disposition ranges: merging frames into one, finding its deliveries, and reporting a large one in batches."""

from __future__ import annotations

import re
from struct import Struct

from jmsish.codec.frames import serial_difference
lazy from jmsish.codec.states import DeliveryState
lazy from jmsish.engine.delivery import Delivery
lazy from jmsish.engine.session import EngineSession

_MASK = 0xFFFFFFFF
_MAX_MERGED = 256

# Matches a disposition that settles one delivery: a list8 or list32 with the receiver role, equal four-byte first and
# last ids, and the settled flag.
_match_single = re.compile(rb"(?:\xc0.{2}|\xd0.{8})\x41\x70(.{4})\x70\1\x41", re.DOTALL).match
_pack_ids = Struct(">IBI").pack


def merge_frames(data: bytes, start: int, end: int) -> tuple[bytes, int]:
    """Merge the disposition frame ``data[start:end]`` with following ones that settle the next ids in the same way.

    Artemis and Qpid JMS settle each delivery in its own frame, and one range is much cheaper to process. The frame must
    have no extended header. Return the merged frame and the offset after the frames that it replaces.
    """
    match = _match_single(data, start + 11, end)
    if match is None:
        return data[start:end], end
    head, tail, size = data[start : match.start(1)], data[match.end() - 1 : end], end - start
    first = last = int.from_bytes(match[1], "big")
    for following in range(first + 1, min(first + _MAX_MERGED, _MASK)):
        if not data.startswith(head + _pack_ids(following, 0x70, following) + tail, end):
            break
        last, end = following, end + size
    return head + _pack_ids(first, 0x70, last) + tail, end


def find_range(unsettled: dict[int, Delivery], first: int, span: int, ordered: bool) -> tuple[list[Delivery], int]:
    """Return the deliveries with ids from ``first`` to ``first + span``, and the number of lookups needed.

    The caller uses the number of lookups to limit the work that a peer can cause. ``ordered`` means that ``unsettled``
    is in id order, which is guaranteed only for locally assigned ids.
    """
    if not unsettled:
        return [], 0
    if ordered and (span >= len(unsettled) or serial_difference(first, next(iter(unsettled))) <= 0):
        return _scan_in_order(unsettled, first, span)
    if span >= len(unsettled):
        return [delivery for key, delivery in unsettled.items() if (key - first) & _MASK <= span], len(unsettled)
    end = first + span + 1
    ids = range(first, end) if end <= _MASK else [key & _MASK for key in range(first, end)]
    return [delivery for delivery in map(unsettled.get, ids) if delivery is not None], span + 1


def _scan_in_order(unsettled: dict[int, Delivery], first: int, span: int) -> tuple[list[Delivery], int]:
    """Find the range by scanning from the oldest unsettled delivery, instead of looking up each id.

    This suits peers whose ranges always start at the first id of the session.
    """
    newest = next(reversed(unsettled))
    if (newest - first) & _MASK > span and serial_difference(newest, first) < 0:
        return [], 1
    if (next(iter(unsettled)) - first) & _MASK <= (newest - first) & _MASK <= span:
        return list(unsettled.values()), len(unsettled)
    found: list[Delivery] = []
    lookups = 0
    for delivery_id, delivery in unsettled.items():
        lookups += 1
        if (delivery_id - first) & _MASK <= span:
            found.append(delivery)
        elif found or serial_difference(delivery_id, first) > 0:
            break
    return found, lookups


class PendingDisposition:
    """The unreported part of a disposition that covers very many deliveries.

    The engine reads no further frame until every batch has been reported, which preserves frame order. The list of
    deliveries is fixed when the frame is read; any that the session no longer tracks as unsettled when their batch
    comes up are skipped.
    """

    __slots__ = ("_deliveries", "_settled", "_state", "session")

    def __init__(
        self, session: EngineSession, deliveries: list[Delivery], state: DeliveryState | None, settled: bool
    ) -> None:
        self.session = session
        self._deliveries = deliveries[::-1]  # Reversed, so that each batch is cheap to remove.
        self._state = state
        self._settled = settled

    def __len__(self) -> int:
        return len(self._deliveries)

    def report(self, count: int) -> None:
        """Apply the disposition to the next ``count`` deliveries."""
        session, batch = self.session, self._deliveries[: -count - 1 : -1]
        if not batch:
            return
        del self._deliveries[-count:]
        unsettled = session.outgoing if batch[0].link.is_sender else session.incoming
        batch = [delivery for delivery in batch if unsettled.get(delivery.id) is delivery]
        if batch and not session.discarding:
            session.apply_disposition(batch, self._state, self._settled)
