"""Decodes, authorises and dispatches management requests (AMQP Management 1.0, WD 11).

A request has the application properties ``operation``, ``type`` and, for a single entity, ``name`` or ``identity``.
Its body is a map of attributes. The response has ``statusCode`` and ``statusDescription``, and echoes the request's
correlation id, or else its message id. Operations that must wait return a future.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import Future
from sys import maxsize
from typing import TYPE_CHECKING, Any, Final, Protocol

from jmsish.broker.management import bindings, leases
from jmsish.broker.management.authorization import check_redirect, check_targets
from jmsish.broker.management.entities import (
    BrokerEntity,
    ConnectionEntity,
    QueueEntity,
    SubscriptionEntity,
    TopicEntity,
)
from jmsish.broker.management.exchanges import BindingEntity, ExchangeEntity
from jmsish.broker.management.policy import GroupEntity, PolicyEntity, VhostEntity
from jmsish.broker.management.query import Query
from jmsish.broker.management.request import (
    BAD_REQUEST,
    CONFLICT,
    CREATED,
    FORBIDDEN,
    GONE,
    INTERNAL_ERROR,
    NO_CONTENT,
    NOT_FOUND,
    NOT_IMPLEMENTED,
    OK,
    TIMED_OUT,
    EntityType,
    ManagementError,
    Request,
    RequestContext,
    Response,
)
from jmsish.codec.decoder import DecodeError
from jmsish.codec.message import (
    AMQP_VALUE,
    CORRELATION_ID,
    MESSAGE_ID,
    REPLY_TO,
    Header,
    ReceivedMessage,
    encode_message,
)
from jmsish.errors import (
    FreezeExpiredError,
    FreezeTimeoutError,
    IllegalStateError,
    InvalidDestinationError,
    JMSError,
    ResourceAllocationError,
)
from jmsish.types import Int

if TYPE_CHECKING:
    from jmsish.broker.management.bindings import ResponseOrFuture
    from jmsish.broker.security.permissions import Grant

OPERATIONS: Final = (
    "CREATE", "READ", "UPDATE", "DELETE", "QUERY", "PURGE", "REDIRECT", "BIND", "UNBIND", "REBIND", "FREEZE", "THAW",
    "CANCEL", "RESET",
)  # fmt: skip
DISCOVERY_OPERATIONS: Final = ("GET-TYPES", "GET-ATTRIBUTES", "GET-OPERATIONS", "GET-MGMT-NODES", "GET-ANNOTATIONS")
NODE_TYPES: Final = ("org.amqp.management", "self")
"""Type names for the management node itself, whose queries cover all entity types."""


class Requester(Protocol):
    """The connection that sent a request."""

    grant: Grant


BROKER_ENTITY_TYPES: Final[tuple[EntityType[Any], ...]] = (
    QueueEntity(), TopicEntity(), ExchangeEntity(), BindingEntity(), SubscriptionEntity(), BrokerEntity(),
    PolicyEntity(),
    VhostEntity(), GroupEntity(), ConnectionEntity(),
)  # fmt: skip


EntityTypes = Sequence[EntityType[Any]]


MAX_COLUMNS: Final = 256
"""Limit on the attributes in a QUERY; about twice the number that exist."""
MAX_REQUEST_SIZE: Final = 1 << 20
"""In bytes. A request blocks the broker, and a REBIND of this size (10,000 bindings) takes almost a second."""


def process_request(
    node: Any, payload: bytes, connection: Requester | None = None, entity_types: EntityTypes = BROKER_ENTITY_TYPES
) -> tuple[str | None, bytes | Future[bytes]]:
    """Execute a request; return the reply address (or None) and the encoded response or its future.

    ``node`` is the broker or router being managed, and ``entity_types`` are the types it supports.
    """
    try:
        message = ReceivedMessage(payload)
        message.check()
        properties = message.properties()
    except DecodeError:
        return None, b""  # the reply address is unreadable too
    reply_to = properties[REPLY_TO]
    address = reply_to if isinstance(reply_to, str) else None
    response: ResponseOrFuture
    try:
        if len(payload) > MAX_REQUEST_SIZE:
            raise ValueError(f"the request has {len(payload)} bytes; the limit is {MAX_REQUEST_SIZE}")
        response = _dispatch(node, entity_types, _parse_request(message, entity_types), connection)
    except Exception as error:
        response = _error_response(error)
    if isinstance(response, Response):
        return address, _encode_response(properties, response)
    if response.done():
        return address, _encode_response(properties, _completed_response(response))
    future: Future[bytes] = Future()
    response.add_done_callback(lambda done: future.set_result(_encode_response(properties, _completed_response(done))))
    return address, future


def _completed_response(done: Future[Response]) -> Response:
    error = done.exception()
    if error is None:
        return done.result()
    response = _error_response(error)
    # The traceback's frames refer to the future's owner. Clear them to avoid a reference cycle.
    cause: BaseException | None = error
    while cause is not None:
        cause.__traceback__ = None
        cause = cause.__context__
    return response


_STATUSES: Final[tuple[tuple[type[Exception], int], ...]] = (
    (FreezeExpiredError, GONE),
    (FreezeTimeoutError, TIMED_OUT),
    (IllegalStateError, CONFLICT),
    (InvalidDestinationError, NOT_FOUND),
    (ResourceAllocationError, CONFLICT),
    (JMSError, BAD_REQUEST),
    (ValueError, BAD_REQUEST),
    (TypeError, BAD_REQUEST),
)


def _error_response(error: BaseException) -> Response:
    """Convert an expected error to a response; re-raise any other."""
    if isinstance(error, ManagementError):
        return Response(error.status, str(error), None)
    if isinstance(error, DecodeError):
        return Response(BAD_REQUEST, f"the request cannot be read: {error}", None)
    for error_type, status in _STATUSES:
        if isinstance(error, error_type):
            return Response(status, str(error), None)
    raise error


def _parse_request(message: ReceivedMessage, entity_types: EntityTypes) -> Request:
    properties = message.application_properties()
    section, body = message.body()
    operation, entity_type = properties.get("operation"), properties.get("type")
    if not isinstance(operation, str) or not operation:
        known = ", ".join(OPERATIONS + DISCOVERY_OPERATIONS)
        raise ManagementError(BAD_REQUEST, f"the application property 'operation' is missing: {known}")
    if entity_type is None and operation in DISCOVERY_OPERATIONS + ("QUERY",):
        entity_type = NODE_TYPES[0]
    if not isinstance(entity_type, str):
        raise ManagementError(BAD_REQUEST, f"the application property 'type' is missing: {_known_types(entity_types)}")
    return Request(operation, entity_type, properties, body if section == AMQP_VALUE else None)


def _dispatch(node: Any, entity_types: EntityTypes, request: Request, connection: Any) -> ResponseOrFuture:
    if request.operation in DISCOVERY_OPERATIONS:
        return _discover(entity_types, request)
    if request.operation == "QUERY":
        return _query(node, entity_types, request, connection)
    entity_type = _find_type(entity_types, request.type)
    operation = _TYPE_HANDLERS.get((entity_type.name, request.operation)) or _HANDLERS.get(request.operation)
    if operation is None or request.operation not in entity_type.operations:
        known = ", ".join(entity_type.operations)
        raise ManagementError(
            NOT_IMPLEMENTED, f"{request.operation} is not supported for {request.type}; use one of: {known}"
        )
    _check_permission(connection, entity_type, request.operation)
    return operation(RequestContext(node, connection, entity_type, request))


def _check_permission(connection: Requester | None, entity_type: EntityType[Any], operation: str) -> None:
    """Require the permission for an operation. Direct calls without a connection are unrestricted."""
    if connection is None:
        return
    grant, permission = (
        connection.grant,
        entity_type.permissions.get(operation) or REQUIRED_PERMISSIONS.get(operation, "may_manage"),
    )
    if not getattr(grant, permission):
        action = f"{operation} on {entity_type.name}"
        raise ManagementError(
            FORBIDDEN,
            f"{action} is not allowed for the user {grant.user!r} (needs {_CONFIG_NAMES.get(permission, permission)})",
        )


REQUIRED_PERMISSIONS: Final[dict[str, str]] = {
    "CREATE": "may_create", "UPDATE": "may_create", "DELETE": "may_delete", "PURGE": "may_purge",
    **dict.fromkeys(("REDIRECT", "BIND", "UNBIND", "REBIND", "bind", "unbind"), "may_bind"),
    **dict.fromkeys(("FREEZE", "THAW", "CANCEL"), "may_freeze"),
}  # fmt: skip
"""The permission required per operation. Read-only operations need only access to the node."""
_CONFIG_NAMES: Final = {"may_administer": "may_manage = true"}


def _find_type(entity_types: EntityTypes, name: str) -> EntityType[Any]:
    for entity_type in entity_types:
        if name == entity_type.name or name in entity_type.aliases:
            return entity_type
    raise ManagementError(NOT_IMPLEMENTED, f"unknown entity type {name!r}; use one of: {_known_types(entity_types)}")


def _known_types(entity_types: EntityTypes) -> str:
    return ", ".join(entity_type.name for entity_type in entity_types)


# --- operations on one entity


def _create(context: RequestContext) -> Response:
    check_targets(context.connection, context.entity_type.routing_targets(context.attributes))
    return Response(CREATED, "Created", context.entity_type.create(context.broker, context.name, context.attributes))


def _read(context: RequestContext) -> Response:
    return Response(OK, "OK", context.entity_type.read(context.broker, context.name))


def _update(context: RequestContext) -> Response:
    check_targets(context.connection, context.entity_type.routing_targets(context.attributes))
    return Response(OK, "OK", context.entity_type.update(context.broker, context.name, context.attributes))


def _delete(context: RequestContext) -> ResponseOrFuture:
    """Handle DELETE. Deleting an exchange frozen by another owner waits for the thaw."""
    context.check_arguments("timeout")
    broker, entity_type, name = context.broker, context.entity_type, context.name

    def delete() -> Response:
        entity_type.delete(broker, name)
        return Response(NO_CONTENT, "No Content", {})

    exchange = entity_type.blocking_exchange(broker, name)
    if exchange is None or context.connection is not None and broker.freezes.is_held_by(exchange, context.connection):
        return delete()
    return broker.freezes.write(exchange, delete, context.connection, timeout=context.seconds("timeout")).done


def _purge(context: RequestContext) -> Response:
    context.check_arguments()
    return Response(OK, "OK", {"purged": context.entity_type.purge(context.broker, context.name)})


def _redirect(context: RequestContext) -> Response:
    """Handle REDIRECT by pairing a queue with ``target``, or unpairing it if there is no target."""
    context.check_arguments("target")
    target = context.text("target")
    if target:
        check_redirect(context.connection, context.name, target)
        context.broker.redirect(context.name, target)
        return Response(OK, "OK", {"redirected_to": target})
    return Response(OK, "OK", {"redirected_to": None, "moved": context.broker.end_redirect(context.name)})


def _reset(context: RequestContext) -> Response:
    """Handle RESET by zeroing the denial counters."""
    context.check_arguments()
    context.broker.denials.reset()
    return Response(NO_CONTENT, "No Content", {})


def _statistics(context: RequestContext) -> Response:
    return Response(OK, "OK", context.entity_type.statistics(context.broker))


def _thaw(context: RequestContext) -> Response:
    return leases.thaw(context, bindings.stage_thaw_changes)


_HANDLERS: Final[dict[str, Callable[[RequestContext], ResponseOrFuture]]] = {
    "CREATE": _create,
    "READ": _read,
    "UPDATE": _update,
    "DELETE": _delete,
    "PURGE": _purge,
    "REDIRECT": _redirect,
    "getStatistics": _statistics,
    "RESET": _reset,
    "BIND": bindings.bind,
    "UNBIND": bindings.unbind,
    "REBIND": bindings.rebind,
    "FREEZE": leases.freeze,
    "THAW": _thaw,
    "CANCEL": leases.cancel,
    "bind": bindings.bind_as_broker_j,
    "unbind": bindings.unbind_as_broker_j,
}
_TYPE_HANDLERS: Final[dict[tuple[str, str], Callable[[RequestContext], ResponseOrFuture]]] = {
    ("binding", "CREATE"): bindings.create,
    ("binding", "UPDATE"): bindings.update,
    ("binding", "DELETE"): bindings.delete,
}


# --- operations on the node


def _query(node: Any, entity_types: EntityTypes, request: Request, connection: Any) -> ResponseOrFuture:
    """Handle QUERY (section 3.2.1) for one entity type or all, paged by ``offset`` and ``count``."""
    requested = _requested_attributes(request.body)
    entity_types = (
        entity_types if _requested_type(request) is None else (_find_type(entity_types, str(_requested_type(request))),)
    )
    columns = requested or tuple(dict.fromkeys(name for entity_type in entity_types for name in entity_type.attributes))
    offset, count = _read_count(request, "offset", 0), _read_count(request, "count", maxsize)
    query = Query(entity_types, node, columns, min(offset, maxsize), min(offset + count, maxsize))
    if node.queries is None:
        return query.run()
    node.queries.add(query, connection)
    return query.done


def _requested_type(request: Request) -> str | None:
    type_name = request.properties.get("entityType")
    if type_name is None and request.type not in NODE_TYPES:
        type_name = request.type
    if type_name is not None and not isinstance(type_name, str):
        raise ManagementError(BAD_REQUEST, f"entityType must be a string, not {type_name!r}")
    return type_name


def _requested_attributes(body: Any) -> tuple[str, ...]:
    requested = body.get("attributeNames", ()) if isinstance(body, dict) else ()
    if not isinstance(requested, (list, tuple)) or not all(isinstance(name, str) for name in requested):
        raise ManagementError(BAD_REQUEST, f"attributeNames must be a list of names, not {requested!r}")
    if len(requested) > MAX_COLUMNS:
        raise ManagementError(BAD_REQUEST, f"attributeNames has {len(requested)} names; the limit is {MAX_COLUMNS}")
    return tuple(requested)


def _read_count(request: Request, name: str, default: int) -> int:
    value = request.properties.get(name, default)
    if isinstance(value, bool) or not isinstance(value, int) or value < 0:
        raise ManagementError(BAD_REQUEST, f"{name} must be a whole number, 0 or more, not {value!r}")
    return int(value)


def _discover(entity_types: EntityTypes, request: Request) -> Response:
    """Handle GET-TYPES and the other discovery operations (section 3.3)."""
    if request.operation == "GET-MGMT-NODES":
        return Response(OK, "OK", [])
    type_name = _requested_type(request)
    entity_types = entity_types if type_name is None else (_find_type(entity_types, type_name),)
    getters: dict[str, Callable[[EntityType[Any]], list[str]]] = {
        "GET-TYPES": lambda entity_type: [],
        "GET-ANNOTATIONS": lambda entity_type: [],
        "GET-ATTRIBUTES": lambda entity_type: list(entity_type.attributes),
        "GET-OPERATIONS": lambda entity_type: list(entity_type.operations),
    }
    return Response(
        OK, "OK", {entity_type.name: getters[request.operation](entity_type) for entity_type in entity_types}
    )


# --- response encoding


def _encode_response(properties: list[Any], response: Response) -> bytes:
    """Encode the response to a request with the given properties section."""
    correlation = properties[CORRELATION_ID]
    if correlation is None:
        correlation = properties[MESSAGE_ID]
    try:
        return _response_message(properties[REPLY_TO], correlation, response)
    except (TypeError, ValueError) as error:
        # A binding created in-process can have any Python value as an argument.
        return _response_message(
            properties[REPLY_TO],
            correlation,
            Response(INTERNAL_ERROR, f"the response cannot be encoded in AMQP: {error}", None),
        )


def _response_message(reply_to: Any, correlation: Any, response: Response) -> bytes:
    return encode_message(
        header=Header(),
        properties=[None, None, reply_to, None, None, correlation],
        application_properties={"statusCode": Int(response.status), "statusDescription": response.description},
        body=(AMQP_VALUE, {} if response.body is None else response.body),
    )
