"""Accept or reject the links that peers attach to a router.

A link whose address matches a *link route* is relayed to that route's broker. Other addresses are *mobile*: the router
forwards their messages to wherever a receiver is attached. A permitted link to a mobile address is accepted even if
there is no receiver yet.

A *neighbour* is a directly connected router.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from jmsish.broker.common.errors import Rejection
from jmsish.broker.common.names import MANAGEMENT
from jmsish.broker.config.bindings import TOPIC
from jmsish.broker.links.attach import OUTCOMES
from jmsish.broker.links.authorization import LinkDenied, check_link_limits
from jmsish.broker.router.authorization import check_length
from jmsish.broker.router.control import CONTROL, ControlReceiver
from jmsish.broker.router.egress import Egress
from jmsish.broker.router.ingress import STREAM_THRESHOLD, Ingress
from jmsish.broker.router.management import RequestLink, attach_response_link
from jmsish.broker.router.relay import RelayIn
from jmsish.codec.conditions import INVALID_FIELD, NOT_FOUND, NOT_IMPLEMENTED
from jmsish.codec.termini import Coordinator, Source, Target
lazy from jmsish.broker.router.connection import RouterConnection
lazy from jmsish.engine.link import Link, ReceiverLink, SenderLink


def accept_link(connection: RouterConnection, link: Link) -> Egress | Ingress | ControlReceiver | RelayIn:
    """Create the local endpoint for a link that the peer attached, or raise if the link is rejected."""
    if connection.is_broker:
        raise Rejection(NOT_IMPLEMENTED, "the broker of a link route cannot attach links to the router")
    if not connection.is_neighbour:
        check_link_limits(connection, link)
    relay = _relay(connection, link)
    if relay is not None:
        return relay
    if link.is_sender:
        return _attach_egress(connection, link)
    return _attach_ingress(connection, link)


def _relay(connection: RouterConnection, link: Link) -> Egress | RelayIn | None:
    """Return a relay endpoint if the link belongs to a link route, otherwise None."""
    routes = connection.node.link_routes
    terminus = link.remote_source if link.is_sender else link.remote_target
    if isinstance(terminus, Coordinator):
        return routes.relay(connection, link, None)
    if not isinstance(terminus, (Source, Target)):
        return routes.relay(connection, link, "") if connection.is_neighbour else _relay_lookup(connection, link)
    address = terminus.address or ""
    if terminus.dynamic and not connection.is_neighbour:
        return None
    if not connection.is_neighbour and routes.broker_for(address) is not None:
        is_permitted = connection.permissions.may_receive_from if link.is_sender else connection.permissions.may_send_to
        if not is_permitted(address):
            verb = "receive from" if link.is_sender else "send to"
            raise LinkDenied(f"not permitted to {verb} {address!r}")
        if address == MANAGEMENT:
            _check_management(connection, is_permitted)
    return routes.relay(connection, link, address)


def _relay_lookup(connection: RouterConnection, link: Link) -> Egress | RelayIn | None:
    """Relay an attach without a source, with which a JMS client looks up a subscription by link name.

    There is no address to select a link route. The attach goes to the broker to which other links of the session, or
    else of the connection, are already relayed, or else to the only broker that has link routes. Return None if no
    single broker can be chosen.
    """
    broker_id = connection.node.link_routes.default_broker(connection, link)
    return None if broker_id is None else connection.node.link_routes.relay(connection, link, "", broker_id)


def _attach_egress(connection: RouterConnection, link: SenderLink) -> Egress:
    source = link.remote_source
    if not isinstance(source, Source):
        raise Rejection(INVALID_FIELD, "a receiving link requires a source", {"field": "source"})
    if connection.is_neighbour:
        raise Rejection(NOT_IMPLEMENTED, "a neighbouring router cannot attach a receiving link to a mobile address")
    if _is_management(connection, source, connection.permissions.sources):
        return attach_response_link(connection, link)
    name = _resolve_address(connection, source, "receive from", connection.permissions.may_receive_from)
    if source.distribution_mode == "copy":
        # Treating "copy" as "move" would take messages away from the real consumers.
        text = f"cannot browse or durably subscribe to {name!r}: a router keeps no messages; use a link route"
        raise Rejection(NOT_IMPLEMENTED, text)
    granted = replace(source, address=name, filter=None, outcomes=OUTCOMES, distribution_mode="move")
    link.snd_settle_mode = link.remote.snd_settle_mode
    address = connection.node.address(name, is_multicast=TOPIC in source.capabilities)
    link.attach(source=granted)
    egress = Egress(connection, link, address, is_local=True)
    address.add_receiver(egress)
    return egress


def _attach_ingress(connection: RouterConnection, link: ReceiverLink) -> Ingress | ControlReceiver:
    target = link.remote_target
    if isinstance(target, Coordinator):
        raise Rejection(NOT_IMPLEMENTED, "transactions require a link route to a broker, and none is configured")
    if not isinstance(target, Target):
        raise Rejection(INVALID_FIELD, "a sending link requires a target", {"field": "target"})
    if connection.is_neighbour and target.address == CONTROL:
        if connection.control_receiver is not None:
            raise Rejection(NOT_IMPLEMENTED, "a neighbour may attach only one control link")
        connection.control_receiver = ControlReceiver(connection, link, connection.apply_update)
        return connection.control_receiver
    link.snd_settle_mode = link.remote.snd_settle_mode
    if _is_management(connection, target, connection.permissions.targets):
        return RequestLink(connection, link)
    link.stream_threshold = STREAM_THRESHOLD
    if target.address is None and not target.dynamic:
        if connection.is_neighbour:
            raise Rejection(INVALID_FIELD, "a link from a neighbour requires a target address", {"field": "target"})
        if not connection.permissions.allow_anonymous_sender:
            raise LinkDenied("not permitted to send without a target (allow_anonymous_sender)")
        address = None
        link.attach()
    else:
        name = _resolve_address(connection, target, "send to", connection.permissions.may_send_to)
        address = connection.node.address(name, is_multicast=TOPIC in target.capabilities)
        link.attach(target=replace(target, address=name))
    ingress = Ingress(connection, link, address)
    ingress.routes_changed()
    return ingress


def _is_management(
    connection: RouterConnection, terminus: Source | Target, is_permitted: Callable[[str], bool]
) -> bool:
    """Return whether the link addresses the management node, after checking the permission to use it."""
    if terminus.address != MANAGEMENT or terminus.dynamic or connection.is_neighbour:
        return False
    _check_management(connection, is_permitted)
    return True


def _check_management(connection: RouterConnection, is_permitted: Callable[[str], bool]) -> None:
    if not connection.permissions.may_use_management(is_permitted):
        raise LinkDenied("not permitted to use management (may_manage)")


def _resolve_address(
    connection: RouterConnection, terminus: Source | Target, verb: str, is_permitted: Callable[[str], bool]
) -> str:
    """Validate and authorize the address of a terminus. A dynamic terminus gets a new, unique address."""
    if terminus.dynamic:
        if not connection.permissions.allow_dynamic_source:
            raise LinkDenied("not permitted to create dynamic nodes (allow_dynamic_source)")
        created = connection.node.address(connection.node.new_dynamic_name())
        created.owner = connection
        return created.name
    name = terminus.address
    if not name:
        raise Rejection(INVALID_FIELD, "the address is empty")
    check_length(name)
    if name.startswith("$"):
        raise Rejection(NOT_FOUND, f"address {name!r} not found: names starting with '$' are reserved")
    if connection.is_neighbour:
        return name  # Already authorized by the router that the client is connected to.
    known = connection.node.find_address(name)
    is_own = known is not None and known.owner is connection
    if not is_permitted(name) and not is_own:
        raise LinkDenied(f"not permitted to {verb} {name!r}")
    return name
