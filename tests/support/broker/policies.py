"""Policy configurations and the errors that policy violations produce."""

from __future__ import annotations

from typing import Any

from jmsish.codec import NULL, encode_binary, encode_string
from jmsish.sasl.negotiation import SaslClient
from tests.support.broker.world import Peer, World, properties

CONNECTION = ("amqp:resource-limit-exceeded", "connection disallowed by local policy")
SESSION = ("amqp:resource-limit-exceeded", "session disallowed by local policy")
TOO_MANY_LINKS = ("amqp:resource-limit-exceeded", "link disallowed by local policy")
LINK = ("amqp:unauthorized-access", "link disallowed by local policy")
OPEN = {
    "remote_hosts": ["*"],
    "sources": ["*"],
    "targets": ["*"],
    "allow_anonymous_sender": True,
    "allow_dynamic_source": True,
    "allow_user_id_proxy": True,
}


def group(**settings: Any) -> dict[str, Any]:
    """Return a group that matches all users and allows everything unless ``settings`` restrict it."""
    found = {"users": ["*"], **OPEN, **settings}
    for listed, pattern in (("sources", "source_pattern"), ("targets", "target_pattern")):
        if pattern in settings:
            del found[listed]
    return found


def config(vhost: dict[str, Any] | None = None, **settings: Any) -> dict[str, Any]:
    """Return a configuration with one virtual host and one group for all users."""
    return {"vhosts": {"$default": {"groups": {"all": group(**settings)}, **(vhost or {})}}}


def policy_world(vhost: dict[str, Any] | None = None, **settings: Any) -> World:
    return World(config(vhost, **settings))


def as_user(world: World, name: str = "joe", **options: Any) -> Peer:
    """Connect as the given user."""
    return world.connect(sasl=SaslClient(username=name, password="x"), **options)


def error_fields(error: Any) -> tuple[str, str | None]:
    """Return the condition and description of an error."""
    return error.condition, error.description


def is_admitted(peer: Peer) -> bool:
    """Return whether the connection is open. If it is not, assert that policy rejected it."""
    if not peer.closed:
        return True
    (error,) = peer.closed
    assert error_fields(error) == CONNECTION
    assert peer.engine.remote is not None and peer.engine.remote.properties is not None
    assert peer.engine.remote.properties["amqp:connection-establishment-failed"] is True
    return False


def denial_counts(world: World) -> tuple[int, int, int, int]:
    """Return the total of denied links, then the vhost's denied sessions, senders and receivers."""
    found = world.broker.denials.vhosts["$default"]
    assert world.broker.denials.total_denials == world.broker.denials.links_denied + found.sessions_denied
    return world.broker.denials.links_denied, found.sessions_denied, found.senders_denied, found.receivers_denied


def to(address: str | None, user: str | None = None) -> bytes:
    user_id = NULL if user is None else encode_binary(user.encode())
    return properties(NULL, user_id, NULL if address is None else encode_string(address))


class LinkRecorder:
    error: Any = None
    detached = False
    arrived: list[Any] = []
