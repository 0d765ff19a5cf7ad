"""Property test of max-message-size with interleaved, multi-frame and aborted deliveries."""

from __future__ import annotations

from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from jmsish.engine import events
from tests.support.engine.pair import RawPeer
from tests.support.protocol.frames import SENDER

FRAME = st.integers(0, 12)
DELIVERY = st.tuples(st.lists(FRAME, min_size=1, max_size=5), st.booleans(), st.booleans())
"""Frame sizes, whether the delivery is aborted, and whether it is pre-settled."""


def buffered_size(delivery: Any) -> int:
    gathered = 0 if delivery.buffer is None else len(delivery.buffer.getvalue())
    return sum(map(len, delivery.parts or ())) + gathered


@given(
    limit=st.integers(1, 20),
    early=st.booleans(),
    plans=st.tuples(st.lists(DELIVERY, max_size=4), st.lists(DELIVERY, max_size=4)),
    turns=st.lists(st.integers(0, 1), max_size=40),
)
def test_only_deliveries_within_the_limit_arrive(
    limit: int, early: bool, plans: tuple[list[Any], list[Any]], turns: list[int]
) -> None:
    """An oversize delivery is reported once, and no more than the limit is ever buffered."""
    peer = RawPeer().open()
    if early:
        peer.engine.limit_message_size(limit, [])
    peer.begin()
    links = [peer.attach(role=SENDER, handle=handle, name=f"l{handle}") for handle in (0, 1)]
    if not early:
        peer.engine.limit_message_size(limit, [])
    for link in links:
        link.flow(100)
    peer.events()
    steps = [frames_of(handle, plan) for handle, plan in enumerate(plans)]
    numbers, next_id = {}, 0
    for turn in [*turns, *[0] * 40, *[1] * 40]:
        if not steps[turn]:
            continue
        index, size, so_far, fields = steps[turn].pop(0)
        key = (turn, index)
        if key not in numbers:
            numbers[key], next_id = next_id, next_id + 1
            fields |= {"delivery_id": numbers[key], "delivery_tag": b"t%d" % numbers[key]}
        peer.send("transfer", payload=b"x" * size, handle=turn, **fields)
        found = [(events.NAMES[kind], delivery) for kind, _, delivery in peer.events()]
        assert [name for name, _ in found] == expected(size, so_far, limit, fields)
        for _, delivery in found:
            assert delivery.id == numbers[key] and delivery.oversize == (so_far > limit)
            assert len(delivery.payload) == (so_far if delivery.complete and so_far <= limit else 0) or delivery.aborted
        assert all(link.current is None or buffered_size(link.current) <= limit for link in links)
    assert peer.engine.error is None


def frames_of(handle: int, plan: list[Any]) -> list[Any]:
    """Return the delivery index, size, cumulative size and fields of each frame."""
    frames: list[Any] = []
    for index, (sizes, aborted, settled) in enumerate(plan):
        so_far = 0
        for at, size in enumerate(sizes):
            so_far += size
            more = aborted or at < len(sizes) - 1
            frames.append((index, size, so_far, {"more": more, "settled": settled}))
        if aborted:
            frames.append((index, 0, so_far, {"aborted": True}))
    return frames


def expected(size: int, so_far: int, limit: int, fields: dict[str, Any]) -> list[str]:
    if fields.get("aborted"):
        return ["ABORTED"]
    if so_far <= limit:
        return [] if fields["more"] else ["DELIVERED"]
    if so_far - size <= limit:
        return ["OVERSIZE"]
    return [] if fields["more"] else ["OVERSIZE_ENDED"]
