"""Small requests must not cause unbounded work or memory use, or block other connections."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.broker.common import selectors
from jmsish.broker.common.annotations import (
    MAX_ADDED_BYTES,
    MAX_DEFAULT_ANNOTATION_BYTES,
    MAX_UNSETTLED_WITH_ANNOTATIONS,
    MIN_COST_BYTES,
)
from jmsish.broker.common.header_match import property_reader
from jmsish.broker.common.selectors import MAX_SELECTOR_SIZE, MAX_SIZE_PER_CONNECTION, selector_size
from jmsish.broker.exchanges import tables
from jmsish.broker.management import node as management_links
from jmsish.broker.management.operations import MAX_COLUMNS, MAX_REQUEST_SIZE
from jmsish.broker.queues import selection
from jmsish.broker.queues.dead_letters import ERROR, MAX_ERROR_CHARS
from jmsish.broker.queues.dispatch import Rotation
from jmsish.broker.queues.message_parser import MAX_PREFIX_BYTES
from jmsish.broker.server.broker import DEAD_LETTERS_PER_STEP, SCANS_PER_STEP
from jmsish.codec import encode, encode_described, encode_map, encode_string, encode_symbol
from jmsish.codec.message import message_annotations_at, split_header
from jmsish.codec.message.selectors import MAX_SCANNED_BYTES
from jmsish.codec.states import ACCEPTED, AmqpError, Modified, Rejected
from jmsish.codec.termini import Target
from jmsish.codec.transactions import CONTROL_LIMIT
from jmsish.types import Described, Int, Symbol, ULong
from tests.support.broker.management import manage, request
from tests.support.broker.world import Peer, Receiver, Sender, World, in_transaction, message

LIMIT = "amqp:resource-limit-exceeded"
SELECTOR = Symbol("jms-selector")


def selector(text: str) -> dict[Any, Any]:
    return {SELECTOR: Described(ULong(0x468C00000004), text)}


def fill(world: World, count: int, payload: bytes, queue: str = "q") -> None:
    sender = world.connect().sender(queue)
    for _ in range(count):
        if not sender.link.credit:
            world.run()
        sender.transfer(payload)
    world.run()


def receiver_holding(world: World, count: int, **options: Any) -> tuple[Peer, Receiver]:
    """Return a peer and its receiver, which holds ``count`` unsettled messages."""
    fill(world, count, message("m"))
    peer = world.connect()
    return peer, peer.receiver(credit=count, **options)


def annotating_outcome(size: int) -> Modified:
    return Modified(delivery_failed=True, message_annotations={Symbol("x-note"): "n" * size})


# --- Annotations in the modified outcome (AMQP 3.4.5)


def test_annotating_too_many_messages_ends_session() -> None:
    """One frame could otherwise cause a gigabyte of copying. No message is lost."""
    world = World()
    count = MAX_ADDED_BYTES // MIN_COST_BYTES + 1
    peer, receiver = receiver_holding(world, count)
    receiver.dispose(receiver.take(), annotating_outcome(10))
    (error,) = peer.ended
    assert error is not None and error.condition == LIMIT and f"{count} messages" in str(error)
    assert world.depth() == (count, 0)
    assert all(b"x-note" not in payload for payload in world.queue().payloads())


@pytest.mark.parametrize("size", [10, 5_000])
def test_annotations_within_limit_are_applied(size: int) -> None:
    world = World()
    peer, receiver = receiver_holding(world, MAX_ADDED_BYTES // max(MIN_COST_BYTES, size + 100))
    receiver.dispose(receiver.take(), annotating_outcome(size))
    assert not peer.ended and all(b"x-note" in payload for payload in world.queue().payloads())


def test_single_message_accepts_large_annotations() -> None:
    world = World()
    peer, receiver = receiver_holding(world, 1)
    receiver.dispose(receiver.take(), annotating_outcome(60_000))
    assert not peer.ended and len(next(iter(world.queue().payloads()))) > 60_000


def test_annotation_limit_applies_in_transaction() -> None:
    world = World()
    count = MAX_ADDED_BYTES // MIN_COST_BYTES + 1
    peer, receiver = receiver_holding(world, count)
    txn_id = peer.controller(session=peer.begin()).declare()
    receiver.dispose(receiver.take(), in_transaction(txn_id, annotating_outcome(10)))
    assert [error.condition for error in peer.ended if error] == [LIMIT]
    assert world.depth() == (count, 0)


def test_default_outcome_annotation_size_is_limited() -> None:
    peer = World().connect()
    for size, refused in ((10, False), (MAX_DEFAULT_ANNOTATION_BYTES, True)):
        receiver = peer.receiver(default_outcome=annotating_outcome(size))
        assert receiver.detached is refused
        if refused:
            assert receiver.error is not None and receiver.error.condition == "amqp:invalid-field"


def test_annotating_default_outcome_limits_unsettled() -> None:
    world = World()
    peer, receiver = receiver_holding(
        world, MAX_UNSETTLED_WITH_ANNOTATIONS + 10, default_outcome=annotating_outcome(10)
    )
    assert world.depth() == (10, MAX_UNSETTLED_WITH_ANNOTATIONS)
    peer.cut()
    assert world.depth() == (MAX_UNSETTLED_WITH_ANNOTATIONS + 10, 0)


# --- Rejections


def test_dead_letter_error_text_is_truncated() -> None:
    world = World()
    _, receiver = receiver_holding(world, 3)
    receiver.dispose(receiver.take(), Rejected(AmqpError("x:y", "z" * 50_000)))
    letters = list(world.queue("DLQ").payloads())
    assert len(letters) == 3
    for letter in letters:
        text = message_annotations_at(letter, split_header(letter)[1])[0][ERROR]
        assert text.startswith("x:y: zzz") and len(text) == MAX_ERROR_CHARS


def test_rejected_range_is_dead_lettered_in_batches() -> None:
    world = World()
    count = 2 * DEAD_LETTERS_PER_STEP + 5
    peer, receiver = receiver_holding(world, count)
    deliveries = receiver.take()
    for delivery in deliveries:
        receiver.session.disposition(delivery, Rejected(None), True)
    peer.flush()
    depths = []
    while not depths or world.broker.unfinished:
        world.broker.step()
        depths.append(world.queue("DLQ").depth)
    assert depths == [DEAD_LETTERS_PER_STEP, 2 * DEAD_LETTERS_PER_STEP, count]
    assert world.queue().depth == 0


def test_close_finishes_pending_dead_lettering() -> None:
    world = World()
    count = DEAD_LETTERS_PER_STEP + 5
    peer, receiver = receiver_holding(world, count)
    for delivery in receiver.take():
        receiver.session.disposition(delivery, Rejected(None), True)
    peer.flush()
    world.broker.step()
    world.broker.close()
    assert world.queue("DLQ").depth == count


# --- Selectors


@pytest.mark.parametrize(
    "text",
    [" OR ".join(["a=1"] * 2000), "a IN (" + ",".join(["1"] * 9000) + ")"],
    ids=["chain", "numbers"],
)
def test_oversized_selector_is_rejected(text: str) -> None:
    peer = World().connect()
    receiver = peer.receiver(filter=selector(text))
    assert receiver.error is not None and receiver.error.condition == "amqp:invalid-field"
    assert f"the limit is {MAX_SELECTOR_SIZE}" in str(receiver.error)


def test_selector_with_long_string_list_is_accepted() -> None:
    world = World()
    text = "a IN (" + ", ".join(f"'text {number}'" for number in range(4000)) + ")"
    assert selector_size(text) < MAX_SELECTOR_SIZE < len(text)
    assert not world.connect(max_frame_size=1 << 20).receiver(filter=selector(text)).detached


def test_binding_with_oversized_selector_is_rejected() -> None:
    world = World()
    world.broker.declare_queue("q")
    arguments = {"x-filter-jms-selector": " OR ".join(["a=1"] * 2000)}
    status, description, _ = manage(
        world, "CREATE", "binding", {"exchange": "amq.topic", "queue": "q", "key": "k", "arguments": arguments}
    )
    assert status == 400 and f"the limit is {MAX_SELECTOR_SIZE}" in description


def test_total_selector_size_per_connection_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    assert MAX_SIZE_PER_CONNECTION >= 1 << 19  # a smaller limit keeps the test fast
    monkeypatch.setattr(selectors, "MAX_SIZE_PER_CONNECTION", 50_000)
    world = World()
    peer = world.connect()
    text = " OR ".join(["a=1"] * 1000)
    limit = 50_000 // selector_size(text)
    receivers = [peer.receiver(filter=selector(text)) for _ in range(limit)]
    late = peer.receiver(filter=selector(text))
    assert late.error is not None and late.error.condition == LIMIT and "selectors of a connection" in str(late.error)
    assert not any(receiver.detached for receiver in receivers) and not peer.receiver().detached
    receivers[0].detach()
    assert not peer.receiver(filter=selector(text)).detached
    for receiver in receivers[1:]:
        receiver.detach()
    assert peer.connection.selector_size == selector_size(text)


def record_scans(monkeypatch: pytest.MonkeyPatch) -> list[bool]:
    """Record the result of every selector evaluation from now on."""
    scanned: list[bool] = []
    original = selection.matches

    def matches(*arguments: Any) -> bool:
        scanned.append(original(*arguments))
        return scanned[-1]

    monkeypatch.setattr(selection, "matches", matches)
    return scanned


def scanned_in_first_step(
    world: World, text: str, body: bytes, monkeypatch: pytest.MonkeyPatch, messages: int = 3000
) -> int:
    """Count the messages scanned in the first step for a selector that matches none."""
    fill(world, messages, body)
    peer = world.connect()
    receiver = peer.receiver(filter=selector(text))
    scanned = record_scans(monkeypatch)
    receiver.flow(1, run=False)
    peer.flush()
    world.broker.step()
    assert world.broker.unfinished
    return len(scanned)


def test_step_scans_up_to_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    assert scanned_in_first_step(World(), "a=1", message("m"), monkeypatch) == selection.SCAN_BUDGET


def test_long_selector_reduces_messages_scanned(monkeypatch: pytest.MonkeyPatch) -> None:
    scanned = scanned_in_first_step(World(), " AND ".join(["a+1=a+1"] * 600), message("m"), monkeypatch)
    assert 1 <= scanned <= 4


def test_large_messages_reduce_messages_scanned(monkeypatch: pytest.MonkeyPatch) -> None:
    scanned = scanned_in_first_step(World(), "a=1", message("m" * 100_000), monkeypatch, 200)
    assert 1 <= scanned <= 50


def test_queues_share_scan_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World()
    peer = world.connect()
    queues = 3 * SCANS_PER_STEP
    receivers = []
    for number in range(queues):
        fill(world, selection.SCAN_BUDGET, message("m"), f"q{number}")
        receivers.append(peer.receiver(f"q{number}", filter=selector("a=1")))
    scanned = record_scans(monkeypatch)
    for receiver in receivers:
        receiver.flow(1, run=False)
    peer.flush()
    world.broker.step()
    assert len(scanned) == SCANS_PER_STEP * selection.SCAN_BUDGET
    world.run()
    assert len(scanned) == queues * selection.SCAN_BUDGET


def properties_of(size: int) -> bytes:
    pairs = b"".join(encode_string(f"{number:07}") + b"\x40" for number in range(size // 10))
    count = (2 * (size // 10)).to_bytes(4, "big")
    return b"\x00\x53\x74\xd1" + (len(pairs) + 4).to_bytes(4, "big") + count + pairs


def test_oversized_properties_match_no_selector() -> None:
    world = World()
    sender = world.connect().sender()
    sender.send_payload(properties_of(MAX_SCANNED_BYTES + 1000) + message("large"))
    sender.send_payload(properties_of(MAX_SCANNED_BYTES - 1000) + message("small"))
    receiver = world.connect().receiver(filter=selector("zzz IS NULL"), credit=10)
    assert [delivery.payload[-5:] for delivery in receiver.take()] == [b"small"]
    assert world.queue().available == 1


# --- Decoding limits


def annotations_of(size: int) -> bytes:
    pairs = [part for number in range(size // 10) for part in (encode_symbol(f"x-{number:05}"), b"\x40")]
    return encode_described(0x72, encode_map(pairs))


@pytest.mark.parametrize("address", ["q", None])
def test_oversized_annotations_are_rejected(address: str | None) -> None:
    world = World()
    peer = world.connect()
    sender = peer.sender(address)
    bare = encode_described(0x73, encode(["m", None, "q"])) + message("m")
    assert sender.send_payload(annotations_of(MAX_PREFIX_BYTES - 1000) + bare) == [ACCEPTED]
    (outcome,) = sender.send_payload(annotations_of(MAX_PREFIX_BYTES + 1000) + bare)
    assert isinstance(outcome, Rejected) and outcome.error is not None
    assert outcome.error.condition == "amqp:decode-error" and f"limit is {MAX_PREFIX_BYTES}" in str(outcome.error)
    assert not sender.detached and world.queue().depth == 1


@pytest.mark.parametrize("section", [b"\x00\x53\x70\x45", b"\x00\x53\x71\xc1\x01\x00", b"\x00\x53\x72\xc1\x01\x00"])
def test_duplicate_section_is_rejected(section: bytes) -> None:
    """A 10 MB message could otherwise make the broker parse a million sections."""
    sender = World().connect().sender()
    assert sender.send_payload(section + message("m")) == [ACCEPTED]
    (outcome,) = sender.send_payload(section * 2 + message("m"))
    assert isinstance(outcome, Rejected) and outcome.error is not None
    assert outcome.error.condition == "amqp:decode-error"


def test_oversized_management_request_is_rejected() -> None:
    world = World()
    items = [{"queue": "q", "key": f"{number}"} for number in range(MAX_REQUEST_SIZE // 20)]
    status, description, _ = manage(world, "REBIND", "exchange", {"add": items}, name="amq.topic")
    assert status == 400 and f"the limit is {MAX_REQUEST_SIZE}" in description


def test_oversized_control_message_is_rejected() -> None:
    peer = World().connect()
    controller = peer.controller()
    controller.link.send(b"\x00\x53\x77" + encode(["x"] * CONTROL_LIMIT), context=[])
    peer.world.run()
    assert controller.error is not None and controller.error.condition == "amqp:decode-error"
    assert f"limit of {CONTROL_LIMIT}" in str(controller.error)


def test_query_attribute_count_is_limited() -> None:
    """Every attribute adds a cell to the row of every entity."""
    world = World()
    for names, expected in ((["x"] * MAX_COLUMNS, 200), (["x"] * (MAX_COLUMNS + 1), 400)):
        status, description, _ = manage(world, "QUERY", "org.amqp.management", {"attributeNames": names})
        assert status == expected
    assert f"the limit is {MAX_COLUMNS}" in description


def test_unread_management_responses_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """A 100-byte request can produce a 1 MB response."""
    monkeypatch.setattr(management_links, "MAX_UNREAD_BYTES", 10_000)
    world = World()
    peer = world.connect()
    replies = peer.receiver("$management", target=Target(address="back"))
    sender = peer.sender("$management")
    for _ in range(100):
        sender.send_payload(request("QUERY", "org.amqp.management", {"attributeNames": []}), settled=True)
    queue = peer.connection.reply_queues["back"]
    assert 10_000 < queue.size < 20_000
    replies.flow(1000)
    replies.accept(replies.take())
    assert queue.size == 0
    sender.send_payload(request("QUERY", "org.amqp.management", {"attributeNames": []}), settled=True)
    assert replies.take()


# --- Retained state


def test_unused_consumer_priorities_are_freed() -> None:
    """Any integer is a valid priority, so a peer could create an unlimited number of levels."""
    world = World()
    peer = world.connect()
    peer.receiver(credit=1)
    for number in range(200):
        receiver = peer.receiver(credit=1, properties={Symbol("priority"): Int(number)})
        receiver.detach()
    rotation = world.broker.nodes.queues["q"].rotation
    assert isinstance(rotation, Rotation) and len(rotation.ranks) < 50


def test_priority_order_survives_consumer_churn() -> None:
    world = World()
    peer = world.connect()
    receivers = {}
    for number in (*range(0, 100, 2), *range(99, 0, -2)):
        receivers[number] = peer.receiver(credit=1, properties={Symbol("priority"): Int(number)})
    for number in range(90):
        receivers.pop(number).detach()
    sender = world.connect().sender()
    for number in range(99, 89, -1):
        sender.send(f"for {number}")
        assert receivers[number].receive() == [f"for {number}"]


def test_link_close_requeues_only_its_own_deliveries() -> None:
    world = World()
    sender = world.connect().sender()
    sender.send(*map(str, range(20)))
    peer = world.connect()
    older = peer.receiver(credit=5)
    newer = peer.receiver(credit=5)
    assert [older.receive(), newer.receive()] == [list("01234"), list("56789")]
    newer.detach()
    older.flow(3)
    assert world.depth() == (7, 13)
    world.advance(0)
    world.advance(2)
    assert world.depth() == (12, 8)
    older.detach()
    world.advance(0)
    world.advance(2)
    assert world.depth() == (20, 0)


def test_too_many_unsettled_sends_end_session() -> None:
    """With rcv-settle-mode second, the broker tracks each delivery until the sender settles it."""
    world = World({"limits": {"max_unsettled": 10}})
    peer = world.connect()
    sender: Sender = peer.sender(rcv_settle_mode=1)
    for number in range(10):
        assert sender.send(f"m{number}") == [[ACCEPTED]]
    assert not peer.ended
    sender.send("one too many")
    (error,) = peer.ended
    assert error is not None and error.condition == LIMIT
    assert "11 unsettled sends; limits.max_unsettled is 10" in str(error)


def test_header_names_are_collected_lazily_and_once(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    """Collecting the names on every bind would take quadratic time."""
    calls: list[int] = []
    monkeypatch.setattr(tables, "property_reader", lambda names: calls.append(len(names)) or property_reader(names))
    world.broker.declare_queue("q")
    for number in range(50):
        binding = {"exchange": "amq.match", "queue": "q", "key": f"{number}",
                   "arguments": {"x-match": "any", f"h{number}": 1}}  # fmt: skip
        assert manage(world, "CREATE", "binding", binding)[0] == 201
    assert not calls
    sender = world.connect().sender("amq.match")
    properties = encode_described(0x74, encode({"h7": 1}))
    for _ in range(3):
        assert sender.send_payload(properties + message("m")) == [ACCEPTED]
    assert calls == [50] and world.queue().depth == 3
