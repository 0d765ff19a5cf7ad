"""Freezes: exclusive holds on exchanges, with binding changes staged until the hold ends.

Each exchange has a *gate* that holds back traffic while it is frozen (see `gates`). The *owner* of a freeze is the
connection, thread or task that requested it. A freeze acquires its exchanges' gates in name order to avoid deadlock.
The owner's changes are committed atomically on release, or discarded. Messages and other callers' changes wait at the
gate. When the freeze ends, the gate is *thawed* and resumes these *waiters* in order.

A *target* is a queue or exchange that a binding routes to. Deleting one does not wait for a freeze; its bindings are
removed when the hold ends, before routing resumes.

An owner may freeze an exchange that it already holds. The *nested* freeze then shares the *outer* freeze's hold.

A freeze also ends after ``max_hold`` seconds on the broker's clock, or when its owner goes away. Connections report
that they have closed; threads and tasks are polled while anything waits at the gate.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from concurrent.futures import Future
from typing import Any, ClassVar, Final

from jmsish.broker.common.scheduler import CallbackTimer, TimerService
from jmsish.broker.exchanges.gates import DRAINING, FREEZER, WRITER, Gate, GateClosed, Waiter
from jmsish.broker.exchanges.traversal import Traversal
from jmsish.broker.queues.message_parser import subject_of
from jmsish.errors import (
    FreezeExpiredError,
    FreezeReentryError,
    FreezeTimeoutError,
    IllegalStateError,
    InvalidDestinationError,
)
lazy from jmsish.broker.exchanges.changeset import ChangeSet, Savepoint
lazy from jmsish.broker.exchanges.exchange import Exchange
lazy from jmsish.broker.exchanges.registry import ExchangeRegistry

WAITING, HOLDING, ENDED = range(3)


class Hold:
    """One frozen exchange and its staged changes."""

    __slots__ = ("_changes", "check_scheduled", "exchange", "freeze", "deleted_targets", "missing_target")

    def __init__(self, exchange: Exchange, freeze: Freeze) -> None:
        self.exchange = exchange
        self.freeze = freeze
        self._changes: ChangeSet | None = None
        self.deleted_targets: dict[str, None] = {}
        """The ids (``kind:name``) of the queues and exchanges that were deleted during the hold."""
        self.missing_target: str | None = None
        """The id of a target that was deleted after a binding to it was staged. If set, the commit fails."""
        self.check_scheduled = False
        """Whether a check that the owner is alive has been scheduled."""

    @property
    def changes(self) -> ChangeSet:
        """The staged changes."""
        if self._changes is None:
            self._changes = self.exchange.changes()
        return self._changes

    def on_target_deleted(self, target: str) -> None:
        """Stage the removal of a deleted target's bindings."""
        self.deleted_targets[target] = None
        if self.changes.unbind_deleted(target):
            self.missing_target = target

    def roll_back_to(self, savepoint: Savepoint) -> None:
        """Roll back to a savepoint, keeping deleted targets unbound."""
        self.changes.roll_back_to(savepoint)
        self.missing_target = None
        for target in self.deleted_targets:
            if self.changes.unbind_deleted(target):
                self.missing_target = target

    def discard(self) -> None:
        """Discard all staged changes, keeping deleted targets unbound."""
        self._changes = None
        for target in self.deleted_targets:
            self.changes.unbind_deleted(target)


class Freeze(Waiter):
    """A freeze of one or more exchanges, from request to release."""

    __slots__ = (
        "_freezes",
        "_remaining",
        "alive",
        "granted",
        "holds",
        "inner",
        "max_hold",
        "names",
        "owner",
        "state",
        "revoke_reason",
    )
    kind: ClassVar[int] = FREEZER

    def __init__(
        self,
        freezes: FreezeManager,
        exchanges: list[Exchange],
        owner: object,
        max_hold: float,
        alive: Callable[[], bool] | None,
    ) -> None:
        super().__init__()
        self._freezes = freezes
        self._remaining = exchanges
        self.names = tuple(exchange.name for exchange in exchanges)
        self.owner = owner
        self.max_hold = max_hold
        self.alive = alive
        """Tests whether an owning thread or task is still running."""
        self.state = WAITING
        self.granted: Future[None] = Future()
        """Completes when all exchanges are held or acquisition fails."""
        self.granted.set_running_or_notify_cancel()  # so that a waiter cannot cancel the future
        self.holds: list[Hold] = []
        self.inner: list[tuple[Hold, Savepoint]] = []
        """The holds that this freeze shares with an outer freeze of the same owner.

        Each comes with a savepoint, so that this freeze's changes can be discarded without losing earlier ones.
        """
        self.revoke_reason = ""
        """Why the broker ended the freeze before its owner released it, or an empty string."""

    def __repr__(self) -> str:
        return f"<Freeze of {', '.join(self.names)} {('waiting', 'holding', 'ended')[self.state]}>"

    @property
    def is_held(self) -> bool:
        """Whether the freeze has been granted and has not ended."""
        return self.state == HOLDING

    def hold_of(self, name: str) -> Hold:
        """Return this freeze's hold on the named exchange.

        Raise FreezeExpiredError if the broker has ended the freeze, or IllegalStateError if it is not in effect for
        another reason.
        """
        if self.state != HOLDING:
            raise self.expired_error() if self.revoke_reason else IllegalStateError("the exchange is not frozen")
        for hold in (*self.holds, *(shared for shared, _ in self.inner)):
            if hold.exchange.name == name:
                return hold
        if name in self.names:
            raise InvalidDestinationError(f"the exchange {name!r} was deleted during the freeze")
        raise ValueError(f"{name!r} is not among the exchanges of this freeze: {', '.join(map(repr, self.names))}")

    def expired_error(self) -> FreezeExpiredError:
        """Return the error for the owner of a freeze that the broker ended."""
        names = ", ".join(map(repr, self.names))
        return FreezeExpiredError(f"the freeze of {names} was lifted, and nothing was changed: {self.revoke_reason}")

    def proceed(self) -> None:
        """Acquire the remaining gates in order, queueing at the first closed one."""
        while self._remaining:
            exchange = self._remaining[0]
            if exchange.deleted:
                return self._freezes.fail(self, _deleted_error(exchange))
            hold = exchange.gate.hold
            if isinstance(hold, Hold) and hold.freeze.owner == self.owner:
                self.inner.append((hold, hold.changes.savepoint()))
                self._remaining.pop(0)
            elif exchange.gate.enter(self):
                self._hold_next()
            else:
                return self._freezes.watch_owner(exchange.gate)
        self._freezes.grant(self)

    def resume(self) -> None:
        exchange = self._remaining[0]
        self._hold_next()
        if exchange.deleted:
            self._freezes.fail(self, _deleted_error(exchange))
        else:
            self.proceed()

    def _hold_next(self) -> None:
        exchange = self._remaining.pop(0)
        hold = exchange.gate.hold = Hold(exchange, self)
        exchange.registry.frozen[exchange] = None
        self.holds.append(hold)

    def stop(self) -> None:
        self._freezes.fail(self, IllegalStateError("the broker is stopping"))

    def on_timer(self, now: float) -> None:
        """Expire the freeze after ``max_hold``."""
        if self.state == HOLDING:
            self._freezes.revoke(self, f"it was held longer than {self.max_hold:g} s")


class PendingChange(Waiter):
    """A binding change that runs when the gate admits it."""

    __slots__ = ("_action", "done")
    kind: ClassVar[int] = WRITER

    def __init__(self, action: Callable[[], Any]) -> None:
        super().__init__()
        self._action = action
        self.done: Future[Any] = Future()
        self.done.set_running_or_notify_cancel()

    def resume(self) -> None:
        try:
            result = self._action()
        except Exception as error:
            self.done.set_exception(error)
        else:
            self.done.set_result(result)

    def fail(self, error: Exception) -> None:
        """Abandon the change, unless it has already run."""
        self.leave_queue()
        if not self.done.done():
            self.done.set_exception(error)

    def stop(self) -> None:
        self.fail(IllegalStateError("the broker is stopping"))


def _deleted_error(exchange: Exchange) -> InvalidDestinationError:
    return InvalidDestinationError(f"the exchange {exchange.name!r} was deleted while the freeze waited for it")


MAX_HOLD: Final = 30.0
"""The default limit on the duration of a freeze, in seconds."""
OWNER_CHECK_SECONDS: Final = 1.0
"""Seconds between checks that an owning thread or task is alive."""
DRAIN_BATCH: Final = 2000
"""Waiters resumed per gate in one broker step, so that other work is not starved."""


AddressLookup = Callable[[str, str], "tuple[Exchange, str | None] | None"]
"""Resolves an address and a terminus capability, such as ``topic``, to an exchange and routing key, or to None."""


class FreezeManager:
    """Grants, releases and expires the freezes of a broker."""

    def __init__(self, exchanges: ExchangeRegistry, timers: TimerService, lookup: AddressLookup) -> None:
        self._exchanges = exchanges
        self._lookup = lookup
        self._timers = timers
        self._by_owner: dict[object, list[Freeze]] = {}
        """Each owner's freezes that have not ended, in the order requested."""
        self.unfinished: list[Gate] = []
        """Thawed gates with waiters left for the next broker step."""

    # --- acquisition

    def acquire(
        self,
        names: Iterable[str],
        owner: object,
        *,
        timeout: float | None = None,
        max_hold: float | None = None,
        alive: Callable[[], bool] | None = None,
    ) -> Freeze:
        """Request a freeze. Its ``granted`` future fails with FreezeTimeoutError after ``timeout`` seconds.

        Raises:
            ValueError: No names were given.
            InvalidDestinationError: An exchange does not exist.
            FreezeReentryError: Waiting would deadlock.
        """
        by_name = {name: self._exchanges.require(name) for name in names}
        if not by_name:
            raise ValueError("a freeze needs at least one exchange")
        exchanges = [by_name[name] for name in sorted(by_name)]
        freeze = Freeze(self, exchanges, owner, MAX_HOLD if max_hold is None else max_hold, alive)
        self._by_owner.setdefault(owner, []).append(freeze)
        freeze.proceed()
        if freeze.state == WAITING:
            if self._would_deadlock(freeze):
                blocked_at = "" if freeze.gate is None else freeze.gate.name
                reason = f"freezing {blocked_at!r} would deadlock: its holder is waiting for the caller"
                self.fail(freeze, FreezeReentryError(reason))
                raise FreezeReentryError(reason)  # a new instance: the traceback would form a cycle with the freeze
            self._set_timeout(timeout, lambda: self.fail(freeze, _timeout_error(freeze.names, timeout)))
        return freeze

    def _set_timeout(self, timeout: float | None, on_timeout: Callable[[], None]) -> None:
        if timeout is None:
            return
        if timeout <= 0:
            on_timeout()
        else:
            self._timers.call_at(self._timers.now() + timeout, CallbackTimer(on_timeout))

    def _would_deadlock(self, freeze: Freeze) -> bool:
        """Return whether the owner that blocks this waiting freeze is itself waiting, even indirectly, for its owner.

        Queueing behind another freeze of the same owner also deadlocks. That can happen if a signal handler requests a
        freeze while its thread is waiting for one.
        """
        if any(other is not freeze and other.gate is freeze.gate for other in self._by_owner[freeze.owner]):
            return True
        seen: set[object] = set()
        waiting = [freeze]
        while waiting:
            gate = waiting.pop().gate
            hold = None if gate is None else gate.hold
            if not isinstance(hold, Hold):
                continue
            owner = hold.freeze.owner
            if owner == freeze.owner:
                return True
            if owner not in seen:
                seen.add(owner)
                waiting.extend(other for other in self._by_owner.get(owner, ()) if other.state == WAITING)
        return False

    def grant(self, freeze: Freeze) -> None:
        """Put a freeze into effect once it has acquired all its gates, and start its ``max_hold`` timer."""
        freeze.state = HOLDING
        if freeze.holds:  # if all its holds are shared, the outer freeze's max_hold applies
            self._timers.call_at(self._timers.now() + freeze.max_hold, freeze)
        freeze.granted.set_result(None)

    def fail(self, freeze: Freeze, error: Exception) -> None:
        """Fail a waiting freeze and release the gates it has acquired."""
        if freeze.state != WAITING:
            return
        freeze.leave_queue()
        self._end(freeze)
        freeze.granted.set_exception(error)

    # --- release

    def cancel(self, freeze: Freeze) -> None:
        """End a waiting or holding freeze, discarding its changes."""
        if freeze.state == HOLDING:
            self._end(freeze)
        else:
            self.fail(freeze, IllegalStateError("the freeze was cancelled"))

    def release(self, freeze: Freeze, *, commit: bool = True) -> None:
        """End a freeze and commit or discard its changes. A nested freeze leaves the commit to the outer one.

        Raises:
            FreezeExpiredError: The broker has already ended the freeze.
            InvalidDestinationError: The target of a staged binding was deleted. Nothing is committed.
        """
        if freeze.state != HOLDING:
            raise freeze.expired_error() if freeze.revoke_reason else IllegalStateError("this freeze has ended")
        deleted_target = (
            next((hold.missing_target for hold in freeze.holds if hold.missing_target), None) if commit else None
        )
        self._end(freeze, commit=commit and deleted_target is None)
        if deleted_target is not None:
            raise InvalidDestinationError(
                f"the {deleted_target.replace(':', ' ', 1)} was deleted meanwhile; nothing was changed"
            )

    def _end(self, freeze: Freeze, *, commit: bool = False) -> None:
        freeze.state = ENDED
        owned = self._by_owner.get(freeze.owner)
        if owned is not None:
            owned.remove(freeze)
            if not owned:
                del self._by_owner[freeze.owner]
        self._timers.cancel_timers(freeze)
        for hold, savepoint in freeze.inner:
            if not commit and hold.freeze.state == HOLDING:
                hold.roll_back_to(savepoint)
        self._transfer_holds(freeze, commit)
        try:
            for hold in freeze.holds:
                if not commit:
                    hold.discard()
            for hold in freeze.holds:
                if not hold.exchange.deleted:
                    hold.changes.commit()
        finally:
            for hold in freeze.holds:
                self._thaw(hold.exchange)
            holds, freeze.holds, freeze.inner = freeze.holds, [], []
            for hold in holds:
                self._drain(hold.exchange.gate)
                hold.exchange.registry.delete_if_unused(hold.exchange)

    def _transfer_holds(self, freeze: Freeze, commit: bool) -> None:
        """Transfer this freeze's holds to any nested freeze that still uses them.

        This is needed when an owner ends its outer freeze first. Without ``commit``, the changes staged on those holds
        are discarded.
        """
        for other in self._by_owner.get(freeze.owner, ()):
            shared = [(hold, savepoint) for hold, savepoint in other.inner if hold.freeze is freeze]
            for hold, savepoint in shared:
                if not commit:
                    hold.discard()
                hold.freeze = other
                freeze.holds.remove(hold)
                other.inner.remove((hold, savepoint))
                other.holds.append(hold)
            if shared and other.state == HOLDING:
                self._timers.cancel_timers(other)
                self._timers.call_at(self._timers.now() + other.max_hold, other)

    def revoke(self, freeze: Freeze, reason: str) -> None:
        """Forcibly end a freeze and those nested in it."""
        nested = [
            other
            for other in self._by_owner.get(freeze.owner, ())
            if any(hold.freeze is freeze for hold, _ in other.inner)
        ]
        for other in (*reversed(nested), freeze):
            if other.state == HOLDING:
                other.revoke_reason = reason
                self._end(other)
            else:
                self.fail(other, FreezeExpiredError(reason))

    def release_owner(self, owner: object) -> None:
        """End all freezes of an owner that has gone away, discarding their changes."""
        for freeze in reversed(self._by_owner.get(owner, [])[:]):
            self._drop(freeze, "its owner has disconnected")

    def _drop(self, freeze: Freeze, reason: str) -> None:
        if freeze.state == WAITING:
            self.fail(freeze, IllegalStateError(reason))
        elif freeze.state == HOLDING:
            self.revoke(freeze, reason)

    def stop(self) -> None:
        """Discard all freezes and fail all waiters at shutdown."""
        for freeze in [other for owned in self._by_owner.values() for other in owned]:
            if freeze.state == HOLDING:
                freeze.state, freeze.revoke_reason = ENDED, "the broker was stopped"
            freeze.holds, freeze.inner = [], []
        self._by_owner.clear()
        self.unfinished.clear()
        self._exchanges.frozen.clear()
        waiting = [waiter for exchange in self._exchanges for waiter in exchange.gate.clear()]
        for waiter in waiting:
            waiter.stop()

    # --- operations blocked by a freeze

    def wait(self, waiter: Waiter, gate: Gate) -> None:
        """Queue a waiter at a closed gate."""
        if gate.enter(waiter):
            raise RuntimeError(f"{gate!r} is open")
        self.watch_owner(gate)

    def watch_owner(self, gate: Gate) -> None:
        """Check that the thread or task that has frozen the gate is still running, and schedule the next check.

        If it has ended, end its freezes. Do nothing if the owner is a connection.
        """
        hold = gate.hold
        if not isinstance(hold, Hold):
            return
        alive = hold.freeze.alive
        if alive is None or hold.check_scheduled and alive():
            return
        if not alive():
            self._drop_dead(hold.freeze)
        else:
            hold.check_scheduled = True
            self._set_timeout(OWNER_CHECK_SECONDS, lambda: self._recheck_owner(gate, hold))

    def _recheck_owner(self, gate: Gate, hold: Hold) -> None:
        if gate.hold is hold:
            hold.check_scheduled = False
            if gate.waiting:
                self.watch_owner(gate)

    def _drop_dead(self, freeze: Freeze) -> None:
        for other in (freeze, *(other for other in self._by_owner.get(freeze.owner, ()) if other is not freeze)):
            self._drop(other, "the thread or task that held it has ended")

    def write(
        self, exchange: Exchange, action: Callable[[], Any], owner: object = None, *, timeout: float | None = None
    ) -> PendingChange:
        """Run ``action``, which changes the exchange, now or after the freezes that block it have ended.

        The returned change's ``done`` future receives the action's result, or fails with FreezeTimeoutError after
        ``timeout`` seconds. Raise FreezeReentryError if ``owner`` itself has frozen the exchange.
        """
        if owner is not None and self.is_held_by(exchange, owner):
            raise FreezeReentryError(
                f"the caller has frozen the exchange {exchange.name!r}, so this would deadlock: make the change "
                "through the freeze"
            )
        change = PendingChange(action)
        if exchange.gate.enter(change):
            change.resume()
        else:
            self.watch_owner(exchange.gate)
            if not change.done.done():
                self._set_timeout(timeout, lambda: change.fail(_timeout_error((exchange.name,), timeout)))
        return change

    def blocking_exchange(self, freeze: Freeze, address: str, capability: str, payload: bytes) -> str | None:
        """Return the name of the first frozen exchange on a message's route if this freeze's owner holds it.

        Return None if another owner holds it, or if no exchange on the route is frozen.
        """
        topic = self._lookup(address, capability)
        if topic is None:
            return None
        exchange, key = topic
        try:
            Traversal(subject_of(payload) if key is None else key, payload, 0, None).follow(exchange)
        except GateClosed as closed:
            hold = closed.gate.hold
            return closed.gate.name if isinstance(hold, Hold) and hold.freeze.owner == freeze.owner else None
        return None

    def is_held_by(self, exchange: Exchange, owner: object) -> bool:
        """Return whether ``owner`` has frozen the exchange."""
        hold = exchange.gate.hold
        return isinstance(hold, Hold) and hold.freeze.owner == owner

    def on_exchange_deleted(self, exchange: Exchange) -> None:
        """Drop the hold on a deleted exchange and resume its waiters."""
        hold = exchange.gate.hold
        if isinstance(hold, Hold):
            freeze = hold.freeze
            if hold in freeze.holds:
                freeze.holds.remove(hold)
            self._thaw(exchange)
            self._drain(exchange.gate)

    # --- resuming waiters

    def _thaw(self, exchange: Exchange) -> None:
        self._exchanges.frozen.pop(exchange, None)
        exchange.gate.thaw()

    def _drain(self, gate: Gate) -> None:
        gate.drain(DRAIN_BATCH)
        if gate.state == DRAINING and gate not in self.unfinished:
            self.unfinished.append(gate)

    def continue_draining(self) -> None:
        """Resume the next batch of waiters at each thawed gate."""
        unfinished, self.unfinished = self.unfinished, []
        for gate in unfinished:
            self._drain(gate)


def _timeout_error(names: Iterable[str], timeout: float | None) -> FreezeTimeoutError:
    listed = ", ".join(map(repr, names))
    return FreezeTimeoutError(f"{listed} was still frozen by another owner after {timeout:g} s; nothing was changed")
