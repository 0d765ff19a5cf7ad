"""Management requests and responses, and the interface of the entity types that they address."""

from __future__ import annotations

import json
from collections.abc import Container, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from math import isfinite
from typing import Any, ClassVar, Final, NamedTuple

from jmsish.broker.config.suggestions import suggest_name
from jmsish.broker.exchanges.exchange import Exchange
lazy from jmsish.broker.management.interfaces import ManagedBroker, ManagedConnection

OK, CREATED, STAGED, NO_CONTENT, INTERNAL_ERROR, NOT_IMPLEMENTED = 200, 201, 202, 204, 500, 501

BAD_REQUEST, FORBIDDEN, NOT_FOUND, TIMED_OUT, CONFLICT, GONE = 400, 403, 404, 408, 409, 410

EMPTY_BODIES: Final[tuple[object, ...]] = (None, "", b"", [], {}, b"{}", b"null")
"""The bodies that hold no arguments, so that a request can be obeyed without reading them."""

_NAME_KEYS: Final = ("name", "identity", "object-path")


class ManagementError(Exception):
    """A failed management request, with its HTTP-style status code."""

    def __init__(self, status: int, description: str) -> None:
        super().__init__(description)
        self.status = status


@contextmanager
def bad_request_on(*errors: type[Exception], prefix: str = "") -> Iterator[None]:
    """Report these errors as status 400. Keep the block to the calls that reject a request's arguments with them.

    Anywhere else, a ``ValueError`` or ``TypeError`` is a bug in the broker, which is logged and gets status 500.
    """
    try:
        yield
    except errors as error:
        raise ManagementError(BAD_REQUEST, f"{prefix}{error}") from None


class EntityType[NodeT]:
    """A type of manageable entity. Subclasses implement the methods for the operations they list."""

    name: ClassVar[str]
    aliases: ClassVar[tuple[str, ...]] = ()
    """Other brokers' names for the type. In a request that uses one, unknown camelCase attributes are ignored."""
    operations: ClassVar[tuple[str, ...]] = ("READ",)
    attributes: ClassVar[tuple[str, ...]]
    settings: ClassVar[Container[str]] = ()
    """The writable attributes, including other brokers' names for them."""
    implied: ClassVar[Mapping[str, Mapping[str, Any]]] = {}
    """The attribute values implied by each alias. For example, ``org.apache.qpid.TopicExchange`` sets the type."""
    permissions: ClassVar[Mapping[str, str]] = {}
    """The `Permissions` flag that each operation requires, where it differs from `operations.REQUIRED_PERMISSIONS`."""
    named_by_key: ClassVar[bool] = True
    """Whether the ``key`` application property holds the entity's name. False where it can be a binding key."""
    is_singleton: ClassVar[bool] = False
    """Whether there is exactly one entity, so that requests need no name."""

    def create(self, broker: NodeT, name: str, attributes: Mapping[str, Any]) -> dict[str, Any]:
        """Create an entity and return its attributes. Fail if the name is taken."""
        raise NotImplementedError

    def read(self, broker: NodeT, name: str) -> dict[str, Any]:
        """Return an entity's attributes. Fail if it does not exist."""
        return self.describe(self.find(broker, name))

    def find(self, broker: NodeT, name: str) -> Any:
        """Return the entity with this name or identity, or fail with status 404. By default, search all entities."""
        for entity in self.entities(broker):
            if self.is_singleton or name in map(self.describe(entity).get, ("identity", "name")):
                return entity
        raise ManagementError(NOT_FOUND, f"{self.name} {name!r} not found")

    def identify(self, name: str) -> dict[str, Any]:
        """Return the ``name``, ``identity`` and ``type`` attributes of an entity whose name is also its identity."""
        return {"name": name, "identity": name, "type": self.name}

    def update(self, broker: NodeT, name: str, attributes: Mapping[str, Any]) -> dict[str, Any]:
        """Change the given attributes and return all of them."""
        raise NotImplementedError

    def routing_targets(self, attributes: Mapping[str, Any]) -> Iterable[str]:
        """Return the addresses to which these attributes would route messages, such as a dead-letter queue.

        The user who creates or updates the entity needs permission to send to them.
        """
        return ()

    def delete(self, broker: NodeT, name: str) -> None:
        """Delete an entity and its contents."""
        raise NotImplementedError

    def blocking_exchange(self, broker: NodeT, name: str) -> Exchange | None:
        """Return the exchange whose freeze would delay deleting the entity, if any."""
        return None

    def statistics(self, broker: NodeT) -> dict[str, Any]:
        """Return statistics under Qpid Broker-J's names."""
        raise NotImplementedError

    def entities(self, broker: NodeT) -> Iterable[Any]:
        """Return all entities in creation order."""
        raise NotImplementedError

    def describe(self, entity: Any) -> dict[str, Any]:
        """Return the attributes of an item from :meth:`entities`."""
        raise NotImplementedError


class Request(NamedTuple):
    """A decoded management request."""

    operation: str
    type: str
    properties: Mapping[str, Any]
    body: Any


class Response(NamedTuple):
    """A management response before encoding."""

    status: int
    description: str
    body: Any


@dataclass(frozen=True, slots=True)
class EntityRequest:
    """Reads the name, attributes and arguments of a request for one entity."""

    entity_type: EntityType[Any]
    request: Request

    @property
    def body(self) -> dict[str, Any]:
        """The request body, or an empty map if there is none."""
        body = self.request.body
        if body is None:
            return {}
        if not isinstance(body, dict) or not all(isinstance(key, str) for key in body):
            raise ManagementError(BAD_REQUEST, "the body must be a map of attributes by name, not JSON, text or bytes")
        return body

    @property
    def name(self) -> str:
        """The entity name, from the application properties or, for some clients, the body.

        Qpid Broker-J clients send it in the application property ``key``, and also set one named ``index``.
        """
        name = self.optional_name
        if name is None and self.entity_type.is_singleton:
            return ""
        if name is None:
            raise ManagementError(
                BAD_REQUEST, "the application property 'name' is missing: set it to the entity's name"
            )
        return name

    @property
    def optional_name(self) -> str | None:
        """The entity name, or None if the request has none."""
        properties, body = self.request.properties, self.request.body
        sources: list[tuple[Mapping[str, Any], tuple[str, ...]]] = [
            (properties, (*_NAME_KEYS, "key") if "index" in properties or self.entity_type.named_by_key else _NAME_KEYS)
        ]
        if isinstance(body, dict):
            sources.append((body, _NAME_KEYS))
        for source, keys in sources:
            for key in keys:
                name = source.get(key)
                if isinstance(name, str) and name:
                    return name
        return None

    @property
    def attributes(self) -> dict[str, Any]:
        """The attributes in the body. With another broker's type name, unknown camelCase keys are ignored."""
        entity_type, type = self.entity_type, self.request.type
        foreign = type != entity_type.name
        attributes = {
            key: value
            for key, value in self.body.items()
            if key in entity_type.settings or (key not in (*_NAME_KEYS, "type") and (key.islower() or not foreign))
        }
        return {**entity_type.implied.get(type, {}), **attributes}

    def check_arguments(self, *known: str) -> None:
        """Reject a body that cannot be read, and unknown keys, unless the request uses another broker's type name."""
        if self.request.body in EMPTY_BODIES and self.request.type != self.entity_type.name:
            return
        keys = list(self.body)
        if self.request.type != self.entity_type.name:
            # Broker-J lacks these two operations, and a misspelt argument would purge everything or end the redirect.
            is_strict = self.request.operation in ("PURGE", "REDIRECT")
            keys = [key for key in keys if is_strict and key.islower()]
        for key in keys:
            if key not in known and key not in (*_NAME_KEYS, "type"):
                raise ManagementError(
                    BAD_REQUEST, f"unknown argument {key!r} for {self.request.operation}: {suggest_name(key, known)}"
                )

    def argument(self, *names: str) -> Any:
        """Return an argument by any of its names, from the body or else the application properties."""
        properties = self.request.properties
        for source in (self.body, properties):
            for name in names:
                if name == "key" and source is properties and "index" in source:
                    continue  # with "index", Broker-J clients use "key" for the entity's name
                if source.get(name) is not None:
                    return source[name]
        return None

    def text(self, *names: str) -> str | None:
        """Return an optional string argument."""
        value = self.argument(*names)
        if value is not None and not isinstance(value, str):
            raise ManagementError(BAD_REQUEST, f"{names[0]} must be a string, not {value!r}")
        return value

    def positive_int(self, name: str) -> int | None:
        """Return an optional argument that is a whole number, 1 or more."""
        value = self.argument(name)
        if isinstance(value, str) and value.isascii() and value.isdigit() and len(value) < 20:
            value = int(value)
        if value is not None and (isinstance(value, bool) or not isinstance(value, int) or value < 1):
            raise ManagementError(BAD_REQUEST, f"{name} must be a whole number, 1 or more, not {value!r}")
        return value

    def seconds(self, name: str) -> float | None:
        """Return an optional duration argument, in seconds."""
        value = self.argument(name)
        if value is None:
            return None
        try:
            number = float(value) if not isinstance(value, bool) and isinstance(value, (int, float, str)) else -1.0
        except ValueError:
            number = -1.0
        if not (isfinite(number) and number >= 0):
            raise ManagementError(BAD_REQUEST, f"{name} must be a number of seconds, 0 or more, not {value!r}")
        return number


@dataclass(frozen=True, slots=True)
class RequestContext(EntityRequest):
    """A request to a broker, and the connection that sent it."""

    broker: ManagedBroker
    connection: ManagedConnection | None


def parse_json_string(value: Any, label: str) -> Any:
    """Parse a string as JSON, and return any other value unchanged. ``label`` names the value in the error.

    Clients that cannot nest lists and maps in a request body send them as JSON strings.
    """
    if not isinstance(value, str):
        return value
    try:
        parsed = json.loads(value)
        json.dumps(parsed, ensure_ascii=False).encode()  # an escape can spell a surrogate, which AMQP cannot encode
        return parsed
    except (ValueError, RecursionError) as error:
        raise ManagementError(BAD_REQUEST, f"{label} cannot be read as JSON: {error}") from None
