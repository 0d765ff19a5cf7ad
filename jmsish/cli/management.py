"""A client for the management node (``$management``), the address at which the bundled broker takes requests."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import jmsish
from jmsish.cli.errors import CommandError
from jmsish.cli.output import printable
from jmsish.client.vendors.bundled import ADDRESS
from jmsish.destination import wire_name
from jmsish.profiles.table import PROFILES

RESPONSE_SECONDS = 15.0
_LINK_CHECK_SECONDS = 1.0


class ManagementError(CommandError):
    """The management node rejected a request."""

    def __init__(self, status: int, description: str | None) -> None:
        hint = "; `jmsish list` shows what exists" if status == 404 else ""
        super().__init__(f"{description} (status {status}){hint}")
        self.status = status


class ManagementClient:
    """Sends requests and waits for their responses.

    The consumer for the responses is attached to the management node itself, so the user needs no permission to
    create a reply queue.
    """

    def __init__(self, session: jmsish.Session) -> None:
        node = jmsish.Queue(ADDRESS)._as_existing()
        self._producer = session.create_producer(node)
        self._consumer = session.create_consumer(node)

    def request(
        self,
        operation: str,
        entity_type: str,
        attributes: Mapping[str, Any] | None = None,
        *,
        extra_timeout: float | None = 0.0,
        **properties: str,
    ) -> Any:
        """Send a request and return the body of its response.

        ``attributes`` is the request's body, and ``properties`` are its application properties, such as the entity's
        ``name``. ``extra_timeout`` is added to `RESPONSE_SECONDS` for operations that may block; None waits forever.
        """
        link = self._consumer._core.link
        if link is None:
            raise CommandError("the link to the broker's management node is closed")
        request = jmsish.ObjectMessage(dict(attributes or {}))
        request.jms_reply_to = jmsish.Queue(link.name)  # the link's name is also its target address
        self._producer.send(request, properties={"operation": operation, "type": entity_type, **properties})
        timeout = None if extra_timeout is None else RESPONSE_SECONDS + extra_timeout
        while (response := self._consumer.receive(timeout=timeout or _LINK_CHECK_SECONDS)) is None:
            if timeout is not None:
                raise CommandError(f"the broker's management node did not respond within {timeout} s")
            # A failover restores the consumer, but the response is lost with the old link.
            if self._consumer._core.link is not link:
                raise CommandError(f"the connection was lost during the {operation} request; its outcome is unknown")
        status = response.get_int_property("statusCode")
        if not 200 <= status < 300:
            raise ManagementError(status, response.get_string_property("statusDescription"))
        return response.body

    def query(self, entity_type: str, *attributes: str) -> list[dict[str, Any]]:
        """Return the named attributes, or else all of them, of every entity of a type."""
        body = {"attributeNames": list(attributes)} if attributes else None
        table = self.request("QUERY", "org.amqp.management", body, entityType=entity_type)
        return [dict(zip(table["attributeNames"], row, strict=True)) for row in table["results"]]

    def is_router(self) -> bool:
        entity_types = self.request("GET-TYPES", "org.amqp.management")
        # A "join" is a connection between two routers.
        return "join" in entity_types and "queue" not in entity_types


def find_obstacle(connection: jmsish.Connection) -> str | None:
    """Return why a connection cannot reach the management node, or None if it can.

    This must be known beforehand, because most brokers would create a queue for a link to that address.
    """
    metadata = connection.metadata
    product = metadata.remote_properties.get("product")
    # An emulation names another product, but keeps the bundled broker's container ID.
    if product != "jmsish" and not str(metadata.remote_container_id).startswith("jmsish-broker-"):
        return f"this is {printable(str(product or 'another broker'))}"
    if (address := wire_name(jmsish.Queue(ADDRESS), connection._core.prefixes)) != ADDRESS:
        remedy = "add --option profile=jmsish --option queue_prefix="
        if connection._core.options.queue_prefix:
            # Without the prefix, the same name would mean another queue.
            example = wire_name(jmsish.Queue("NAME"), connection._core.prefixes)
            remedy = f"give each queue's full name, such as {example!r}, and then leave out the option queue_prefix"
        return f"this connection would address it as {address!r}; {remedy}"
    return None


def entity_name(connection: jmsish.Connection, entity_type: str, name: str) -> str:
    """Return the management node's name for an entity. A ``topic_prefix`` applies, as it does to a send."""
    prefix = connection._core.options.topic_prefix
    if entity_type != "topic" or not prefix:
        return name
    address = wire_name(jmsish.Topic(name), ("", prefix))
    # What only marks an address as a topic's is no part of the name.
    markers = ["amq.topic/"]
    if connection.metadata.remote_properties.get("product") != "jmsish":
        markers += [profile.topic_prefix for profile in PROFILES.values() if profile.topic_prefix]
    return next((address.removeprefix(marker) for marker in markers if address.startswith(marker)), address)


@contextmanager
def open_management(connection: jmsish.Connection, purpose: str = "this command") -> Iterator[ManagementClient]:
    """Yield a client on a new session. Raise `CommandError` if the peer is not the bundled broker or its router."""
    if (obstacle := find_obstacle(connection)) is not None:
        raise CommandError(f"{purpose} needs the bundled broker's management node, but {obstacle}")
    yield ManagementClient(connection.create_session())
