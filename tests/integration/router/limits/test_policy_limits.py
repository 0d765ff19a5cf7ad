"""Policy limits on a router client's frames, sessions, windows and links."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from jmsish.codec.states import ACCEPTED
from tests.support.broker.policies import config
from tests.support.router.network import Network


class GroupNetwork(Network):
    """Routers whose policy puts all users in one group."""

    group: dict[str, Any]

    def _config(self, name: str, mode: str | None) -> dict[str, Any]:
        return {**super()._config(name, mode), **config(**self.group)}


def network(topology: str = "EA1-INT.A", **group: Any) -> Network:
    network_class = type("Granted", (GroupNetwork,), {"group": group})
    return network_class(topology)  # type: ignore[no-any-return]


def test_link_limit() -> None:
    net = network(max_senders=1, max_receivers=2)
    peer = net.connect("EA1")
    first, second = peer.sender("a"), peer.sender("b")
    assert first.error is None and second.error is not None
    assert second.error.condition == "amqp:resource-limit-exceeded"
    receivers = [peer.receiver("c") for _ in range(3)]
    assert [receiver.error is None for receiver in receivers] == [True, True, False]
    assert net["EA1"].denials.links_denied == 2


def test_session_limit() -> None:
    net = network(max_sessions=2)
    peer = net.connect("EA1")
    assert peer.engine.remote is not None and peer.engine.remote.channel_max == 1
    peer.begin()
    assert peer.ended == []
    peer.engine.remote = replace(peer.engine.remote, channel_max=7)  # ignore the announced limit
    peer.begin()
    (error,) = peer.ended
    assert error is not None and error.condition == "amqp:resource-limit-exceeded"
    assert not net["INT.A"].denials.total_denials  # the limit does not apply to the uplink


def test_frame_size_limit() -> None:
    net = network(max_frame_size=1024)
    receiver = net.connect("INT.A").receiver("a", credit=5)
    peer = net.connect("EA1")
    assert peer.engine.remote is not None and peer.engine.remote.max_frame_size == 1024
    (outcomes,) = peer.sender("a").send("x" * 50_000)
    receiver.accept(receiver.take())
    assert outcomes == [ACCEPTED]


def test_session_window_limit() -> None:
    net = network(max_session_window=4096, max_frame_size=1024)
    peer = net.connect("EA1")
    receiver = net.connect("INT.A").receiver("a", credit=5)
    sender = peer.sender("a")
    (session,) = peer.connection.sessions
    assert session.incoming_window == 4
    (outcomes,) = sender.send("x" * 50_000)
    receiver.accept(receiver.take())
    assert outcomes == [ACCEPTED]


def test_addresses_are_authorized_only_at_ingress() -> None:
    net = network("EA1-INT.A")
    interior = net["INT.A"]
    (uplink,) = interior.neighbours
    uplink.permissions = replace(uplink.permissions, targets=lambda address: False)
    receiver = net.connect("INT.A").receiver("a", credit=5)
    (outcomes,) = net.connect("EA1").sender("a").send("x")
    receiver.accept(receiver.take())
    assert outcomes == [ACCEPTED]


def test_unauthorized_address_is_refused_and_counted() -> None:
    net = network(targets=["b"])
    refused = net.connect("EA1").sender("a")
    assert refused.error is not None and refused.error.condition == "amqp:unauthorized-access"
    assert net["EA1"].denials.links_denied == 1
