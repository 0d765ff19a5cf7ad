"""Policy enforcement for a router's clients."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.codec import encode_binary, encode_described, encode_list, encode_string
from jmsish.codec.states import ACCEPTED, RELEASED, Rejected, TransactionalState
from jmsish.testing import RouterNetwork
from tests.support.broker.policies import CONNECTION, LINK, as_user, config, error_fields, group, is_admitted
from tests.support.broker.world import Peer, in_transaction, message
from tests.support.router.messages import bodies, deliver_split, request
from tests.support.router.network import Network, RouterAdapter
from tests.support.router.raw import RawClient, text


class PolicyNetwork(Network):
    """Routers that share one policy."""

    settings: dict[str, Any]

    def _config(self, name: str, mode: str | None) -> dict[str, Any]:
        return {**super()._config(name, mode), **self.settings}

    def user(self, at: str, name: str = "joe", **options: Any) -> Peer:
        site: Any = RouterAdapter(self, self[at])
        site.connect = lambda **more: self.connect(at, **more)
        return as_user(site, name, **options)


def network(
    topology: str = "EA1-INT.A", *, settings: dict[str, Any] | None = None, **permissions: Any
) -> PolicyNetwork:
    """Return a network with the given settings, or with one group that has the given permissions."""
    routes = permissions.pop("routes", None)
    created = type("Configured", (PolicyNetwork,), {"settings": settings or config(**permissions)})
    return created(topology, routes=routes)  # type: ignore[no-any-return]


def condition(end: Any) -> str | None:
    return None if end.error is None else str(end.error.condition)


def send(net: Network, sender: Any, body: str, properties: bytes) -> list[Any]:
    """Send a message split after 40,000 bytes, and return its outcomes."""
    responses: list[Any] = sender.transfer(message(body, properties=properties))
    deliver_split(net, sender, 40_000)
    net.run()
    return responses


# --- admission


def test_connection_limit_closes_socket_before_open() -> None:
    net = network(settings={"policy": {"max_connections": 2}})
    first = net.connect("EA1")  # the uplink also counts
    second = net.connect("EA1")
    assert second.connection.closed and second.engine.remote is None and not first.closed
    assert net["EA1"].denials.connections_denied == 1
    first.close()
    assert is_admitted(net.connect("EA1"))


@pytest.mark.parametrize("limit", ["max_connections", "max_connections_per_user", "max_connections_per_host"])
def test_vhost_user_and_host_connection_limits(limit: str) -> None:
    net = network(settings=config({limit: 2}))
    first, second, third = (net.user("EA1", peer="10.0.0.1:1") for _ in range(3))
    assert is_admitted(first) and is_admitted(second) and not is_admitted(third)
    assert net["EA1"].denials.vhosts["$default"].connections_denied == 1
    assert is_admitted(net.user("EA1", "ann", peer="10.0.0.2:1")) is (limit != "max_connections")
    first.close()
    assert is_admitted(net.user("EA1", peer="10.0.0.1:1"))


def test_unknown_user_is_rejected() -> None:
    groups = {"staff": group(users=["joe"])}
    net = network(settings={"vhosts": {"$default": {"allow_unknown_user": False, "groups": groups}}}, topology="INT.A")
    assert is_admitted(net.user("INT.A", "joe"))
    (error,) = (peer := net.user("INT.A", "eve")).closed
    assert error_fields(error) == CONNECTION and not is_admitted(peer)


def test_unlisted_host_is_rejected() -> None:
    net = network(remote_hosts=["10.0.0.1"], topology="INT.A")
    assert is_admitted(net.user("INT.A", peer="10.0.0.1:1")) and not is_admitted(net.user("INT.A", peer="10.0.0.2:1"))


def test_vhost_is_selected_by_hostname_alias() -> None:
    vhosts = {"shop": {"aliases": ["shop.example"], "max_message_size": 10, "groups": {"all": group()}}}
    net = network(settings={"vhosts": vhosts}, topology="INT.A")
    assert net.user("INT.A", hostname="shop.example").sender("a").link.remote.max_message_size == 10
    assert not is_admitted(net.user("INT.A", hostname="other"))


# --- addresses


@pytest.mark.parametrize("listed", [True, False])
@pytest.mark.parametrize("route", [None, {"orders": ("EA1", "broker")}])
def test_addresses_expand_user_name(listed: bool, route: Any) -> None:
    form = "{}" if listed else "{}_pattern"
    given: Any = {form.format("source" + "s" * listed): ["orders.${user}", "news"]}
    given[form.format("target" + "s" * listed)] = ["orders.${user}"]
    net = network(routes=route, **given)
    peer = net.user("EA1")
    assert [condition(end) for end in (peer.receiver("orders.joe"), peer.receiver("news"))] == [None, None]
    assert error_fields(peer.receiver("orders.ann").error) == LINK
    assert peer.sender("orders.joe").error is None
    assert error_fields(peer.sender("news").error) == LINK
    counted = net["EA1"].denials
    assert counted.links_denied == 2 and counted.vhosts["$default"].receivers_denied == 1
    assert not net["INT.A"].denials.total_denials


@pytest.mark.parametrize("allowed", [True, False])
def test_allow_anonymous_sender(allowed: bool) -> None:
    net = network(allow_anonymous_sender=allowed)
    end = net.user("EA1").sender(None)
    assert (end.error is None) is allowed
    assert allowed or error_fields(end.error) == LINK
    assert net["EA1"].denials.links_denied == (not allowed)


def properties_for(address: str | None, user: str | None = None) -> bytes:
    """Encode a properties section with `to` and `user-id`."""
    fields = [b"\x40", b"\x40" if user is None else encode_binary(user.encode())]
    if address is not None:
        fields.append(encode_string(address))
    return encode_described(0x73, encode_list(tuple(fields)))


def test_each_message_of_an_anonymous_sender_is_checked() -> None:
    net = network(targets=["a", "orders.*", "$management"], routes={"orders": ("INT.A", "broker")})
    receiver = net.connect("INT.A").receiver("a", credit=10)
    sender = net.user("EA1").sender(None)
    outcomes = [sender.send("x", properties=properties_for(name))[0] for name in ("a", "b", "orders.1", "$cbs", None)]
    receiver.accept(receiver.take())
    assert outcomes[0] == [ACCEPTED]
    conditions = [outcome[0].error.condition for outcome in outcomes[1:]]
    assert conditions == [
        "amqp:unauthorized-access", "amqp:not-implemented", "amqp:not-found", "amqp:precondition-failed",
    ]  # fmt: skip
    assert not sender.detached


@pytest.mark.parametrize("allowed", [True, False])
def test_allow_dynamic_source(allowed: bool) -> None:
    peer = network(allow_dynamic_source=allowed).user("EA1")
    receiver = peer.receiver(None, dynamic=True)
    assert (receiver.error is None) is allowed
    assert allowed or error_fields(receiver.error) == LINK


def test_dynamic_address_is_exempt_only_for_owner() -> None:
    net = network(sources=[], targets=[])
    owner, other = net.user("EA1"), net.user("EA1")
    created = owner.receiver(None, dynamic=True, credit=5)
    address = created.link.remote_source.address
    assert error_fields(other.sender(address).error) == LINK
    assert owner.sender(address).error is None
    anonymous = other.sender(None).send("x", properties=properties_for(address))
    assert anonymous[0][0].error.condition == "amqp:unauthorized-access"
    owner.sender(None).send("y", properties=properties_for(address))
    assert bodies(created.arrived) == ["y"]


@pytest.mark.parametrize("end", ["sender", "receiver"])
def test_empty_address_is_refused(end: str) -> None:
    created = getattr(network().user("EA1"), end)("")
    assert condition(created) == "amqp:invalid-field"


# --- user-id


@pytest.mark.parametrize("address", ["a", None])
@pytest.mark.parametrize("receiving", ["EA1", "INT.A"])
@pytest.mark.parametrize("size", [1, 100_000])
def test_foreign_user_id_is_rejected(address: str | None, receiving: str, size: int) -> None:
    net = network(allow_user_id_proxy=False)
    receiver = net.connect(receiving).receiver("a", credit=10)
    sender = net.user("EA1").sender(address)
    sent = [(str(number) * size, user) for number, user in enumerate((None, "joe", "ann", "", "joe"))]
    outcomes = [send(net, sender, body, properties_for("a", user)) for body, user in sent]
    receiver.accept(receiver.take())
    for (outcome,), allowed in zip(outcomes, (True, True, False, False, True), strict=True):
        assert (outcome == ACCEPTED) is allowed
        assert allowed or outcome.error.condition == "amqp:unauthorized-access"
    assert not sender.detached and not net["EA1"].denials.total_denials


@pytest.mark.parametrize("address", ["a", None, "orders.1"])
@pytest.mark.parametrize("size", [1, 100_000])
def test_second_user_id_after_body_is_rejected(address: str | None, size: int) -> None:
    """A large message has been partly forwarded by then, so it is aborted and its link is closed."""
    net = network(allow_user_id_proxy=False, routes={"orders": ("INT.A", "broker")})
    net.brokers["broker"].declare_queue("orders.1")
    receiver = net.connect("INT.A").receiver("a", credit=10)
    peer = net.user("EA1")
    sender = peer.sender(address)
    responses = sender.transfer(message("x" * size, properties=properties_for("a", "joe")) + properties_for("a", "ann"))
    deliver_split(net, sender, 40_000)
    net.run()
    (outcome,) = responses
    assert isinstance(outcome, Rejected) and outcome.error is not None
    assert outcome.error.condition == "amqp:decode-error" and receiver.arrived == []
    assert bool(sender.detached) is (size > 1) and not peer.closed
    assert net.brokers["broker"].queue("orders.1").depth == 0
    again = peer.sender(address)
    result = send(net, again, "y" * size, properties_for("a", "joe"))
    receiver.accept(receiver.take())
    assert result == [ACCEPTED]


def test_allow_user_id_proxy() -> None:
    net = network()
    receiver = net.connect("INT.A").receiver("a", credit=10)
    (result,) = net.user("EA1").sender("a").send("x", properties=properties_for(None, "ann"))
    receiver.accept(receiver.take())
    assert result == [ACCEPTED]


def test_user_id_is_checked_only_at_ingress() -> None:
    net = network("EA1-INT.A-INT.B", allow_user_id_proxy=False)
    receiver = net.connect("INT.B").receiver("a", credit=10)
    (result,) = net.user("EA1").sender("a").send("x", properties=properties_for(None, "joe"))
    receiver.accept(receiver.take())
    assert result == [ACCEPTED]


def test_large_annotations_cannot_hide_user_id() -> None:
    """Large messages are forwarded as they arrive, so the user ID must be in the first 16 KiB."""
    net = network(allow_user_id_proxy=False)
    receiver = net.connect("INT.A").receiver("a", credit=10)
    section = encode_described(0x72, b"\xd1" + (60_015).to_bytes(4, "big") + (2).to_bytes(4, "big")
                               + b"\xa3\x01x" + b"\xb0" + (60_003).to_bytes(4, "big") + bytes(60_003))  # fmt: skip
    sender = net.user("EA1").sender("a")
    result = send(net, sender, "y", section + properties_for(None, "ann"))
    assert result[0].error.condition == "amqp:decode-error" and receiver.arrived == []
    assert len(sender.send("z", properties=properties_for(None, "joe"))) == 1
    assert bodies(receiver.arrived) == ["z"]


@pytest.mark.parametrize("transport", ["vm", "tcp"])
def test_frame_boundary_cannot_hide_user_id(transport: str) -> None:
    """The first frames end exactly where the properties section begins."""
    filled = b"\xa3\x01x" + b"\xb0" + (20_000).to_bytes(4, "big") + bytes(20_000)
    section = b"\x00\x53\x72\xd1" + (len(filled) + 4).to_bytes(4, "big") + (2).to_bytes(4, "big") + filled
    configs = {"INT.A": config(allow_user_id_proxy=False)}
    with RouterNetwork("INT.A", configs=configs, transport=transport) as network:
        receiver, sender = RawClient(network["INT.A"].url), RawClient(network["INT.A"].url)
        receiver.receiver("a", 10)
        sender.sender("a")
        number = sender.begin_message(*(section[start : start + 4000] for start in range(0, len(section), 4000)))
        assert sender.outcome_of(number) == "rejected"
        sender.continue_message(properties_for(None, "ann") + text("x"), last=True)
        sender.post(properties_for(None, "anonymous") + text("y"))
        assert receiver.read_message().endswith(text("y"))
        sender.transport.drop()
        receiver.transport.drop()


@pytest.mark.parametrize("address", ["a", "orders.1", None])
def test_rejected_presettled_message_closes_link(address: str | None) -> None:
    net = network(allow_user_id_proxy=False, routes={"orders": ("INT.A", "broker")})
    net.connect("INT.A").receiver("a", credit=10)
    sender = net.user("EA1").sender(address)
    sender.send("m1", properties=properties_for("a", "ann"), settled=True)
    assert condition(sender) == "amqp:unauthorized-access" and not sender.peer.closed


@pytest.mark.parametrize("router", ["EA1", "INT.A"])
@pytest.mark.parametrize("size", [1, 100_000])
def test_link_route_rejects_foreign_user_id(router: str, size: int) -> None:
    net = network(allow_user_id_proxy=False, routes={"orders": (router, "broker")})
    net.brokers["broker"].declare_queue("orders.1")
    sender = net.user("EA1").sender("orders.1")
    credit = sender.link.credit
    sent = [(str(number) * size, user) for number, user in enumerate((None, "joe", "ann", "", "joe"))]
    outcomes = [send(net, sender, body, properties_for(None, user)) for body, user in sent]
    for (outcome,), allowed in zip(outcomes, (True, True, False, False, True), strict=True):
        assert (outcome == ACCEPTED) is allowed
        assert allowed or outcome.error.condition == "amqp:unauthorized-access"
    assert net.brokers["broker"].queue("orders.1").depth == 3
    for _ in range(2 * credit):  # rejections must not leak credit
        assert sender.send("x", properties=properties_for(None, "ann"))[0][0].error is not None
    assert sender.send("last")[0] == [ACCEPTED]


def test_transactional_rejection_has_transactional_state() -> None:
    net = network(allow_user_id_proxy=False, routes={"orders": ("INT.A", "broker")})
    peer = net.user("EA1")
    sender = peer.sender("orders.1")
    controller = peer.controller()
    txn = controller.declare()
    ((state,),) = sender.send("m1", properties=properties_for(None, "ann"), state=in_transaction(txn))
    assert isinstance(state, TransactionalState) and isinstance(state.outcome, Rejected)
    assert sender.send("m2", properties=properties_for(None, "joe"), state=in_transaction(txn)) != [[]]
    assert controller.commit(txn) is None and net.brokers["broker"].queue("orders.1").depth == 1


def test_rejected_presettled_post_rolls_back() -> None:
    net = network(allow_user_id_proxy=False, routes={"orders": ("INT.A", "broker")})
    peer = net.user("EA1")
    sender = peer.sender("orders.1")
    controller = peer.controller()
    txn = controller.declare()
    sender.send("m1", state=in_transaction(txn), settled=True)
    sender.send("m2", properties=properties_for(None, "ann"), state=in_transaction(txn), settled=True)
    (error,) = peer.closed
    assert error is not None and error.condition == "amqp:unauthorized-access"
    assert net.brokers["broker"].queue("orders.1").depth == 0 and not net.brokers["broker"].transactions()


def test_management_request_rejects_foreign_user_id() -> None:
    net = network(allow_user_id_proxy=False, may_manage=True)
    sender = net.user("EA1").sender("$management")
    assert sender.send_payload(request("READ", "router", name="self")) == [ACCEPTED]
    (outcome,) = sender.send_payload(properties_for(None, "ann") + request("READ", "router", name="self")[3:])
    assert outcome.error.condition == "amqp:unauthorized-access"


# --- transactions


@pytest.mark.parametrize("address", ["a", None])
@pytest.mark.parametrize("settled", [True, False])
def test_transactional_send_to_mobile_address_is_refused(address: str | None, settled: bool) -> None:
    net = network(routes={"orders": ("INT.A", "broker")})
    receiver = net.connect("INT.A").receiver("a", credit=5)
    peer = net.user("EA1")
    peer.sender("orders.1")
    controller = peer.controller()
    txn = controller.declare()
    sender = peer.sender(address)
    (responses,) = sender.send("x", properties=properties_for("a"), state=in_transaction(txn), settled=settled)
    error = sender.error if settled else responses[0].error
    assert error is not None and error.condition == "amqp:not-implemented" and "link route" in str(error)
    assert receiver.arrived == [] and not peer.closed


# --- runtime changes


def test_policy_change_affects_only_new_connections() -> None:
    net = network("INT.A", max_senders=1)
    node = net["INT.A"]
    before = net.user("INT.A")
    node.change_policy({"max_message_size": 10})
    settings = config(max_senders=2)["vhosts"]["$default"]
    node.admission.put_vhost("$default", settings)
    after = net.user("INT.A")
    assert before.sender("a").link.remote.max_message_size == 0 and before.sender("a").error is not None
    assert after.sender("a").link.remote.max_message_size == 10 and after.sender("a").error is None


def test_unroutable_message_is_released() -> None:
    sender = network("INT.A").user("INT.A").sender(None)
    assert sender.send("x", properties=properties_for("nowhere")) == [[RELEASED]]
