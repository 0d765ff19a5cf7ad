"""Router modes and connection roles, and the rules for which routers may be neighbours.

Routers use ordinary AMQP connections. The open frame carries the role as a capability, and the router's id and mode as
properties.

*Interior* routers connect to each other in the role ``inter-router``. An *edge* router has a single connection to an
interior router, its *uplink*, in the role ``edge``. Clients and brokers use the role ``normal``.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from jmsish.broker.common.names import ID_PROPERTY
from jmsish.broker.config.router import router_id_error
from jmsish.engine.window_sharing import SHARED_WINDOWS
from jmsish.types import Symbol
lazy from jmsish.codec.performatives import Open

INTERIOR: Final = "interior"
EDGE: Final = "edge"
"""A mode, and also the role of an edge router's uplink and of the interior router's listener for it."""

NORMAL: Final = "normal"
INTER_ROUTER: Final = "inter-router"

CAPABILITIES: Final = {INTER_ROUTER: "jmsish:inter-router", EDGE: "jmsish:edge"}
MODE_PROPERTY: Final = Symbol("router-mode")


@dataclass(frozen=True, slots=True)
class RouterIdentity:
    """A peer router's identity, from its open frame."""

    id: str
    mode: str
    role: str


def identity_properties(router: str, mode: str) -> dict[Symbol, str | bool]:
    """Return the connection properties that identify a router."""
    return {ID_PROPERTY: router, MODE_PROPERTY: mode, SHARED_WINDOWS: True}


def read_router_identity(frame: Open) -> RouterIdentity | None:
    """Return the peer's identity, or None if it is not a router. Raises ValueError if the identity is invalid."""
    offered = frame.offered_capabilities
    roles = [role for role, capability in CAPABILITIES.items() if capability in offered]
    if not roles:
        return None
    properties: Mapping[Any, Any] = frame.properties or {}
    router, mode = properties.get(ID_PROPERTY), properties.get(MODE_PROPERTY)
    if len(roles) > 1:
        raise ValueError(f"a router must offer exactly one role, got {roles}")
    if not isinstance(router, str) or not router:
        raise ValueError("a router must send the connection property router-id")
    problem = router_id_error(router)
    if problem is not None:
        raise ValueError(f"invalid router id: {problem}")
    if mode not in (INTERIOR, EDGE):
        raise ValueError(f"router {router!r} has unknown mode {mode!r}: expected 'interior' or 'edge'")
    return RouterIdentity(str(router), str(mode), roles[0])


def validate_neighbour(
    peer: RouterIdentity, *, router: str, mode: str, role: str, is_initiator: bool, has_uplink: bool
) -> str | None:
    """Return why the peer cannot be a neighbour in ``role``, or None. The caller checks for loops."""
    if peer.id == router:
        return f"the router {router!r} cannot be its own neighbour"
    if peer.role != role:
        return f"router {peer.id!r} connected in the role {peer.role!r}, but {role!r} is required here"
    if role == INTER_ROUTER:
        edges = [each for each, each_mode in ((router, mode), (peer.id, peer.mode)) if each_mode != INTERIOR]
        return f"the role 'inter-router' requires interior routers, and {edges[0]!r} is not one" if edges else None
    initiator, acceptor = (
        ((router, mode), (peer.id, peer.mode)) if is_initiator else ((peer.id, peer.mode), (router, mode))
    )
    if initiator[1] != EDGE:
        return f"router {initiator[0]!r} is not an edge router and cannot connect in the role 'edge'"
    if acceptor[1] != INTERIOR:
        return f"router {acceptor[0]!r} is not an interior router and cannot accept edge routers"
    if is_initiator and has_uplink:
        return f"edge router {router!r} already has an uplink"
    return None
