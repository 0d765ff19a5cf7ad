"""Management operations that change bindings, either atomically or staged in a lease.

A *lease* is a freeze that a connection holds through the management node (see `leases`). A request with a ``lease``
argument only *stages* its changes, which take effect when the THAW operation ends the lease. Other requests commit at
once. If someone else has frozen the exchange, the change and its response wait until that freeze ends, without blocking
other requests.

A binding's *target* is the queue or exchange that it routes to.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from functools import partial
from typing import Any, Final, NamedTuple

from jmsish.broker.config.bindings import EXCHANGE, QUEUE, parse_binding
from jmsish.broker.config.suggestions import suggest_name
from jmsish.broker.exchanges.bindings import ActiveBinding, target_id
from jmsish.broker.management.authorization import check_binding, check_may_bind
from jmsish.broker.management.exchanges import EXCHANGE_PREFIX, BindingEntity, ExchangeEntity, split_binding_identity
from jmsish.broker.management.leases import staged_changes
from jmsish.broker.management.request import (
    BAD_REQUEST,
    CONFLICT,
    CREATED,
    NO_CONTENT,
    NOT_FOUND,
    OK,
    STAGED,
    ManagementError,
    RequestContext,
    Response,
    bad_request_on,
    parse_json_string,
)
from jmsish.errors import InvalidDestinationError, JMSError
lazy from jmsish.broker.exchanges.changeset import ChangeSet
lazy from jmsish.broker.exchanges.exchange import Exchange
lazy from jmsish.broker.exchanges.registry import ExchangeRegistry
lazy from jmsish.broker.management.interfaces import ManagedConnection
lazy from jmsish.broker.queues.queue import Queue

_EXCHANGES: Final = ExchangeEntity()
_BINDINGS: Final = BindingEntity()
_FREEZE_ARGUMENTS: Final = ("lease", "timeout")
_KEYS: Final = ("exchange", "queue", "destination", "key", "bindingKey", "arguments", "kind", "replace")

ResponseOrFuture = Response | Future[Response]


class RequestedBinding(NamedTuple):
    """A binding as specified in a request."""

    where: str
    """Identifies the binding in error messages."""
    exchange: str | None
    target: str
    key: str = ""
    arguments: Mapping[str, Any] | None = None
    kind: str | None = None
    """Whether the target is a queue or an exchange. With None, a queue of that name is preferred."""
    replace: bool = False


def _parse_item(value: Any, where: str) -> RequestedBinding:
    """Parse one binding, given as a map or as a ``[queue, key, arguments]`` list."""
    if isinstance(value, (list, tuple)) and 1 <= len(value) <= 3:
        value = dict(zip(("queue", "key", "arguments"), value, strict=False))
    if not isinstance(value, Mapping):
        raise ManagementError(
            BAD_REQUEST, f"{where} must be a map with queue and key, or a list [queue, key], not {value!r}"
        )
    for key in value:
        if key not in _KEYS:
            hint = suggest_name(key, _KEYS) if isinstance(key, str) else f"known: {', '.join(_KEYS)}"
            raise ManagementError(BAD_REQUEST, f"{where}: unknown binding attribute {key!r}: {hint}")
    return _read_item(value.get, where)


def _read_item(get: Callable[[str], Any], where: str) -> RequestedBinding:
    target, kind = _read_string(get, where, "queue", "destination"), _read_string(get, where, "kind")
    if not target:
        raise ManagementError(BAD_REQUEST, f"{where}: the name of the queue (or of another exchange) is missing")
    if kind not in (None, QUEUE, EXCHANGE):
        raise ManagementError(
            BAD_REQUEST, f"{where}: the kind of a binding must be {QUEUE!r} or {EXCHANGE!r}, not {kind!r}"
        )
    if kind is None and target.startswith(EXCHANGE_PREFIX):
        kind, target = EXCHANGE, target[len(EXCHANGE_PREFIX) :]
    elif kind is None and get("queue") is not None:
        kind = QUEUE
    arguments = parse_json_string(get("arguments"), f"{where}: arguments")
    if arguments is not None and not isinstance(arguments, Mapping):
        raise ManagementError(BAD_REQUEST, f"{where}: arguments must be a map, not {arguments!r}")
    replace = get("replace")
    if replace not in (None, True, False, "true", "false"):
        raise ManagementError(BAD_REQUEST, f"{where}: replace must be true or false, not {replace!r}")
    key = _read_string(get, where, "bindingKey", "key") or ""
    return RequestedBinding(
        where, _read_string(get, where, "exchange"), target, key, arguments or None, kind, replace in (True, "true")
    )


def _read_string(get: Callable[[str], Any], where: str, *names: str) -> str | None:
    for name in names:
        value = get(name)
        if value is not None:
            if not isinstance(value, str):
                raise ManagementError(BAD_REQUEST, f"{where}: {name} must be a string, not {value!r}")
            return value
    return None


def _parse_changes(context: RequestContext) -> tuple[list[RequestedBinding], list[RequestedBinding]]:
    """Parse the ``add`` and ``remove`` arguments."""
    lists = []
    for name in ("add", "remove"):
        value = parse_json_string(context.argument(name), name)
        if value is None:
            value = ()
        if not isinstance(value, Sequence) or isinstance(value, (str, bytes)):
            raise ManagementError(BAD_REQUEST, f"{name} must be a list of bindings, not {value!r}")
        lists.append([_parse_item(entry, f"{name}[{number}]") for number, entry in enumerate(value)])
    return lists[0], lists[1]


# --- staging


def _stage_bind(changes: ChangeSet, item: RequestedBinding, connection: ManagedConnection | None) -> bool:
    """Authorise and stage a binding. Return whether anything changed."""
    exchange = changes.exchange
    where = f"{item.where} ({item.target!r}, key {item.key!r})"
    target = _find_target(exchange, item)
    check_binding(connection, exchange, item.key, item.target)
    with bad_request_on(TypeError, ValueError, JMSError, prefix=f"{where}: "):
        key, options = parse_binding(exchange.type, item.key, item.arguments)
    existing = changes.table.find(target_id(target), key)
    if existing is not None and existing.options != options and not item.replace:
        raise ManagementError(
            CONFLICT,
            f"{where}: {exchange.name!r} has this binding with different arguments, "
            f"{existing.binding.arguments!r}: remove it first, or set replace to true",
        )
    try:
        return changes.bind(target, item.key, None, item.arguments, replace=item.replace)
    except InvalidDestinationError as error:
        raise ManagementError(NOT_FOUND, f"{where}: {error}") from None


def _stage_unbind(changes: ChangeSet, item: RequestedBinding) -> None:
    """Stage the removal of a binding."""
    exchange = changes.exchange
    where = f"{item.where} ({item.target!r}, key {item.key!r})"
    target = _find_target(exchange, item)
    with bad_request_on(ValueError, prefix=f"{where}: "):
        key = exchange.normalise_key(item.key)
    if not changes.unbind(target, key):
        raise ManagementError(NOT_FOUND, f"{where}: there is no such binding in {exchange.name!r}")


def _find_target(exchange: Exchange, item: RequestedBinding) -> Queue | Exchange:
    registry: ExchangeRegistry = exchange.registry
    queue = registry.queues.get(item.target) if item.kind != EXCHANGE else None
    other = registry.get(item.target) if item.kind != QUEUE else None
    target = other if queue is None else queue
    if target is None:
        label = {QUEUE: "queue", EXCHANGE: "exchange", None: "queue or exchange"}[item.kind]
        raise ManagementError(NOT_FOUND, f"{item.where}: there is no {label} {item.target!r}")
    if item.exchange is not None and item.exchange != exchange.name:
        raise ManagementError(
            BAD_REQUEST, f"{item.where}: it is a binding of {item.exchange!r}, not of {exchange.name!r}"
        )
    return target


def _find_staged(changes: ChangeSet, item: RequestedBinding) -> ActiveBinding | None:
    with bad_request_on(ValueError):
        key = changes.exchange.normalise_key(item.key)
    return changes.table.find(target_id(_find_target(changes.exchange, item)), key)


def _apply(context: RequestContext, exchange: Exchange, stage: Callable[[ChangeSet], Response]) -> ResponseOrFuture:
    """Call ``stage`` to add the request's changes to a change set, and return its response.

    If the request names a lease, the changes stay staged in that lease. Otherwise ``stage`` runs once the exchange is
    not frozen, and its changes are committed.
    """
    lease = context.text("lease")
    if lease is not None:
        with staged_changes(context, lease, (exchange.name,)) as (changes,):
            response = stage(changes)
        return response if response.status == NO_CONTENT else response._replace(status=STAGED, description="Staged")

    def commit() -> Response:
        changes = exchange.changes()
        response = stage(changes)
        changes.commit()
        return response

    timeout = context.seconds("timeout")
    return context.broker.freezes.write(exchange, commit, context.connection, timeout=timeout).done


# --- operations


def bind(context: RequestContext) -> ResponseOrFuture:
    """Handle BIND. The status is 201, or 200 if the binding already exists, or 202 if it is staged in a lease."""
    context.check_arguments(*_KEYS, *_FREEZE_ARGUMENTS)
    return _bind(context, _EXCHANGES.find(context.broker, context.name), _read_item(context.argument, "the binding"))


def create(context: RequestContext) -> ResponseOrFuture:
    """Handle CREATE of a binding."""
    exchange, item = _resolve_binding(context)
    return _bind(context, exchange, item)


def _bind(context: RequestContext, exchange: Exchange, item: RequestedBinding) -> ResponseOrFuture:
    def stage(changes: ChangeSet) -> Response:
        changed = _stage_bind(changes, item, context.connection)
        active = _find_staged(changes, item)
        assert active is not None
        status, description = (CREATED, "Created") if changed else (OK, "OK")
        return Response(status, description, _BINDINGS.describe_binding(active.binding))

    return _apply(context, exchange, stage)


def unbind(context: RequestContext) -> ResponseOrFuture:
    """Handle UNBIND."""
    context.check_arguments(*_KEYS, *_FREEZE_ARGUMENTS)
    return _unbind(context, _EXCHANGES.find(context.broker, context.name), _read_item(context.argument, "the binding"))


def delete(context: RequestContext) -> ResponseOrFuture:
    """Handle DELETE of a binding."""
    exchange, item = _resolve_binding(context)
    return _unbind(context, exchange, item)


def update(context: RequestContext) -> ResponseOrFuture:
    """Handle UPDATE of a binding by replacing its arguments atomically."""
    exchange, item = _resolve_binding(context)

    def stage(changes: ChangeSet) -> Response:
        if _find_staged(changes, item) is None:
            raise ManagementError(NOT_FOUND, f"{item.where}: there is no such binding in {exchange.name!r}")
        _stage_bind(changes, item._replace(replace=True), context.connection)
        active = _find_staged(changes, item)
        assert active is not None
        return Response(OK, "OK", _BINDINGS.describe_binding(active.binding))

    return _apply(context, exchange, stage)


def _unbind(context: RequestContext, exchange: Exchange, item: RequestedBinding) -> ResponseOrFuture:
    def stage(changes: ChangeSet) -> Response:
        _stage_unbind(changes, item)
        return Response(NO_CONTENT, "No Content", {})

    return _apply(context, exchange, stage)


def _resolve_binding(context: RequestContext) -> tuple[Exchange, RequestedBinding]:
    """Return the exchange and binding that a request specifies by attributes or by the name ``exchange/queue/key``."""
    context.check_arguments(*_KEYS, *_FREEZE_ARGUMENTS, *_BINDINGS.attributes)
    broker, name = context.broker, context.optional_name
    if context.argument("exchange") is not None:
        item = _read_item(context.argument, "the binding")
        return _EXCHANGES.find(broker, str(item.exchange)), item
    if name is None:
        raise ManagementError(
            BAD_REQUEST, "no binding specified: give exchange, queue and key, or a name exchange/queue/key"
        )
    if context.request.operation != "CREATE":
        exchange, active = _BINDINGS.find(broker, name)
        binding, arguments = active.binding, context.argument("arguments")
        attributes = {"queue": binding.queue, "kind": binding.kind, "key": binding.key, "arguments": arguments}
        return exchange, _read_item(attributes.get, f"the binding {name!r}")
    exchange, candidates = split_binding_identity(broker, name)
    existing = [(target, key) for target, key in candidates if _exists(exchange, target)]
    if len(existing) != 1:
        problem = "there is no such queue" if not existing else "the name is ambiguous: give exchange, queue and key"
        raise ManagementError(BAD_REQUEST if existing else NOT_FOUND, f"the binding {name!r}: {problem}")
    ((target, key),) = existing
    kind, _, queue = target.partition(":")
    attributes = {
        **{argument: context.argument(argument) for argument in ("arguments", "replace")},
        "queue": queue,
        "kind": kind,
    }
    return exchange, _read_item({**attributes, "key": key}.get, f"the binding {name!r}")


def _exists(exchange: Exchange, target: str) -> bool:
    kind, _, name = target.partition(":")
    registry = exchange.registry
    return name in registry.queues if kind == QUEUE else registry.get(name) is not None


def rebind(context: RequestContext) -> ResponseOrFuture:
    """Handle REBIND by removing and adding bindings atomically."""
    context.check_arguments("add", "remove", *_FREEZE_ARGUMENTS)
    exchange = _EXCHANGES.find(context.broker, context.name)
    add, remove = _parse_changes(context)

    def stage(changes: ChangeSet) -> Response:
        for item in remove:
            _stage_unbind(changes, item)
        added = sum([_stage_bind(changes, item, context.connection) for item in add])
        size = changes.table.size
        return Response(OK, "OK", {"exchange": exchange.name, "added": added, "removed": len(remove), "bindings": size})

    return _apply(context, exchange, stage)


def stage_thaw_changes(changes: Sequence[ChangeSet], context: RequestContext) -> None:
    """Stage the ``add`` and ``remove`` items of a THAW request.

    If the lease covers several exchanges, each item must name its exchange.
    """
    context.check_arguments("add", "remove", "lease")
    by_exchange = {staged.exchange.name: staged for staged in changes}
    add, remove = _parse_changes(context)
    if add or remove:
        check_may_bind(context.connection)
    for items, stage in ((remove, _stage_unbind), (add, partial(_stage_bind, connection=context.connection))):
        for item in items:
            name = item.exchange
            if name is None and len(by_exchange) == 1:
                (name,) = by_exchange
            if name not in by_exchange:
                frozen = ", ".join(map(repr, by_exchange))
                raise ManagementError(
                    BAD_REQUEST, f"{item.where}: exchange must be one of those that are frozen: {frozen}"
                )
            stage(by_exchange[name], item)


# --- Qpid Broker-J compatibility


def bind_as_broker_j(context: RequestContext) -> ResponseOrFuture:
    """Handle Broker-J's ``bind``, which returns whether anything changed."""
    exchange = _EXCHANGES.find(context.broker, context.name)
    item = _read_item(context.argument, "the binding")
    item = item._replace(replace=context.argument("replaceExistingArguments") in (True, "true"))
    return _apply(context, exchange, lambda changes: Response(OK, "OK", _stage_bind(changes, item, context.connection)))


def unbind_as_broker_j(context: RequestContext) -> ResponseOrFuture:
    """Handle Broker-J's ``unbind``, which returns whether the binding existed."""
    exchange = _EXCHANGES.find(context.broker, context.name)
    item = _read_item(context.argument, "the binding")
    with bad_request_on(ValueError):
        key = exchange.normalise_key(item.key)
    return _apply(
        context, exchange, lambda changes: Response(OK, "OK", changes.unbind(_find_target(exchange, item), key))
    )
