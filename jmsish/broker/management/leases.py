"""Leases: freezes that a connection holds through the management node.

FREEZE responds once the exchanges are held. THAW commits the staged changes. They are discarded on CANCEL, when the
connection closes, or after ``max_hold`` seconds.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from jmsish.broker.exchanges.freeze import HOLDING, OVER
from jmsish.broker.management.request import (
    BAD_REQUEST,
    CONFLICT,
    GONE,
    NO_CONTENT,
    NOT_FOUND,
    OK,
    Answer,
    Asked,
    Refused,
    unpacked,
)

if TYPE_CHECKING:
    from jmsish.broker.exchanges.changeset import Changes
    from jmsish.broker.exchanges.freeze import Freeze
    from jmsish.broker.management.interfaces import ManagedConnection

REMEMBERED: Final = 100
"""Ended leases remembered per connection, so that a late request learns why its lease ended."""
_T = TypeVar("_T")
_U = TypeVar("_U")


class Lease(NamedTuple):
    """A freeze and the id by which the client refers to it."""

    id: str
    freeze: Freeze


class Leases:
    """The leases of one connection."""

    def __init__(self) -> None:
        self._leases: dict[str, Lease] = {}

    def add(self, lease: Lease) -> None:
        """Register a requested lease and prune old ones."""
        ended = [other.id for other in self._leases.values() if other.freeze.state == OVER]
        for id in ended[:-REMEMBERED]:
            del self._leases[id]
        self._leases[lease.id] = lease

    def forget(self, id: str) -> None:
        """Remove a lease that was never granted."""
        self._leases.pop(id, None)

    def frozen(self, names: Sequence[str]) -> Lease | None:
        """Return a waiting or holding lease on any of these exchanges, or None."""
        for lease in self._leases.values():
            if lease.freeze.state != OVER and not set(names).isdisjoint(lease.freeze.names):
                return lease
        return None

    def held(self, id: str) -> Lease:
        """Return a lease that is held, or fail with the reason why it is not."""
        lease = self._leases.get(id)
        if lease is None:
            raise Refused(NOT_FOUND, f"there is no lease {id!r} on this connection")
        if lease.freeze.why:
            raise Refused(GONE, str(lease.freeze.lifted()))
        if lease.freeze.state != HOLDING:
            raise Refused(GONE, f"the lease {id!r} has ended: it was thawed or cancelled")
        return lease


def _map_future(done: Future[_T], transform: Callable[[_T], _U]) -> Future[_U]:
    """Return a future for the transformed result of another, propagating its exception."""
    mapped: Future[_U] = Future()

    def propagate(done: Future[_T]) -> None:
        error = done.exception()
        if error is not None:
            mapped.set_exception(error)
        else:
            mapped.set_result(transform(done.result()))

    done.add_done_callback(propagate)
    return mapped


def freeze(context: Asked) -> Future[Answer]:
    """Handle FREEZE. The response carries the lease id."""
    context.check("exchanges", "timeout", "max_hold")
    connection, names = _require_connection(context), _exchange_names(context)
    timeout, max_hold = context.seconds("timeout"), context.seconds("max_hold")
    if max_hold == 0:
        raise Refused(BAD_REQUEST, "max_hold must be a number of seconds, more than 0")
    existing = connection.leases.frozen(names)
    if existing is not None:
        frozen = ", ".join(map(repr, existing.freeze.names))
        raise Refused(CONFLICT, f"this connection already has the lease {existing.id!r} on {frozen}: thaw it first")
    broker = context.broker
    freeze = broker.freezes.acquire(names, connection, timeout=timeout, max_hold=max_hold)
    id = f"lease-{broker.next_number()}"
    connection.leases.add(Lease(id, freeze))
    body = {"lease": id, "exchanges": list(freeze.names), "max_hold": float(freeze.max_hold)}

    def held(_: None) -> Answer:
        return Answer(OK, "OK", body)

    # The callbacks must not refer to the freeze, which would create a reference cycle.
    freeze.granted.add_done_callback(lambda done: connection.leases.forget(id) if done.exception() else None)
    return _map_future(freeze.granted, held)


def _require_connection(context: Asked) -> ManagedConnection:
    if context.connection is None:
        raise Refused(BAD_REQUEST, "a lease requires a connection, but this request has none")
    return context.connection


def _exchange_names(context: Asked) -> tuple[str, ...]:
    names = unpacked(context.argument("exchanges"), "exchanges")
    if names is None:
        names = [context.name]
    if not isinstance(names, (list, tuple)) or not names or not all(isinstance(name, str) for name in names):
        raise Refused(BAD_REQUEST, f"exchanges must be a list of names, not {names!r}")
    return tuple(names)


def _require_lease(context: Asked, id: str | None) -> Lease:
    if not id:
        raise Refused(BAD_REQUEST, "the lease is missing: pass the id that FREEZE returned")
    return _require_connection(context).leases.held(id)


@contextmanager
def staging_of(context: Asked, id: str | None, names: Sequence[str] = ()) -> Iterator[list[Changes]]:
    """Yield a lease's change sets for the named exchanges (default: all), rolling back on error."""
    freeze = _require_lease(context, id).freeze
    # freeze.holds omits exchanges that have been deleted.
    holds = [freeze.hold_of(name) for name in names] if names else list(freeze.holds)
    savepoints = [(hold, hold.changes.mark()) for hold in holds]
    try:
        yield [hold.changes for hold in holds]
    except BaseException:
        for hold, savepoint in savepoints:
            hold.back_to(savepoint)
        raise


def cancel(context: Asked) -> Answer:
    """Handle CANCEL by releasing the lease and discarding its changes."""
    context.check("lease")
    context.broker.freezes.cancel(_require_lease(context, context.text("lease")).freeze)
    return Answer(NO_CONTENT, "No Content", {})


def thaw(context: Asked, stage: Callable[[Sequence[Changes], Asked], Any]) -> Answer:
    """Handle THAW by committing the staged changes together with those in the request.

    An invalid request leaves the lease held and unchanged.
    """
    id = context.text("lease")
    lease = _require_lease(context, id)
    with staging_of(context, id) as changes:
        stage(changes, context)
    bindings = {staged.exchange.name: staged.table.size for staged in changes}
    context.broker.freezes.release(lease.freeze)
    return Answer(OK, "OK", {"lease": lease.id, "bindings": bindings})
