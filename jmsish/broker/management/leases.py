"""Leases: freezes that a connection holds through the management node.

The FREEZE operation responds with a lease id once the exchanges are frozen. Binding changes that carry this id are
*staged*: they take effect only when THAW commits them and ends the lease. They are discarded on CANCEL, when the
connection closes, or after ``max_hold`` seconds.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from typing import Any, Final, NamedTuple

from jmsish.broker.exchanges.freeze import ENDED, HOLDING
from jmsish.broker.management.request import (
    BAD_REQUEST,
    CONFLICT,
    GONE,
    NO_CONTENT,
    NOT_FOUND,
    OK,
    ManagementError,
    RequestContext,
    Response,
    bad_request_on,
    parse_json_string,
)
lazy from jmsish.broker.exchanges.changeset import ChangeSet
lazy from jmsish.broker.exchanges.freeze import Freeze
lazy from jmsish.broker.management.interfaces import ManagedConnection

MAX_ENDED_LEASES: Final = 100
"""How many ended leases a connection remembers, so that a late request learns why its lease ended."""


class Lease(NamedTuple):
    """A freeze and the id by which the client refers to it."""

    id: str
    freeze: Freeze


class Leases:
    """The leases of one connection."""

    def __init__(self) -> None:
        self._leases: dict[str, Lease] = {}

    def add(self, lease: Lease) -> None:
        """Register a requested lease, and forget all but the latest ``MAX_ENDED_LEASES`` leases that have ended."""
        ended = [other.id for other in self._leases.values() if other.freeze.state == ENDED]
        for id in ended[:-MAX_ENDED_LEASES]:
            del self._leases[id]
        self._leases[lease.id] = lease

    def remove(self, id: str) -> None:
        """Remove a lease that was never granted."""
        self._leases.pop(id, None)

    def find_overlapping(self, names: Sequence[str]) -> Lease | None:
        """Return a lease on any of these exchanges that is held or still waiting to be granted, or None."""
        for lease in self._leases.values():
            if lease.freeze.state != ENDED and not set(names).isdisjoint(lease.freeze.names):
                return lease
        return None

    def require_held(self, id: str) -> Lease:
        """Return a lease that is held, or fail with the reason why it is not."""
        lease = self._leases.get(id)
        if lease is None:
            raise ManagementError(NOT_FOUND, f"there is no lease {id!r} on this connection")
        if lease.freeze.revoke_reason:
            raise ManagementError(GONE, str(lease.freeze.expired_error()))
        if lease.freeze.state != HOLDING:
            raise ManagementError(GONE, f"the lease {id!r} has ended: it was thawed or cancelled")
        return lease


def freeze(context: RequestContext) -> Future[Response]:
    """Handle FREEZE. The response carries the lease id."""
    context.check_arguments("exchanges", "timeout", "max_hold")
    connection, names = _require_connection(context), _exchange_names(context)
    timeout, max_hold = context.seconds("timeout"), context.seconds("max_hold")
    if max_hold == 0:
        raise ManagementError(BAD_REQUEST, "max_hold must be a number of seconds, more than 0")
    existing = connection.leases.find_overlapping(names)
    if existing is not None:
        frozen = ", ".join(map(repr, existing.freeze.names))
        raise ManagementError(
            CONFLICT, f"this connection already has the lease {existing.id!r} on {frozen}: thaw it first"
        )
    broker = context.broker
    freeze = broker.freezes.acquire(names, connection, timeout=timeout, max_hold=max_hold)
    id = f"lease-{broker.next_number()}"
    connection.leases.add(Lease(id, freeze))
    body = {"lease": id, "exchanges": list(freeze.names), "max_hold": float(freeze.max_hold)}

    response: Future[Response] = Future()

    def respond(granted: Future[None]) -> None:
        # This must not refer to the freeze, which would create a reference cycle.
        if granted.exception() is None:
            response.set_result(Response(OK, "OK", body))
        else:
            connection.leases.remove(id)
            response.set_exception(granted.exception())

    freeze.granted.add_done_callback(respond)
    return response


def _require_connection(context: RequestContext) -> ManagedConnection:
    if context.connection is None:
        raise ManagementError(BAD_REQUEST, "a lease requires a connection, but this request has none")
    return context.connection


def _exchange_names(context: RequestContext) -> tuple[str, ...]:
    names = parse_json_string(context.argument("exchanges"), "exchanges")
    if names is None:
        names = [context.name]
    if not isinstance(names, (list, tuple)) or not names or not all(isinstance(name, str) for name in names):
        raise ManagementError(BAD_REQUEST, f"exchanges must be a list of names, not {names!r}")
    return tuple(names)


def _require_lease(context: RequestContext, id: str | None) -> Lease:
    if not id:
        raise ManagementError(BAD_REQUEST, "the lease is missing: pass the id that FREEZE returned")
    return _require_connection(context).leases.require_held(id)


@contextmanager
def staged_changes(context: RequestContext, id: str | None, names: Sequence[str] = ()) -> Iterator[list[ChangeSet]]:
    """Yield the lease's `ChangeSet` for each named exchange (default: all of its exchanges).

    If the block raises, undo the changes made in it. Those staged earlier are kept.
    """
    freeze = _require_lease(context, id).freeze
    # freeze.holds omits exchanges that have been deleted.
    with bad_request_on(ValueError):
        holds = [freeze.hold_of(name) for name in names] if names else list(freeze.holds)
    savepoints = [(hold, hold.changes.savepoint()) for hold in holds]
    try:
        yield [hold.changes for hold in holds]
    except BaseException:
        for hold, savepoint in savepoints:
            hold.roll_back_to(savepoint)
        raise


def cancel(context: RequestContext) -> Response:
    """Handle CANCEL by releasing the lease and discarding its changes."""
    context.check_arguments("lease")
    context.broker.freezes.cancel(_require_lease(context, context.text("lease")).freeze)
    return Response(NO_CONTENT, "No Content", {})


def thaw(context: RequestContext, stage: Callable[[Sequence[ChangeSet], RequestContext], Any]) -> Response:
    """Handle THAW by committing the staged changes together with those in the request, which ``stage`` adds.

    An invalid request leaves the lease held and unchanged.
    """
    id = context.text("lease")
    lease = _require_lease(context, id)
    with staged_changes(context, id) as changes:
        stage(changes, context)
    bindings = {staged.exchange.name: staged.table.size for staged in changes}
    context.broker.freezes.release(lease.freeze)
    return Response(OK, "OK", {"lease": lease.id, "bindings": bindings})
