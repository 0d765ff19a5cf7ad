"""Per-message checks of the ``to`` and ``user-id`` fields.

Routers trust each other, so only the router that the client is connected to runs these checks. A large message is
forwarded while it arrives, so the fields must be within its first bytes.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from jmsish.broker.common.errors import Rejection
from jmsish.broker.config.router import ADDRESS_LIMIT
from jmsish.codec.conditions import DECODE_ERROR, INVALID_FIELD, NOT_FOUND, NOT_IMPLEMENTED, UNAUTHORIZED_ACCESS
from jmsish.codec.message import USER_ID
from jmsish.codec.message.sections import bare_offset, check_order, property_at
lazy from jmsish.broker.router.interfaces import RouterLinkHost
lazy from jmsish.engine.delivery import Delivery


def checks_user_id(connection: RouterLinkHost) -> bool:
    """Return whether the user-id of each message must match the connection's user."""
    return not (connection.is_neighbour or connection.is_broker or connection.permissions.allow_user_id_proxy)


def check_user(connection: RouterLinkHost, delivery: Delivery) -> None:
    """Reject a message whose user-id is not the connection's user.

    Also reject one whose sections are out of order, because a misplaced properties section would escape this check.
    """
    user = read_field(delivery, USER_ID, "user-id")
    if user is not None and user != connection.permissions.user.encode():
        raise Rejection(UNAUTHORIZED_ACCESS, "the message's user-id does not match the authenticated user")
    if delivery.complete:
        with _reject_malformed("user-id"):
            check_order(delivery.payload, bare_offset(delivery.payload))


def read_field(delivery: Delivery, index: int, field_name: str) -> Any:
    """Return a field of the properties section. Reject the message if the field is malformed or has not arrived."""
    payload = delivery.payload if delivery.complete else b"".join(delivery.parts or ())
    with _reject_malformed(field_name):
        bare = bare_offset(payload)
        if not delivery.complete and bare >= len(payload):
            raise ValueError(f"the first {len(payload)} bytes contain only annotations")
        return property_at(payload, bare, index)


@contextmanager
def _reject_malformed(field_name: str) -> Iterator[None]:
    try:
        yield
    except (IndexError, ValueError) as error:
        raise Rejection(DECODE_ERROR, f"cannot read the message's {field_name!r} field: {error}") from None


def check_length(address: str) -> None:
    """Reject an address that would not fit twice, as source and target, into an attach frame between routers."""
    if len(address) > ADDRESS_LIMIT or len(address.encode("utf-8", "replace")) > ADDRESS_LIMIT:
        raise Rejection(INVALID_FIELD, f"address too long: routers allow at most {ADDRESS_LIMIT} bytes")


def check_to(connection: RouterLinkHost, to: str, tag: bytes) -> None:
    """Validate and authorize the ``to`` address of a message sent on an anonymous link.

    An address that a link route relays to a broker is rejected: the broker's outcome can only be relayed over a link to
    that address.
    """
    check_length(to)
    if to.startswith("$"):
        raise Rejection(NOT_FOUND, f"address {to!r} not found", {"delivery-tag": tag})
    if connection.is_neighbour:
        return
    if not may_send(connection, to):
        raise Rejection(UNAUTHORIZED_ACCESS, f"not permitted to send to {to!r}", {"delivery-tag": tag})
    if connection.node.is_link_routed(to):
        text = f"cannot send to {to!r} on an anonymous link: it belongs to a link route; create a producer for it"
        raise Rejection(NOT_IMPLEMENTED, text, {"delivery-tag": tag})


def may_send(connection: RouterLinkHost, address: str) -> bool:
    """Return whether the client's permissions cover the address, or the client created it dynamically."""
    known = connection.node.find_address(address)
    return (known is not None and known.owner is connection) or connection.permissions.may_send_to(address)
