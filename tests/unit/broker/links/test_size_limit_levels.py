"""The maximum message size at broker, virtual host and group level."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.codec.states import ACCEPTED
from tests.support.broker.policies import OPEN, as_user
from tests.support.broker.sizes import closed_for_size, post
from tests.support.broker.world import Peer, World

GLOBAL, VHOST, GROUP = 1000, 2000, 3000
LARGE = 4000


def levels(vhost_limit: int | None = None, group_limit: int | None = None, broker_limit: int = GLOBAL) -> World:
    """Create a broker with the given limits. Only alice is in the group that ``group_limit`` applies to."""
    group = {"users": ["alice"], **OPEN} | ({} if group_limit is None else {"max_message_size": group_limit})
    vhost: dict[str, Any] = {"groups": {"staff": group, "others": {"users": ["*"], **OPEN}}}
    if vhost_limit is not None:
        vhost["max_message_size"] = vhost_limit
    return World({"policy": {"max_message_size": broker_limit}, "vhosts": {"$default": vhost}})


def enforced_limit(peer: Peer) -> int:
    """Return the advertised limit after checking that it is enforced exactly."""
    sender = peer.sender()
    limit = int(sender.link.remote.max_message_size)
    assert post(sender, limit or LARGE) == [ACCEPTED]
    if limit:
        post(sender, limit + 1)
        assert sender.detached and closed_for_size(peer)
    return limit


@pytest.mark.parametrize("group_limit", [None, 0, GROUP])
@pytest.mark.parametrize("vhost_limit", [None, 0, VHOST])
def test_most_specific_limit_wins(vhost_limit: int | None, group_limit: int | None) -> None:
    """An unset limit is inherited. Zero means unlimited."""
    world = levels(vhost_limit, group_limit)
    others = GLOBAL if vhost_limit is None else vhost_limit
    assert enforced_limit(as_user(world, "alice")) == (others if group_limit is None else group_limit)
    assert enforced_limit(as_user(world, "bob")) == others


def test_limit_applies_to_sending_only() -> None:
    world = levels(group_limit=0)
    receiver = as_user(world, "bob").receiver(credit=5)
    assert post(as_user(world, "alice").sender(), LARGE) == [ACCEPTED]
    assert [len(delivery.payload) for delivery in receiver.take()] == [LARGE]


@pytest.mark.parametrize("level", ["broker", "vhost", "group"])
def test_limit_change_affects_only_new_connections(level: str) -> None:
    world = levels(VHOST if level == "vhost" else None, GROUP if level == "group" else None)
    peer = as_user(world, "alice")
    before = peer.sender()
    old_limit = int(before.link.remote.max_message_size)
    if level == "broker":
        world.broker.change_policy({"max_message_size": 500})
    elif level == "vhost":
        world.broker.admission.put_vhost("$default", {"max_message_size": 500})
    else:
        world.broker.admission.put_group("$default", "staff", {"max_message_size": 500})
    assert post(before, old_limit) == [ACCEPTED]
    assert enforced_limit(peer) == old_limit
    assert enforced_limit(as_user(world, "alice")) == 500


def test_mode_change_affects_only_new_connections() -> None:
    world = levels()
    old = as_user(world, "alice")
    world.broker.change_policy({"on_oversize": "link"})
    new = as_user(world, "alice")
    for peer in (old, new):
        post(peer.sender(), GLOBAL + 1)
    assert closed_for_size(old) and not new.closed


def test_rejections_are_counted_per_vhost() -> None:
    group = {"all": {"users": ["*"], **OPEN}}
    world = World({
        "policy": {"max_message_size": GLOBAL},
        "vhosts": {"$default": {"groups": group}, "other": {"groups": group, "max_message_size": VHOST}},
    })  # fmt: skip
    for hostname, times in ((None, 1), ("other", 2)):
        for _ in range(times):
            post(world.connect(hostname=hostname).sender(), VHOST + 1)
    denials = world.broker.denials
    assert denials.max_message_size_denied == denials.total_denials == 3
    assert denials.vhost("$default").max_message_size_denied == 1
    assert denials.vhost("other").max_message_size_denied == 2
    denials.reset()
    assert denials.max_message_size_denied == 0 == denials.vhost("other").max_message_size_denied
    post(world.connect(hostname="other").sender(), VHOST + 1)
    assert denials.max_message_size_denied == 1 == denials.vhost("other").max_message_size_denied


@pytest.mark.parametrize(("level", "place"), [("broker", "policy"), ("vhost", "vhosts"), ("group", "groups.staff")])
@pytest.mark.parametrize("wrong", [-1, 1 << 64, "many"])
def test_invalid_size_error_names_location(wrong: Any, level: str, place: str) -> None:
    with pytest.raises(ValueError, match="max_message_size") as caught:
        levels(wrong if level == "vhost" else None, wrong if level == "group" else None,
               wrong if level == "broker" else GLOBAL)  # fmt: skip
    assert place in str(caught.value)
