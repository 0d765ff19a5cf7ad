"""Messages over the maximum size: rejection, side effects and counters."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.broker.queues.selection import SCAN_BUDGET
from jmsish.broker.server.base_connection import CLOSE_TIMEOUT
from jmsish.codec import NULL, encode_described, encode_string
from jmsish.codec.states import ACCEPTED, AmqpError, Modified, Rejected, TransactionalState
from jmsish.codec.termini import Source, Target
from jmsish.codec.transactions import Declare
from tests.support.broker.management import request
from tests.support.broker.pubsub import subscriber
from tests.support.broker.sizes import closed_for_size, post, sized
from tests.support.broker.world import World, in_transaction, properties
from tests.support.protocol.frames import composite, write
from tests.support.protocol.raw import MemoryTransport, RawPeer, error

LIMIT = 1000
EXCEEDED = "amqp:link:message-size-exceeded"
MODES = ["connection", "link"]
BACKLOG = 10


def limited(limit: int = LIMIT, on_oversize: str = "connection", **more: Any) -> World:
    return World({"policy": {"max_message_size": limit, "on_oversize": on_oversize}, **more})


def rejected_for_size(states: list[Any]) -> bool:
    [outcome] = states
    if isinstance(outcome, TransactionalState):
        outcome = outcome.outcome
    assert isinstance(outcome, Rejected) and outcome.error is not None
    return (outcome.error.condition, outcome.error.description) == (EXCEEDED, "Message size exceeded")


def ended_for_size(sender: Any) -> bool:
    assert sender.detached and sender.error is not None
    assert sender.error.info == {"max-message-size": sender.world.broker.config.max_message_size}
    return (sender.error.condition, sender.error.description) == (EXCEEDED, "Message size exceeded")


# --- Measuring


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("settled", [False, True])
@pytest.mark.parametrize(("size", "accepted"), [(LIMIT - 1, True), (LIMIT, True), (LIMIT + 1, False)])
def test_limit_boundary(size: int, accepted: bool, settled: bool, mode: str) -> None:
    world = limited(on_oversize=mode)
    peer = world.connect()
    sender = peer.sender()
    states = post(sender, size, settled=settled)
    assert world.queue().depth == (1 if accepted else 0)
    if accepted:
        assert states == ([] if settled else [ACCEPTED]) and not sender.detached and not peer.closed
        return
    # A pre-settled message gets no disposition; only the detach and the close report the error.
    assert states == [] if settled else rejected_for_size(states)
    assert ended_for_size(sender)
    assert peer.closed == [] if mode == "link" else closed_for_size(peer)


@pytest.mark.parametrize("section", ["annotations", "properties", "footer"])
def test_all_sections_count(section: str) -> None:
    code, filling = {"annotations": 0x72, "properties": 0x74, "footer": 0x78}[section], LIMIT - 100
    entry = (b"\xa3\x01k" if section != "properties" else b"\xa1\x01k") + encode_string("v" * filling)
    around = encode_described(code, b"\xd1" + (len(entry) + 4).to_bytes(4, "big") + b"\0\0\0\x02" + entry)
    body = encode_described(0x77, encode_string("b"))
    payload = body + around if section == "footer" else around + body
    for limit, accepted in ((len(payload), True), (len(payload) - 1, False)):
        world = limited(limit)
        sender = world.connect().sender()
        sender.transfer(payload)
        world.run()
        assert sender.detached is not accepted and world.queue().depth == accepted


@pytest.mark.parametrize("limit", [2**31, 2**32, 2**63 - 1, 2**64 - 1])
def test_limit_over_31_bits_accepts_small_messages(limit: int) -> None:
    """A limit read as a signed 32-bit integer would reject everything."""
    world = limited(limit)
    sender = world.connect().sender()
    assert sender.link.remote.max_message_size == limit
    assert post(sender, 200) == [ACCEPTED] and post(sender, 200_000) == [ACCEPTED]


@pytest.mark.parametrize("wrong", [-1, -(2**31), 2**64, True, "1000", 1.5, None])
def test_invalid_size_setting_is_rejected(wrong: Any) -> None:
    with pytest.raises((ValueError, TypeError), match="max_message_size"):
        limited(wrong)


def test_invalid_mode_setting_is_rejected() -> None:
    with pytest.raises(ValueError, match="on_oversize"):
        limited(on_oversize="session")


def test_zero_means_unlimited() -> None:
    world = limited(0)
    sender = world.connect().sender()
    assert sender.link.remote.max_message_size == 0
    assert post(sender, 3_000_000) == [ACCEPTED]


def test_sender_max_message_size_is_ignored() -> None:
    world = limited()
    for own in (10, 1 << 40):
        sender = world.connect().sender(max_message_size=own)
        assert post(sender, LIMIT) == [ACCEPTED]
        post(sender, LIMIT + 1)
        assert ended_for_size(sender)


def test_receiver_max_message_size_is_honoured() -> None:
    """It limits only deliveries on that link (AMQP 2.7.3)."""
    world = limited()
    peer = world.connect()
    small, sender = peer.receiver(credit=5, max_message_size=300), peer.sender()
    assert post(sender, LIMIT) == [ACCEPTED] and post(sender, 300) == [ACCEPTED]
    assert [len(delivery.payload) for delivery in small.take()] == [300]


def test_browser_skips_oversized_messages() -> None:
    """The browser would otherwise detach and never see the later messages."""
    world = limited()
    peer = world.connect()
    sender = peer.sender()
    for size in (100, LIMIT, 300, 301, 200):
        assert post(sender, size) == [ACCEPTED]
    browser = peer.receiver(distribution_mode="copy", max_message_size=300)
    browser.flow(4, drain=True)
    assert [len(delivery.payload) for delivery in browser.take()] == [100, 300, 200]
    assert browser.link.credit == 0 and world.depth() == (5, 0)


@pytest.mark.parametrize("mode", ["copy", "move"])
def test_skipping_oversized_is_batched_and_stateless(mode: str) -> None:
    """Per-message state would grow without bound as receivers reconnect."""
    world = limited()
    peer = world.connect()
    sender = peer.sender()
    for _ in range(SCAN_BUDGET + 1):
        if not sender.link.credit:
            world.run()
        sender.transfer(sized(LIMIT))
    post(sender, 300)
    receiver = peer.receiver(distribution_mode=mode, max_message_size=300)
    receiver.flow(5, run=False)
    peer.flush()
    world.broker.step()
    assert world.broker.unfinished
    peer.poll()
    assert receiver.arrived == []
    world.run()
    assert [len(delivery.payload) for delivery in receiver.take()] == [300]
    queue = world.broker.nodes.queues["q"]
    assert queue.barred == 0 and all(history is None for _, history in queue.messages(False))


def test_added_header_counts_toward_receiver_limit() -> None:
    """The message fits exactly until a failed delivery adds a header."""
    world = limited()
    peer = world.connect()
    post(peer.sender(), 300)
    receiver = peer.receiver(credit=1, max_message_size=300)
    receiver.dispose(receiver.take(), Modified(delivery_failed=True))
    assert receiver.drain() == [] and world.depth() == (1, 0)
    browser = peer.receiver(distribution_mode="copy", max_message_size=300)
    assert browser.drain() == []
    other = peer.receiver(credit=1, max_message_size=320)
    (delivery,) = other.take()
    assert 300 < len(delivery.payload) <= 320


def test_group_owner_skips_oversized_messages() -> None:
    world = limited()
    peer = world.connect()
    sender = peer.sender()
    for number, size in enumerate((LIMIT, 10, LIMIT, 10)):
        group = properties(*[NULL] * 10, encode_string("g"))
        sender.send("x" * (size // 10) + str(number), properties=group)
    small = peer.receiver(credit=9, max_message_size=60)
    assert [body[-1] for body in small.receive()] == ["1", "3"]


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize(("size", "counted"), [(LIMIT, 0), (LIMIT + 1, 1)])
def test_aborted_transfer_pipelined_with_open_is_measured(mode: str, size: int, counted: int) -> None:
    """The transfer arrives before the connection's limit is known."""
    world = limited(on_oversize=mode)
    peer = RawPeer(MemoryTransport(world.broker, trusted=True))
    target = composite("target", address="q")
    peer.send(
        b"AMQP\x00\x01\x00\x00",
        write("open", container_id="c"),
        write("begin", next_outgoing_id=0, incoming_window=100, outgoing_window=100),
        write("attach", name="l", handle=0, role=False, target=target, initial_delivery_count=0),
        write("transfer", payload=sized(size), handle=0, delivery_id=0, delivery_tag=b"a", more=True),
        write("transfer", handle=0, aborted=True),
    )
    passed = ("header", "open", "begin", "attach", "flow")
    if counted:
        peer.expect("detach", skip=passed, error=error(EXCEEDED))
        if mode == "connection":
            peer.expect("close", error=error("amqp:connection:forced"))
    assert world.broker.denials.max_message_size_denied == counted
    assert world.depth() == (0, 0)


# --- Advertising


def test_limit_is_advertised_to_all_senders_only() -> None:
    world = limited()
    peer = world.connect()
    for sender in (peer.sender("q"), peer.sender(None), peer.sender("$management"), peer.sender("amq.topic/a"),
                   peer.controller()):  # fmt: skip
        assert sender.link.remote.max_message_size == LIMIT, sender.link
    for receiver in (peer.receiver("q"), subscriber(peer), peer.receiver("$management")):
        assert receiver.link.remote.max_message_size == 0


# --- Scope of the error


@pytest.mark.parametrize("mode", MODES)
def test_other_links_survive_only_in_link_mode(mode: str) -> None:
    world = limited(on_oversize=mode)
    peer = world.connect()
    second = peer.begin()
    here, there, offending = peer.sender("a"), peer.sender("b", session=second), peer.sender("c")
    reader = peer.receiver("a", credit=10)
    post(offending, LIMIT + 1)
    if mode == "connection":
        assert closed_for_size(peer) and world.broker.connections() == []
        return
    assert offending.detached and not here.detached and not there.detached
    assert post(here, LIMIT) == [ACCEPTED] and post(there, LIMIT) == [ACCEPTED]
    assert len(reader.take()) == 1
    assert post(peer.sender("c"), LIMIT) == [ACCEPTED]


@pytest.mark.parametrize("mode", MODES)
def test_earlier_transfers_are_kept_and_later_dropped(mode: str) -> None:
    world = limited(on_oversize=mode)
    peer = world.connect()
    sender, other = peer.sender(), peer.sender("other")
    before = [sender.transfer(sized(100)) for _ in range(3)]
    offending = sender.transfer(sized(LIMIT + 1))
    after = [sender.transfer(sized(100)) for _ in range(3)]
    beside = other.transfer(sized(100))
    world.run()
    assert before == [[ACCEPTED]] * 3 and after == [[]] * 3 and rejected_for_size(offending)
    assert world.queue().depth == 3
    assert (beside, world.queue("other").depth) == (([ACCEPTED], 1) if mode == "link" else ([], 0))


def test_dropped_transfers_are_not_retained_by_session() -> None:
    world = limited(on_oversize="link")
    peer = world.connect()
    for _ in range(5):
        sender = peer.sender()
        sender.transfer(sized(LIMIT + 1))
        for _ in range(10):
            sender.transfer(sized(LIMIT))
        world.run()
        assert sender.detached
    [session] = peer.connection._sessions
    assert session.incoming == {}


@pytest.mark.parametrize("mode", MODES)
def test_sending_resumes_on_new_link_or_connection(mode: str) -> None:
    world = limited(on_oversize=mode)
    peer = world.connect("same")
    post(peer.sender(), LIMIT + 1)
    if mode == "connection":
        peer = world.connect("same")
    assert post(peer.sender(), LIMIT) == [ACCEPTED] and world.queue().depth == 1


@pytest.mark.parametrize("mode", MODES)
def test_only_detach_if_rejected_is_unsupported(mode: str) -> None:
    world = limited(on_oversize=mode)
    sender = world.connect().sender(source=Source(address="here", outcomes=("amqp:accepted:list",)))
    assert post(sender, LIMIT + 1) == [] and ended_for_size(sender)


def test_oversize_close_requeues_unsettled_deliveries() -> None:
    world = limited()
    peer = world.connect()
    sender = peer.sender()
    post(sender, 100)
    receiver = peer.receiver(credit=5)
    assert len(receiver.take()) == 1 and world.depth() == (0, 1)
    post(sender, LIMIT + 1)
    assert world.depth() == (1, 0)


# --- Close handshake


def test_unanswered_close_times_out() -> None:
    """Input that arrives meanwhile is discarded."""
    world = limited()
    peer = world.connect()
    sender = peer.sender()
    sender.transfer(sized(LIMIT + 1))
    connection = peer.connection
    world.peers.remove(peer)
    peer.flush()
    world.broker.step()
    assert connection.take_output() and not connection.closed
    due = connection.tick(world.monotonic)
    assert due == world.monotonic + CLOSE_TIMEOUT
    sender.transfer(sized(LIMIT))
    peer.flush()
    assert connection.tick(world.monotonic + 0.9) == due and not connection.closed
    connection.tick(due)
    assert connection.closed and "q" not in [queue.name for queue in world.broker.queues() if queue.depth]


def test_answered_close_ends_immediately() -> None:
    world = limited()
    peer = world.connect()
    post(peer.sender(), LIMIT + 1)
    assert peer.connection.closed and peer.connection.tick(world.monotonic) is None


# --- Transactions


@pytest.mark.parametrize("settled", [False, True])
def test_oversize_close_rolls_back_transaction(settled: bool) -> None:
    world = limited()
    peer = world.connect()
    controller, sender = peer.controller(), peer.sender()
    txn = controller.declare()
    post(sender, 100, state=in_transaction(txn), settled=settled)
    states = post(sender, LIMIT + 1, state=in_transaction(txn), settled=settled)
    assert states == [] if settled else rejected_for_size(states)
    assert closed_for_size(peer) and world.broker.transactions() == [] and world.queue().depth == 0


def test_presettled_oversized_post_fails_commit() -> None:
    """In link mode the transaction survives, and its other post must not commit alone."""
    world = limited(on_oversize="link")
    peer = world.connect()
    controller, sender = peer.controller(), peer.sender()
    txn = controller.declare()
    post(sender, 100, state=in_transaction(txn), settled=True)
    post(sender, LIMIT + 1, state=in_transaction(txn), settled=True)
    assert ended_for_size(sender)
    assert controller.commit(txn) == "amqp:transaction:rollback" and world.queue().depth == 0


def test_rejected_oversized_post_allows_commit() -> None:
    world = limited(on_oversize="link")
    peer = world.connect()
    controller, sender = peer.controller(), peer.sender()
    txn = controller.declare()
    post(sender, 100, state=in_transaction(txn))
    states = post(sender, LIMIT + 1, state=in_transaction(txn))
    assert isinstance(states[0], TransactionalState) and states[0].txn_id == txn and rejected_for_size(states)
    assert ended_for_size(sender)
    assert controller.commit(txn) is None and world.queue().depth == 1


@pytest.mark.parametrize("mode", MODES)
def test_size_error_precedes_unknown_transaction(mode: str) -> None:
    world = limited(on_oversize=mode)
    sender = world.connect().sender()
    assert rejected_for_size(post(sender, LIMIT + 1, state=in_transaction(b"none"))) and ended_for_size(sender)


@pytest.mark.parametrize("mode", MODES)
def test_oversized_control_message_rolls_back(mode: str) -> None:
    world = limited(on_oversize=mode)
    peer = world.connect()
    controller, sender = peer.controller(), peer.sender()
    txn = controller.declare()
    post(sender, 100, state=in_transaction(txn), settled=True)
    states: list[Any] = []
    controller.link.send(sized(LIMIT + 1), context=states)
    world.run()
    assert rejected_for_size(states) and ended_for_size(controller)
    assert world.broker.transactions() == [] and world.queue().depth == 0
    assert peer.closed == [] if mode == "link" else closed_for_size(peer)


@pytest.mark.parametrize("limit", [64, 100])
def test_transactions_work_with_small_limit(limit: int) -> None:
    world = limited(limit)
    peer = world.connect()
    controller, sender = peer.controller(), peer.sender()
    txn = controller.declare()
    sender.send("m1", state=in_transaction(txn))
    assert controller.commit(txn) is None and world.bodies() == ["m1"]
    assert controller.command(Declare()) != []


# --- Relay, management and topics


@pytest.mark.parametrize("mode", MODES)
def test_anonymous_relay(mode: str) -> None:
    world = limited(on_oversize=mode)
    sender = world.connect().sender(None)
    states = [sender.transfer(sized(size, to="q")) for size in (LIMIT, LIMIT + 1)]
    world.run()
    assert states[0] == [ACCEPTED] and rejected_for_size(states[1]) and ended_for_size(sender)
    assert world.queue().depth == 1


@pytest.mark.parametrize("mode", MODES)
def test_management_request(mode: str) -> None:
    world = limited(on_oversize=mode)
    peer = world.connect()
    replies = peer.receiver("$management", credit=5, target=Target(address="back"))
    sender = peer.sender("$management")
    small = request("CREATE", "queue", {}, name="made")
    large = request("CREATE", "queue", {"dead_letter": "x" * LIMIT}, name="not-made")
    assert len(small) <= LIMIT < len(large)
    results = [sender.transfer(payload) for payload in (small, large)]
    world.run()
    assert results[0] == [ACCEPTED] and rejected_for_size(results[1]) and ended_for_size(sender)
    assert [queue.name for queue in world.broker.queues() if "made" in queue.name] == ["made"]
    assert len(replies.take()) == (1 if mode == "link" else 0)


@pytest.mark.parametrize("mode", MODES)
def test_subscribers_are_unaffected_by_oversized_publish(mode: str) -> None:
    """Messages are forwarded only when complete, so no subscriber sees an aborted transfer."""
    world = limited(200_000, on_oversize=mode)
    publisher = world.connect().sender("news", target=Target(address="news", capabilities=("topic",)))
    slow_peer = world.connect(max_frame_size=512, incoming_window=20)
    slow, fast, blocked = subscriber(slow_peer), subscriber(world.connect()), subscriber(world.connect(), credit=0)
    publisher.transfer(sized(150_000))
    world.peers.remove(slow_peer)
    world.run()
    slow_peer.flush()
    world.broker.step()
    slow_peer.poll()
    assert slow.link.current is not None, "the transfer is in progress"
    publisher.transfer(sized(200_001))
    world.run()
    assert ended_for_size(publisher)
    world.peers.append(slow_peer)
    world.run()
    assert [len(each.payload) for each in slow.take()] == [len(each.payload) for each in fast.take()] == [150_000]
    assert blocked.take() == [] and slow.link.current is None
    blocked.flow(10)
    assert [len(each.payload) for each in blocked.take()] == [150_000]
    again = world.connect().sender("news", target=Target(address="news", capabilities=("topic",)))
    assert post(again, 200_000) == [ACCEPTED]
    assert [len(each.payload) for each in slow.take()] == [len(each.payload) for each in fast.take()] == [200_000]


def test_limit_is_independent_of_blocked_receiver() -> None:
    world = limited()
    peer = world.connect()
    peer.receiver(credit=0)
    sender = world.connect().sender()
    for _ in range(BACKLOG):
        assert post(sender, LIMIT) == [ACCEPTED]
    post(sender, LIMIT + 1)
    assert ended_for_size(sender) and world.queue().depth == BACKLOG and peer.closed == []


# --- Counters


@pytest.mark.parametrize("mode", MODES)
def test_each_rejection_counts_once(mode: str) -> None:
    world = limited(on_oversize=mode)
    denials = world.broker.denials
    for number in range(1, 4):
        peer = world.connect()
        post(peer.sender(), LIMIT)
        post(peer.sender(), LIMIT + 1)
        vhost = denials.vhost(peer.connection.permissions.vhost)
        assert (denials.max_message_size_denied, denials.total_denials, vhost.max_message_size_denied) == (number,) * 3
    denials.reset()
    assert (denials.max_message_size_denied, denials.total_denials, vhost.max_message_size_denied) == (0, 0, 0)


def test_error_does_not_contain_message_content() -> None:
    world = limited(on_oversize="link")
    sender = world.connect().sender()
    post(sender, LIMIT + 1)
    assert isinstance(sender.error, AmqpError) and "xxx" not in repr(sender.error)
