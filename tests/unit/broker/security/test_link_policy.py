"""Policy for frames, sessions, links and messages, and the denial counters."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from jmsish.codec import NULL, encode_described, encode_string
from jmsish.codec.states import ACCEPTED, Rejected
from jmsish.codec.termini import Source, Target
from jmsish.types import Described, Symbol
from tests.support.broker.management import request
from tests.support.broker.policies import (
    LINK,
    SESSION,
    TOO_MANY_LINKS,
    LinkRecorder,
    as_user,
    denial_counts,
    error_fields,
    policy_world,
    to,
)
from tests.support.broker.world import Peer, World, in_transaction, message, properties

# --- Frames and sessions


@pytest.mark.parametrize(("size", "announced"), [(0, 1 << 17), (512, 512), (4096, 4096), (1 << 20, 1 << 20)])
def test_max_frame_size_overrides_default_if_set(size: int, announced: int) -> None:
    peer = policy_world(max_frame_size=size).connect()
    assert peer.engine.remote is not None and peer.engine.remote.max_frame_size == announced
    assert peer.sender().send("m1") == [[ACCEPTED]]


def test_oversized_frame_is_framing_error() -> None:
    peer = policy_world(max_frame_size=512).connect()
    sender = peer.sender()
    peer.engine.max_frame_out = 4096
    sender.send("x" * 200, annotations=b"")
    sender.transfer(message("x" * 200, properties=properties(NULL, NULL, NULL, encode_string("s" * 600))))
    peer.world.run()
    (error,) = peer.closed
    assert error is not None and error.condition == "amqp:connection:framing-error"


@pytest.mark.parametrize(("limit", "announced"), [(0, 4095), (1, 0), (3, 2), (65536, 65535)])
def test_max_sessions_is_announced_as_channel_max(limit: int, announced: int) -> None:
    peer = policy_world(max_sessions=limit).connect()
    assert peer.engine.remote is not None and peer.engine.remote.channel_max == announced


def test_excess_session_is_ended_alone() -> None:
    world = policy_world(max_sessions=2)
    peer = world.connect()
    peer.begin()
    assert peer.engine.remote is not None
    peer.engine.remote = replace(peer.engine.remote, channel_max=9)  # ignore the advertised limit
    peer.begin()
    (error,) = peer.ended
    assert error_fields(error) == SESSION and not peer.closed
    assert denial_counts(world) == (0, 1, 0, 0)
    assert peer.sender().send("m1") == [[ACCEPTED]]


def test_ended_session_frees_slot() -> None:
    world = policy_world(max_sessions=2)
    peer = world.connect()
    peer.begin().end()
    world.run()
    peer.begin()
    assert not peer.ended or peer.ended == [None]
    assert denial_counts(world) == (0, 0, 0, 0)


@pytest.mark.parametrize(
    ("settings", "frames", "frame_size"),
    [
        ({"max_session_window": 10_240, "max_frame_size": 1024}, 10, 1024),
        ({"max_session_window": 1000, "max_frame_size": 1024}, 1, 1000),
        ({"max_session_window": 100}, 1, 512),
        ({"max_session_window": 1 << 40}, 2048, 1 << 17),
    ],
)
def test_max_session_window_sets_incoming_window(settings: dict[str, int], frames: int, frame_size: int) -> None:
    """The setting is in bytes. It is converted to frames and also caps the frame size."""
    world = policy_world(**settings)
    peer = world.connect()
    assert peer.engine.remote is not None and peer.engine.remote.max_frame_size == frame_size
    assert peer.session.remote_left == frames
    sender = peer.sender()
    outcomes = sender.send(*(f"m{number}" for number in range(30)))
    assert outcomes == [[ACCEPTED]] * 30 and world.queue().depth == 30
    assert sender.send("x" * 250)[0] == [ACCEPTED]


# --- Link counts


@pytest.mark.parametrize("limit", [0, 1, 3])
def test_max_senders(limit: int) -> None:
    world = policy_world(max_senders=limit)
    peer = world.connect()
    senders = [peer.sender(f"q{number}") for number in range(limit)]
    assert not any(sender.detached for sender in senders)
    late = peer.sender("late", session=peer.begin())
    assert late.error is not None and error_fields(late.error) == TOO_MANY_LINKS
    assert denial_counts(world) == (1, 0, 1, 0) and {view.name for view in world.broker.queues()} == {
        f"q{number}" for number in range(limit)
    }
    assert not peer.receiver("q0").detached
    if senders:
        senders[0].detach()
        assert not peer.sender("late").detached
        assert peer.sender("later").detached
        assert not world.connect().sender("q0").detached  # the limit is per connection


@pytest.mark.parametrize("limit", [0, 1, 3])
def test_max_receivers(limit: int) -> None:
    world = policy_world(max_receivers=limit)
    peer = world.connect()
    receivers = [peer.receiver(f"q{number}") for number in range(limit)]
    late = peer.receiver("late")
    assert late.error is not None and error_fields(late.error) == TOO_MANY_LINKS
    assert denial_counts(world) == (1, 0, 0, 1) and not peer.sender("q0").detached
    if receivers:
        receivers[0].detach(closed=False)
        assert not peer.receiver("late").detached


def test_broker_detach_and_session_end_free_link_slots() -> None:
    world = policy_world(max_senders=1, max_receivers=1)
    peer = world.connect()
    peer.sender("q"), peer.receiver("q")
    world.broker.delete_queue("q")
    world.run()
    other = peer.begin()
    assert not peer.sender("r", session=other).detached and not peer.receiver("r", session=other).detached
    other.end()
    world.run()
    assert not peer.sender("s").detached and not peer.receiver("s").detached


def test_coordinator_link_is_exempt() -> None:
    peer = policy_world(max_senders=1, targets=["q"]).connect()
    controller = peer.controller()
    txn = controller.declare()
    sender = peer.sender()
    assert not sender.detached and sender.send("m1", state=in_transaction(txn))
    assert controller.commit(txn) is None and peer.world.queue().depth == 1


# --- Addresses


@pytest.mark.parametrize(
    ("settings", "address", "allowed"),
    [
        ({"targets": ["orders", "${user}.*"]}, "orders", True),
        ({"targets": ["orders", "${user}.*"]}, "joe.in", True),
        ({"targets": ["orders", "${user}.*"]}, "ann.in", False),
        ({"targets": []}, "orders", False),
        ({"target_pattern": ["a.*"]}, "a.b", True),
        ({"target_pattern": ["a.*"]}, "a.b.c", False),
        ({"targets": ["amq.topic/eu.*"]}, "amq.topic/eu.fr", True),
        ({"targets": ["amq.topic/eu.*"]}, "amq.topic", False),
    ],
)
def test_targets(settings: dict[str, Any], address: str, allowed: bool) -> None:
    world = policy_world(**settings)
    sender = as_user(world).sender(address)
    assert sender.detached is not allowed
    if not allowed:
        assert (
            error_fields(sender.error) == LINK and denial_counts(world) == (1, 0, 1, 0) and world.broker.queues() == []
        )


@pytest.mark.parametrize(
    ("settings", "address", "allowed"),
    [
        ({"sources": ["orders", "${user}.*"]}, "joe.in", True),
        ({"sources": ["orders", "${user}.*"]}, "ann.in", False),
        ({"sources": []}, "orders", False),
        ({"source_pattern": ["a.#"]}, "a.b.c", True),
        ({"source_pattern": ["a.#"]}, "b", False),
        ({"sources": ["amq.topic"]}, "amq.topic", True),
        ({"sources": ["amq.topic/a.*"]}, "amq.topic/a.#", False),
        ({"sources": ["amq.topic/a*"]}, "amq.topic/a.#", True),
    ],
)
def test_sources(settings: dict[str, Any], address: str, allowed: bool) -> None:
    world = policy_world(**settings)
    receiver = as_user(world).receiver(address)
    assert receiver.detached is not allowed
    if not allowed:
        assert (
            error_fields(receiver.error) == LINK
            and denial_counts(world) == (1, 0, 0, 1)
            and world.broker.queues() == []
        )


@pytest.mark.parametrize(("topic", "allowed"), [("a.b", True), ("a.*", True), ("a.#", False), ("#", False)])
def test_subscription_pattern_must_be_permitted(topic: str, allowed: bool) -> None:
    world = policy_world(source_pattern=["a.*"])
    receiver = world.connect().receiver(topic, capabilities=("topic",))
    assert receiver.detached is not allowed


@pytest.mark.parametrize(
    ("sources", "address", "key", "allowed"),
    [
        (["amq.topic/a"], "amq.topic/a", "b", False),
        (["amq.topic/a"], "amq.topic/a", "#", False),
        (["amq.topic/a", "amq.topic/b"], "amq.topic/a", "b", True),
        (["amq.topic/a", "b"], "amq.topic/a", "b", True),
        (["amq.topic"], "amq.topic", "#", True),
        (["amq.topic*"], "amq.topic/a", "#", True),
        (["news"], "news", "#", False),
        (["amq.direct/a"], "amq.direct/a", "b", False),
        (["amq.direct/a", "amq.direct/b"], "amq.direct/a", "b", True),
        (["amq.fanout/a"], "amq.fanout/a", None, False),
        (["amq.match/a"], "amq.match/a", None, False),
        (["amq.fanout", "amq.fanout/a"], "amq.fanout/a", None, True),
    ],
)
def test_binding_filter_must_be_permitted(sources: list[str], address: str, key: str | None, allowed: bool) -> None:
    """The address key and the filter each create a binding, so both are checked."""
    world = policy_world(sources=sources)
    descriptor = Symbol("apache.org:legacy-amqp-topic-binding:string")
    filter = {} if key is None else {Symbol("wanted"): Described(descriptor, key)}
    receiver = world.connect().receiver(address, filter=filter, capabilities=("topic",))
    assert receiver.detached is not allowed
    if not allowed:
        assert (
            error_fields(receiver.error) == LINK
            and denial_counts(world) == (1, 0, 0, 1)
            and world.broker.queues() == []
        )


@pytest.mark.parametrize("targets", [[], ["amq.fanout"]])
def test_dynamic_alternate_must_be_permitted_target(targets: list[str]) -> None:
    world = policy_world(targets=targets)
    requested = {Symbol("alternate-exchange"): "amq.fanout"}
    target = Target(dynamic=True, capabilities=("topic",), dynamic_node_properties=requested)
    sender = world.connect().sender(target=target)
    assert sender.detached is (not targets)


def test_management_reply_to_must_be_permitted_target() -> None:
    world = policy_world(may_manage=True, targets=["mine"])
    for name in ("mine", "others"):
        world.broker.declare_queue(name)
    sender = world.connect().sender("$management")
    for name in ("mine", "others"):
        sender.send_payload(request("READ", "queue", name="mine", reply_to=name))
    assert (world.queue("mine").depth, world.queue("others").depth) == (1, 0)


def test_subscription_lookup_requires_topic_access() -> None:
    world = World({"vhosts": {"$default": {"groups": {
        "staff": {"users": ["alice"], "remote_hosts": ["*"], "sources": ["news"]},
        "others": {"users": ["*"], "remote_hosts": ["*"], "sources": ["sport"]},
    }}}})  # fmt: skip
    alice = as_user(world, "alice", container_id="desk")
    source = Source(address="news", durable=2, expiry_policy="never", capabilities=("topic",))
    link = alice.session.receiver("mine", source=source, target=Target(address="x"), context=LinkRecorder())
    world.run()
    link.detach(closed=False)
    world.run()
    alice.close()
    ends = [LinkRecorder(), LinkRecorder()]
    for name, end in zip(("eve", "alice"), ends, strict=True):
        peer = as_user(world, name, container_id="desk")
        peer.session.receiver("mine", source=None, target=Target(address="x"), context=end)
        world.run()
    assert error_fields(ends[0].error) == LINK and not ends[1].detached


def subscribed(world: World, user: str, topic: str, end: LinkRecorder, **options: Any) -> Peer:
    """Subscribe as ``user``, with a link name and container id that all users share."""
    peer = as_user(world, user, container_id="desk")
    source = Source(address=topic, durable=2, expiry_policy="never", capabilities=("topic",), **options)
    peer.session.receiver("mine", source=source, target=Target(address="x"), context=end)
    world.run()
    return peer


@pytest.mark.parametrize(
    ("sources", "replaced"), [(["sport"], False), (["sport", "news"], True), (["sport", "amq.topic/news"], True)]
)
def test_replacing_subscription_requires_old_topic_access(sources: list[str], replaced: bool) -> None:
    """Any client can claim a container id, so that alone must not let it delete a subscription."""
    world = World({"vhosts": {"$default": {"groups": {
        "staff": {"users": ["alice"], "remote_hosts": ["*"], "sources": ["news"], "targets": ["*"]},
        "others": {"users": ["*"], "remote_hosts": ["*"], "sources": sources},
    }}}})  # fmt: skip
    alice = subscribed(world, "alice", "news", LinkRecorder())
    alice.sender(target=Target(address="news", capabilities=("topic",))).send("m1")
    alice.close()
    (queue,) = world.broker.queues()
    end = LinkRecorder()
    subscribed(world, "eve", "sport", end)
    assert end.detached is not replaced and (replaced or error_fields(end.error) == LINK)
    assert [each.depth for each in world.broker.queues()] == [0 if replaced else 1]


def test_link_denial_log_is_rate_limited(caplog: pytest.LogCaptureFixture) -> None:
    """The first ten denials are logged, then the 100th, the 1,000th and so on."""
    world = policy_world(targets=[])
    peer = world.connect()
    for number in range(120):
        assert peer.sender("q" * 20_000 + str(number)).detached
    assert denial_counts(world) == (120, 0, 120, 0)
    lines = [record.getMessage() for record in caplog.records if "denied" in record.getMessage()]
    assert len(lines) == 11 and all(len(line) < 900 for line in lines) and "(100 links" in lines[-1]


# --- Dynamic and anonymous


def test_session_denial_log_is_rate_limited(caplog: pytest.LogCaptureFixture) -> None:
    world = policy_world(max_sessions=1)
    peer = as_user(world)
    assert peer.engine.remote is not None
    peer.engine.remote = replace(peer.engine.remote, channel_max=9)  # ignore the advertised limit
    for _ in range(120):
        peer.begin()
    lines = [record.getMessage() for record in caplog.records]
    assert len(lines) == 11 and denial_counts(world)[1] == 120
    details = ("session", "memory", "denied", "'joe'", "'all'", "'$default'", "1 sessions", "limit is 1")
    assert all(detail in lines[0] for detail in details)
    assert "100 sessions denied" in lines[-1]


@pytest.mark.parametrize("allowed", [True, False])
def test_allow_dynamic_source_also_covers_targets(allowed: bool) -> None:
    world = policy_world(allow_dynamic_source=allowed)
    peer = world.connect()
    receiver = peer.receiver(None, dynamic=True)
    sender = peer.sender(target=Target(dynamic=True))
    for end in (receiver, sender):
        assert end.detached is not allowed
        assert allowed or error_fields(end.error) == LINK
    assert denial_counts(world) == ((0, 0, 0, 0) if allowed else (2, 0, 1, 1))
    assert len(world.broker.queues()) == (2 if allowed else 0)


def test_temporary_queue_owner_bypasses_access_lists() -> None:
    world = policy_world(sources=[], targets=["jmsish.temporary.*"], allow_dynamic_source=True)
    peer = world.connect()
    receiver = peer.receiver(None, dynamic=True)
    name = receiver.link.remote_source.address
    assert not peer.receiver(name).detached and not peer.sender(name).detached
    assert not world.connect().sender(name).detached and world.connect().receiver(name).detached


def test_temporary_topic_owner_can_use_any_key() -> None:
    world = policy_world(sources=[], targets=[])
    peer, other = world.connect(), world.connect()
    name = peer.receiver(None, dynamic=True, capabilities=("topic",)).link.remote_source.address
    for address in (name, f"{name}/eu", f"{name}/eu/fr"):
        assert not peer.receiver(address).detached and not peer.sender(address).detached
        assert peer.sender(None).send("m1", properties=to(address)) == [[ACCEPTED]]
        for end in (other.receiver(address), other.sender(address)):
            assert end.error is not None and error_fields(end.error) == LINK


def test_source_without_address_is_rejected() -> None:
    assert policy_world().connect().receiver(None).detached


@pytest.mark.parametrize("allowed", [True, False])
def test_allow_anonymous_sender(allowed: bool) -> None:
    world = policy_world(allow_anonymous_sender=allowed)
    sender = world.connect().sender(None)
    assert sender.detached is not allowed
    if not allowed:
        assert error_fields(sender.error) == LINK and denial_counts(world) == (1, 0, 1, 0)


@pytest.mark.parametrize(
    "settings", [{"targets": ["orders", "${user}.*"]}, {"target_pattern": ["orders", "${user}.#"]}]
)
def test_anonymous_sender_is_checked_per_message(settings: dict[str, Any]) -> None:
    world = policy_world(**settings)
    sender = as_user(world).sender(None)
    addresses = ("orders", "ann.in", "joe.in", "$management", "orders")
    outcomes = [sender.send(str(number), properties=to(address))[0] for number, address in enumerate(addresses)]
    for (outcome,), allowed in zip(outcomes, (True, False, True, False, True), strict=True):
        assert (outcome == ACCEPTED) is allowed
        if not allowed:
            assert isinstance(outcome, Rejected) and outcome.error is not None
            assert outcome.error.condition == "amqp:unauthorized-access"
    assert not sender.detached and world.bodies("orders") == ["0", "4"] and world.bodies("joe.in") == ["2"]
    assert {view.name for view in world.broker.queues()} == {"orders", "joe.in"}


# --- User-id


@pytest.mark.parametrize("address", ["q", None, "amq.fanout"])
def test_foreign_user_id_is_rejected(address: str | None) -> None:
    world = policy_world(allow_user_id_proxy=False)
    world.broker.declare_queue("q")
    world.broker.exchange("amq.fanout").bind("q")
    sender = as_user(world).sender(address)
    outcomes = [sender.send(str(number), properties=to("q", user))[0] for number, user in
               enumerate((None, "joe", "ann", "", "joe"))]  # fmt: skip
    for (outcome,), allowed in zip(outcomes, (True, True, False, False, True), strict=True):
        assert (outcome == ACCEPTED) is allowed
        if not allowed:
            assert isinstance(outcome, Rejected) and outcome.error is not None
            assert outcome.error.condition == "amqp:unauthorized-access"
    assert not sender.detached and world.bodies() == ["0", "1", "4"]


@pytest.mark.parametrize(
    "payload",
    [
        to(None, "joe") + to(None, "ann") + message("m1"),
        to(None) + to(None, "ann") + message("m1"),
        message("m1") + to(None, "ann"),
        encode_described(0x74, b"\xc1\x01\x00") + to(None, "ann") + message("m1"),
        message("m1") + encode_described(0x78, b"\xc1\x01\x00") + to(None, "ann"),
        encode_described(0x75, b"\xa0\x01m") + to(None, "ann"),
        encode_described(0x75, b"\xa0\x01m") * 2000,
        b"\x00Sw\xa1",
    ],
    ids=["twice", "behind-none", "behind-the-body", "behind-others", "at-the-end", "behind-data", "very-many", "cut"],
)
def test_misplaced_properties_cannot_spoof_user_id(payload: bytes) -> None:
    """Proton uses the last properties section, wherever it appears."""
    world = policy_world(allow_user_id_proxy=False)
    sender = as_user(world).sender()
    (outcome,) = sender.send_payload(payload)
    assert isinstance(outcome, Rejected) and outcome.error is not None
    assert outcome.error.condition == "amqp:decode-error"
    assert sender.send_payload(encode_described(0x75, b"\xa0\x01m") * 900) == [ACCEPTED]
    assert not sender.detached and world.queue().depth == 1


def test_user_id_proxy_allows_foreign_user_id() -> None:
    world = policy_world(allow_user_id_proxy=True)
    assert as_user(world).sender().send("m1", properties=to(None, "ann")) == [[ACCEPTED]]


def test_presettled_foreign_user_id_detaches_link() -> None:
    world = policy_world(allow_user_id_proxy=False)
    sender = as_user(world).sender()
    sender.send("m1", properties=to(None, "ann"), settled=True)
    assert sender.error is not None and sender.error.condition == "amqp:unauthorized-access"


def test_foreign_user_id_post_is_rejected_in_transaction() -> None:
    world = policy_world(allow_user_id_proxy=False)
    peer = as_user(world)
    controller, sender = peer.controller(), peer.sender()
    txn = controller.declare()
    ((state,),) = sender.send("m1", properties=to(None, "ann"), state=in_transaction(txn))
    assert isinstance(state.outcome, Rejected)
    assert controller.commit(txn) is None and world.queue().depth == 0
