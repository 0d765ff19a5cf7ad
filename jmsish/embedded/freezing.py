"""Freezes pause routing through exchanges while their bindings are changed atomically.

::

    with broker.exchange("orders").freeze(timeout=2.0) as frozen:
        frozen.unbind("old", key="eu.#")
        frozen.bind("new", key="eu.#")

In a coroutine, use ``async with``.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future
from types import TracebackType
from typing import Any, Protocol

from jmsish._util import freeze_context
from jmsish.broker.config.bindings import Binding
from jmsish.broker.exchanges.changeset import BindingSpec, ChangeSet
from jmsish.drivers.waiting import await_result
from jmsish.embedded.server.driver import BrokerDriver
from jmsish.errors import FreezeReentryError, IllegalStateError
lazy from jmsish.broker.exchanges.exchange import Exchange
lazy from jmsish.broker.exchanges.freeze import Freeze as BrokerFreeze
lazy from jmsish.broker.exchanges.freeze import FreezeManager, PendingChange

__all__ = ["Freeze", "FrozenExchange"]


class Named(Protocol):
    """An object with a name, such as a queue view or a :class:`jmsish.Queue`."""

    @property
    def name(self) -> str:
        """The name."""


Name = str | Named
"""A queue or exchange, given by name or as an object that has one."""


def name_of(node: Name) -> str:
    """Return the name of a queue or exchange; raise TypeError if there is none."""
    name = node if isinstance(node, str) else getattr(node, "name", None)
    if not isinstance(name, str):
        raise TypeError(f"expected a queue, an exchange or its name as a str, not {type(node).__name__}")
    return name


def named_items(items: Iterable[BindingSpec]) -> list[BindingSpec]:
    """Return the ``add`` or ``remove`` items of a ``rebind`` call, with each queue object replaced by its name."""
    return [
        (name_of(item[0]), *item[1:]) if isinstance(item, (tuple, list)) and item else item
        for item in items
    ]  # fmt: skip


def current_owner() -> object:
    """Return the owner for a new freeze: the current task, or else the current thread."""
    asyncio = _asyncio()
    try:
        task = None if asyncio is None else asyncio.current_task()
    except RuntimeError:
        task = None
    return threading.current_thread() if task is None else task


def _asyncio() -> Any:
    """Return asyncio if it is already imported, else None. Without it no loop can run, so skip the slow import."""
    return sys.modules.get("asyncio")


def _liveness_check(owner: Any) -> Callable[[], bool]:
    if isinstance(owner, threading.Thread):
        return owner.is_alive
    return lambda: not (owner.done() or owner.get_loop().is_closed())


def _in_event_loop() -> bool:
    asyncio = _asyncio()
    if asyncio is None:
        return False
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


def check_seconds(value: float | None, name: str, *, positive: bool = False) -> float | None:
    """Validate an optional duration; raise TypeError or ValueError if it is invalid."""
    if value is None:
        return None
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        raise TypeError(f"{name} must be a number of seconds or None, not {type(value).__name__}")
    if not value >= 0 or positive and not value > 0:
        raise ValueError(f"{name} must be {'more than 0' if positive else '0 or more'} seconds, not {value!r}")
    return float(value)


def _call[T](driver: BrokerDriver, function: Callable[[], T]) -> T:
    """Run a function under the broker lock; raise FreezeReentryError if this thread already holds it."""
    if driver.is_reentered():
        raise FreezeReentryError("cannot freeze or change an exchange from inside the broker: it would deadlock")
    return driver.call(function)


def change[T](
    driver: BrokerDriver, freezes: FreezeManager, exchange: Exchange, action: Callable[[], T], timeout: float | None
) -> T:
    """Run a binding change once the exchange is not frozen, waiting up to ``timeout`` seconds. For internal use."""
    limit = check_seconds(timeout, "timeout")
    caller = current_owner()
    _check_reentry(freezes, (exchange.name,), caller)
    change: PendingChange = _call(driver, lambda: freezes.write(exchange, action, caller, timeout=limit))
    try:
        result: T = _wait(change.done)
    except BaseException:
        if not change.done.done():
            driver.call(lambda: change.fail(IllegalStateError("the change was abandoned")))
        raise
    driver.sync()  # a change that had to wait was made by another thread, and may not be on disk yet
    return result


def _check_reentry(freezes: FreezeManager, names: Iterable[str], caller: object) -> None:
    """Raise FreezeReentryError if the caller was started inside a block that freezes one of the named exchanges.

    The block may be waiting for this task or thread, so waiting for the freeze to end could deadlock.
    """
    for freeze in freeze_context.ENCLOSING.get():
        name = freeze.blocks_change(freezes, names, caller)
        if name is not None:
            raise FreezeReentryError(
                f"this task or thread was started inside the block that freezes the exchange {name!r}, so waiting"
                " could deadlock: make the change through the freeze"
            )


def _wait[T](future: Future[T]) -> T:
    if not future.done() and _in_event_loop():
        raise IllegalStateError(
            "the exchange is frozen by another owner, and waiting would block the event loop: use 'async with' "
            "for a freeze, or asyncio.to_thread for a change"
        )
    return await_result(future)


class FrozenExchange:
    """One exchange in a :class:`Freeze`. Changes take effect when the block ends without an exception.

    The methods have the arguments, results and errors of :class:`~jmsish.embedded.ExchangeView`, without
    ``timeout``. They also raise :class:`~jmsish.errors.FreezeExpiredError` if the freeze has expired.

    Attributes:
        name: The exchange name.
    """

    __slots__ = ("_freeze", "name")

    def __init__(self, freeze: Freeze, name: str) -> None:
        self._freeze = freeze
        self.name = name

    def _stage[T](self, action: Callable[[ChangeSet], T]) -> T:
        return self._freeze._stage(self.name, action)

    def bindings(self) -> list[Binding]:
        """Return the bindings with the staged changes applied."""
        return self._stage(lambda changes: [active.binding for active in changes.table])

    def bind(
        self, queue: Name, key: str = "", arguments: Mapping[str, Any] | None = None, *, replace: bool = False
    ) -> bool:
        """Stage a queue binding; see :meth:`.ExchangeView.bind`."""
        name = name_of(queue)
        return self._stage(
            lambda changes: changes.bind(changes.exchange.registry.queue(name), key, None, arguments, replace=replace)
        )

    def unbind(self, queue: Name, key: str = "") -> bool:
        """Stage the removal of a queue binding; see :meth:`.ExchangeView.unbind`."""
        name = name_of(queue)
        return self._stage(lambda changes: changes.unbind(changes.exchange.registry.queue(name), key))

    def bind_exchange(
        self, name: Name, key: str = "", arguments: Mapping[str, Any] | None = None, *, replace: bool = False
    ) -> bool:
        """Stage an exchange binding; see :meth:`.ExchangeView.bind_exchange`."""
        other = name_of(name)
        return self._stage(
            lambda changes: changes.bind(
                changes.exchange.registry.require(other), key, None, arguments, replace=replace
            )
        )

    def unbind_exchange(self, name: Name, key: str = "") -> bool:
        """Stage the removal of an exchange binding; see :meth:`.ExchangeView.unbind_exchange`."""
        other = name_of(name)
        return self._stage(lambda changes: changes.unbind(changes.exchange.registry.require(other), key))

    def rebind(self, add: Iterable[BindingSpec] = (), remove: Iterable[BindingSpec] = ()) -> None:
        """Stage several changes, or none if one is invalid; see :meth:`.ExchangeView.rebind`."""
        added, removed = named_items(add), named_items(remove)
        self._stage(lambda changes: changes.rebind(added, removed))

    def __repr__(self) -> str:
        return f"<FrozenExchange {self.name!r}>"


class Freeze:
    """A single-use context manager, sync or async, that freezes one or more exchanges.

    Create one with :meth:`.ExchangeView.freeze` or :meth:`.EmbeddedBroker.freeze`. Inside the block, messages and
    other callers' binding changes for these exchanges wait at the broker; queues and other exchanges keep working.
    Changes staged in the block are committed atomically when it ends, or discarded if it raises. If several
    exchanges are frozen, select one with :meth:`exchange`.

    Raises:
        FreezeTimeoutError: On entry, another thread, task or connection kept an exchange frozen beyond ``timeout``.
        FreezeReentryError: On entry, waiting would deadlock.
        FreezeExpiredError: On exit, the freeze had lasted longer than ``max_hold`` seconds on the broker's clock.
            Nothing was changed.
        InvalidDestinationError: An exchange does not exist, or a queue or exchange bound in the block was deleted.
    """

    def __init__(
        self,
        find_broker: Callable[[], tuple[BrokerDriver, FreezeManager]],
        names: Iterable[Name],
        timeout: float | None = None,
        max_hold: float | None = None,
    ) -> None:
        self._find_broker = find_broker
        self._names = tuple(dict.fromkeys(map(name_of, names)))
        if not self._names:
            raise ValueError("a freeze needs the name of at least one exchange")
        self._timeout = check_seconds(timeout, "timeout")
        self._max_hold = check_seconds(max_hold, "max_hold", positive=True)
        self._freeze: BrokerFreeze | None = None

    @property
    def names(self) -> tuple[str, ...]:
        """The names of the exchanges."""
        return self._names

    @property
    def is_held(self) -> bool:
        """Whether the block has been entered and the freeze has neither ended nor expired."""
        freeze = self._freeze
        return freeze is not None and freeze.is_held

    # Context management.

    def _acquire(self) -> BrokerFreeze:
        if self._freeze is not None:
            raise IllegalStateError("a freeze can be used for only one block: call freeze() again")
        # The broker may have restarted since this freeze was prepared.
        self._driver, self._freezes = self._find_broker()
        caller = current_owner()
        _check_reentry(self._freezes, self._names, caller)
        self._freeze = _call(
            self._driver,
            lambda: self._freezes.acquire(
                self._names, caller, timeout=self._timeout, max_hold=self._max_hold, alive=_liveness_check(caller)
            ),
        )
        return self._freeze

    def _cancel(self, freeze: BrokerFreeze) -> None:
        self._driver.call(lambda: self._freezes.cancel(freeze))

    def _release(self, commit: bool) -> None:
        freeze = self._freeze
        if freeze is None:
            raise IllegalStateError("this freeze was not entered")
        freeze_context.leave(self)
        if freeze.owner is not current_owner():
            self._cancel(freeze)
            raise IllegalStateError("a freeze must end in the same thread or task in which it began")
        if commit or freeze.is_held:  # do not mask the block's exception with FreezeExpiredError
            self._driver.call(lambda: self._freezes.release(freeze, commit=commit))

    def __enter__(self) -> Freeze:
        freeze = self._acquire()
        try:
            _wait(freeze.granted)
        except BaseException:
            self._cancel(freeze)
            raise
        freeze_context.enter(self)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._release(commit=kind is None)

    async def __aenter__(self) -> Freeze:
        freeze = self._acquire()
        try:
            await _asyncio().wrap_future(freeze.granted)
        except BaseException:
            self._cancel(freeze)
            raise
        freeze_context.enter(self)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._release(commit=kind is None)

    # Staging changes.

    def exchange(self, name: Name) -> FrozenExchange:
        """Return one of the frozen exchanges, to stage changes on it.

        Args:
            name: The exchange or its name.

        Raises:
            ValueError: The exchange is not part of this freeze.
        """
        name = name_of(name)
        if name not in self._names:
            raise ValueError(f"{name!r} is not among the exchanges of this freeze: {', '.join(map(repr, self._names))}")
        return FrozenExchange(self, name)

    @property
    def _sole_exchange(self) -> FrozenExchange:
        if len(self._names) > 1:
            raise ValueError("this freeze has several exchanges: select one with exchange(name)")
        return FrozenExchange(self, self._names[0])

    def bindings(self) -> list[Binding]:
        """Return the bindings with the staged changes applied."""
        return self._sole_exchange.bindings()

    def bind(
        self, queue: Name, key: str = "", arguments: Mapping[str, Any] | None = None, *, replace: bool = False
    ) -> bool:
        """Stage a queue binding; see :meth:`.ExchangeView.bind`."""
        return self._sole_exchange.bind(queue, key, arguments, replace=replace)

    def unbind(self, queue: Name, key: str = "") -> bool:
        """Stage the removal of a queue binding; see :meth:`.ExchangeView.unbind`."""
        return self._sole_exchange.unbind(queue, key)

    def bind_exchange(
        self, name: Name, key: str = "", arguments: Mapping[str, Any] | None = None, *, replace: bool = False
    ) -> bool:
        """Stage an exchange binding; see :meth:`.ExchangeView.bind_exchange`."""
        return self._sole_exchange.bind_exchange(name, key, arguments, replace=replace)

    def unbind_exchange(self, name: Name, key: str = "") -> bool:
        """Stage the removal of an exchange binding; see :meth:`.ExchangeView.unbind_exchange`."""
        return self._sole_exchange.unbind_exchange(name, key)

    def rebind(self, add: Iterable[BindingSpec] = (), remove: Iterable[BindingSpec] = ()) -> None:
        """Stage several changes, or none if one is invalid; see :meth:`.ExchangeView.rebind`."""
        self._sole_exchange.rebind(add, remove)

    def _stage[T](self, name: str, action: Callable[[ChangeSet], T]) -> T:
        freeze = self._freeze
        if freeze is None:
            raise IllegalStateError("nothing is frozen before the block is entered")
        return _call(self._driver, lambda: action(freeze.hold_of(name).changes))

    def blocks_send(self, peer: str, address: str, capability: str, payload: bytes) -> str | None:
        """Return the name of the frozen exchange at which a message would wait for this freeze's owner, or None.

        ``peer`` is the broker that the message is sent to. Only ``vm://`` sends to this freeze's broker are detected.
        For internal use.
        """
        freeze = self._freeze
        if freeze is None or not freeze.is_held or peer != f"vm://{self._driver.name}":
            return None
        return _call(self._driver, lambda: self._freezes.blocking_exchange(freeze, address, capability, payload))

    def blocks_change(self, freezes: FreezeManager, names: Iterable[str], caller: object) -> str | None:
        """Return the first of ``names`` that this freeze holds, or None. For internal use.

        The result is also None if ``caller`` owns this freeze, or if ``freezes`` belongs to another broker.
        """
        freeze = self._freeze
        if freeze is None or not freeze.is_held or freezes is not self._freezes or freeze.owner is caller:
            return None
        return next((name for name in names if name in self._names), None)

    def __repr__(self) -> str:
        return f"<Freeze of {', '.join(self._names)}{' held' * self.is_held}>"
