"""The management entity types of a router."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import asdict
from typing import Any, Final

from jmsish.broker.management.entities import describe_connection
from jmsish.broker.management.policy import GroupEntity, PolicyEntity, VhostEntity
from jmsish.broker.management.request import NOT_FOUND, EntityType, ManagementError
from jmsish.broker.router import views
from jmsish.broker.router.connectors import STATES
from jmsish.broker.router.routing_table import ADDRESS, ROUTER
from jmsish.codec.states import AmqpError
lazy from jmsish.broker.router.connection import RouterConnection
lazy from jmsish.broker.router.connectors import Connector
lazy from jmsish.broker.router.node import RouterNode


class RouterEntity(EntityType["RouterNode"]):
    """The routers of the network. For routers other than this one, only the name and hop count are known."""

    name = "router"
    attributes = (
        "name", "identity", "type", "mode", "hops", "neighbours", "addresses", "link_routes", "connections", "links",
    )  # fmt: skip

    def read(self, broker: RouterNode, name: str) -> dict[str, Any]:
        """Describe a router. The name ``self`` means the local one."""
        router_id = broker.router_id if name == "self" else name
        for each in self.entities(broker):
            if each[1] == router_id:
                return self.describe(each)
        raise ManagementError(NOT_FOUND, f"the router {name!r} is not known to {broker.router_id!r}")

    def entities(self, broker: RouterNode) -> Iterable[tuple[RouterNode, str, int]]:
        routers = broker.routing_table.keys(ROUTER).items()
        return ((broker, router, hops) for router, hops in sorted(routers, key=lambda each: (each[1], each[0])))

    def describe(self, entity: tuple[RouterNode, str, int]) -> dict[str, Any]:
        node, router, hops = entity
        if router != node.router_id:
            return {**self.identify(router), "hops": hops}
        connections = node.opened_connections()
        return {
            **self.identify(router),
            "hops": hops,
            "mode": node.mode,
            "neighbours": len(node.neighbours),
            "addresses": len(node.routing_table.keys(ADDRESS)),
            "link_routes": len(node.link_routes.routes()),
            "connections": len(connections),
            "links": sum(len(session.context) for each in connections for session in each.sessions),
        }


class JoinEntity(EntityType["RouterNode"]):
    """The connections between all routers of the network. ``dialler`` opened each, and ``dialled`` accepted it."""

    name = "join"
    attributes = ("name", "identity", "type", "role", "dialler", "dialled")

    def entities(self, broker: RouterNode) -> Iterable[views.Join]:
        return views.joins(broker)

    def describe(self, entity: views.Join) -> dict[str, Any]:
        name = f"{entity.dialler}-{entity.dialled}"
        return {**self.identify(name), **asdict(entity)}


class NeighbourEntity(EntityType["RouterNode"]):
    """The routers that are directly connected to this one, or that it is reconnecting to."""

    name = "neighbour"
    attributes = (
        "name", "identity", "type", "mode", "role", "up", "hops", "connector", "connection", "peer", "behind",
    )  # fmt: skip

    def entities(self, broker: RouterNode) -> Iterable[views.NeighbourView]:
        return views.neighbours(broker)

    def describe(self, entity: views.NeighbourView) -> dict[str, Any]:
        attributes = asdict(entity)
        name = attributes.pop("router")
        return {**self.identify(name), "hops": 1, **attributes}


class AddressEntity(EntityType["RouterNode"]):
    """The addresses, outside link routes, that have a receiver anywhere in the network or a sender on this router."""

    name = "address"
    attributes = (
        "name", "identity", "type", "multicast", "hops", "towards", "receivers", "senders", "deliveries_in",
        "deliveries_out", "waiting",
    )  # fmt: skip

    def read(self, broker: RouterNode, name: str) -> dict[str, Any]:
        view = views.address(broker, name)
        if view is None:
            raise ManagementError(NOT_FOUND, f"address {name!r} not found: it has no receiver and no local sender")
        return self.describe(view)

    def entities(self, broker: RouterNode) -> Iterable[views.AddressView]:
        return views.addresses(broker)

    def describe(self, entity: views.AddressView) -> dict[str, Any]:
        attributes = asdict(entity)
        attributes["towards"] = list(entity.towards)
        return {"identity": entity.name, "type": self.name, **attributes}


class LinkRouteEntity(EntityType["RouterNode"]):
    """The link routes of all routers; ``up`` while their broker can be reached."""

    name = "link_route"
    attributes = ("name", "identity", "type", "prefix", "router", "connector", "hops", "up")

    def entities(self, broker: RouterNode) -> Iterable[tuple[str, str, int, bool]]:
        routes = broker.link_routes
        return [(*route, routes.is_reachable(route[1])) for route in sorted(routes.routes())]

    def describe(self, entity: tuple[str, str, int, bool]) -> dict[str, Any]:
        prefix, broker_id, hops, is_up = entity
        router, _, connector = broker_id.partition("/")
        name = f"{prefix}@{broker_id}"
        where = {"prefix": prefix, "router": router, "connector": connector, "hops": hops, "up": is_up}
        return {**self.identify(name), **where}


class ConnectorEntity(EntityType["RouterNode"]):
    """The connections that this router opens to other routers and brokers. URLs are shown without passwords."""

    name = "connector"
    attributes = ("name", "identity", "type", "url", "role", "up", "state", "error", "router", "connection")

    def entities(self, broker: RouterNode) -> Iterable[Connector]:
        return list(broker.connectors.values())

    def describe(self, entity: Connector) -> dict[str, Any]:
        return {
            **self.identify(entity.name),
            "url": entity.redacted_url,
            "role": entity.role,
            "up": entity.is_up,
            "state": STATES[entity.state],
            "error": entity.error or None,
            "router": entity.router or None,
            "connection": None if entity.connection is None else entity.connection.number,
        }


class RouterConnectionEntity(EntityType["RouterNode"]):
    """Open connections, named by number. DELETE closes one, and requires ``may_manage = true`` in the policy."""

    name = "connection"
    operations = ("READ", "DELETE")
    attributes = (
        "name", "identity", "type", "role", "router", "container_id", "peer", "user", "vhost", "group", "sessions",
        "senders", "receivers", "connection_name",
    )  # fmt: skip
    permissions = {"DELETE": "may_administer"}

    def delete(self, broker: RouterNode, name: str) -> None:
        self.find(broker, name).close(AmqpError("amqp:connection:forced", "closed by management"))

    def entities(self, broker: RouterNode) -> Iterable[RouterConnection]:
        return broker.opened_connections()

    def describe(self, entity: RouterConnection) -> dict[str, Any]:
        attributes = {
            **describe_connection(entity, entity.permissions),
            **self.identify(str(entity.number)),
            "role": entity.neighbour_role,
            "router": None if entity.neighbour is None else entity.neighbour.id,
        }
        return {key: attributes[key] for key in self.attributes}

    def find(self, broker: RouterNode, name: str) -> RouterConnection:
        for connection in broker.opened_connections():
            if str(connection.number) == name:
                return connection
        raise ManagementError(NOT_FOUND, f"connection {name!r} not found")


class LinkEntity(EntityType["RouterNode"]):
    """The links of this router's connections, as seen from the router."""

    name = "link"
    attributes = (
        "name", "identity", "type", "connection", "direction", "kind", "address", "peer", "credit", "unsettled",
        "delivered",
    )  # fmt: skip

    def entities(self, broker: RouterNode) -> Iterable[views.LinkView]:
        return views.links(broker)

    def describe(self, entity: views.LinkView) -> dict[str, Any]:
        identity = f"{entity.connection}/{entity.direction}/{entity.name}"
        return {"identity": identity, "type": self.name, **asdict(entity)}


ENTITY_TYPES: Final[tuple[EntityType[Any], ...]] = (
    RouterEntity(), NeighbourEntity(), JoinEntity(), AddressEntity(), LinkRouteEntity(), ConnectorEntity(),
    RouterConnectionEntity(), LinkEntity(), PolicyEntity(), VhostEntity(), GroupEntity(),
)  # fmt: skip
