"""The broker as a state machine, without sockets, threads or a clock of its own.

Only one thread at a time may call it. The driver feeds input to connections, calls :meth:`Broker.step` to dispatch,
and runs the timers with :meth:`Broker.tick` and ``network_timers``::

    connection.receive(data)
    for ready in broker.step():
        transport_of(ready).write(ready.take_output())
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from functools import partial
from itertools import count, islice
from sys import maxsize
from typing import Any, Protocol

from jmsish._version import VERSION
from jmsish.broker.common.downloads import Downloads
from jmsish.broker.common.errors import Rejection
from jmsish.broker.common.log_limiter import WINDOW_SECONDS, LogRateLimiter
from jmsish.broker.common.memory_budget import MemoryBudget
from jmsish.broker.common.scheduler import Job, JobScheduler, NetworkTimers, Timers, TimerTarget
from jmsish.broker.config import BrokerConfig
from jmsish.broker.config.settings import QueueSettings
from jmsish.broker.exchanges.exchange import Exchange
from jmsish.broker.exchanges.registry import NAMELESS
from jmsish.broker.links.topic_moves import move_topics
from jmsish.broker.management.node import ManagementNode
from jmsish.broker.management.query import QueryRunner
from jmsish.broker.management.views import ConnectionView, ExchangeView, QueueView, SubscriptionView, TransactionView
from jmsish.broker.nodes.registry import NodeRegistry
from jmsish.broker.persistence.catalog import Catalog
from jmsish.broker.persistence.operation_writer import OperationWriter
from jmsish.broker.persistence.queue import StoredQueue
from jmsish.broker.persistence.recovery import Recovery
from jmsish.broker.queues.dispatch import reset_dispatch, serve
from jmsish.broker.queues.entries import Entry
from jmsish.broker.queues.memory import tracking_size
from jmsish.broker.queues.queue import Queue
from jmsish.broker.queues.redirects import Redirects
from jmsish.broker.queues.selection import SCAN_BUDGET
from jmsish.broker.queues.settlement import Settlement
from jmsish.broker.security.admission import Admission, Denials
from jmsish.broker.security.authentication import Authentication
from jmsish.broker.security.login import LoginConnection
from jmsish.broker.security.throttle import LoginThrottle
from jmsish.broker.server.base_connection import product_properties
from jmsish.broker.server.connection import CAPABILITIES, DISPOSITION_BATCH, ServerConnection
from jmsish.broker.server.uploads import Uploads
from jmsish.broker.store_records import MAX_STORED_MESSAGE, StoredState, StoreStatistics
from jmsish.codec.conditions import RESOURCE_LIMIT_EXCEEDED
from jmsish.codec.states import AmqpError
from jmsish.engine.selection import load_backend
from jmsish.engine.trace import engine_class
from jmsish.errors import InvalidDestinationError
from jmsish.sasl.negotiation import DeferredStep
from jmsish.sasl.oauth import TokenAuthenticator

HIGH_WATER = 1 << 20
"""The driver stops taking output from a connection while this many bytes of it are waiting to be written."""

SCANS_PER_STEP = 4
"""How many queues may continue an unfinished search for messages that match a selector, in one step.

The other queues take their turn in later steps.
"""

DEAD_LETTERS_PER_STEP = 200
"""How many messages are dead-lettered in one step (about two milliseconds). The rest follow in later steps."""

# Memory blocks (as in ``sys.getallocatedblocks``) that a queue and a message need: measured, plus 50 %.
_BLOCKS_PER_QUEUE = 40
_BLOCKS_PER_MESSAGE = 8

_log = logging.getLogger("jmsish.broker")


class ConnectionTap(Protocol):
    """Observes or disturbs connections for ``jmsish.testing``."""

    def attach(self, connection: ServerConnection) -> None: ...

    def follow_restart(self, broker: Broker) -> None: ...


class Broker:
    """The queues, exchanges, connections and timers of one broker.

    ``clock`` returns seconds since the epoch and drives expiry, delays and transaction timeouts. ``network_clock``
    drives ``network_timers``, and defaults to ``clock``. ``available_memory`` (bytes, 0 for unlimited) determines the
    default memory budget. ``stored`` is the state read from a message store, if the broker has one. The driver must
    then call :meth:`recover` first, and from then on perform the reads and writes that ``journal`` collects.
    """

    high_water = HIGH_WATER
    connection_class: type[ServerConnection] = ServerConnection
    settlement_class: type[Settlement] = Settlement
    queue_class: type[Queue] = Queue
    stored_queue_class: type[StoredQueue] = StoredQueue
    tap: ConnectionTap | None = None

    def __init__(
        self,
        name: str,
        config: Mapping[str, Any] | BrokerConfig | None = None,
        *,
        clock: Callable[[], float],
        network_clock: Callable[[], float] | None = None,
        authenticator: TokenAuthenticator | None = None,
        engine: str | None = None,
        available_memory: int = 0,
        stored: StoredState | None = None,
    ) -> None:
        self.name = name
        self.container_id = f"jmsish-broker-{name}"
        self.config = BrokerConfig.from_mapping(config)
        self.now = clock
        self._backend = load_backend(engine)
        self.authentication = Authentication(self.config.authentication, self.config.users, authenticator)
        self.login_throttle = LoginThrottle()
        self.auth_steps: list[tuple[LoginConnection, DeferredStep]] = []
        """Credential checks for the driver to run outside the broker lock."""
        self.dials: list[object] = []
        """Always empty: only a router asks the driver for outbound connections."""
        self.denials = Denials()
        self.log_limiter = LogRateLimiter()
        self.admission = Admission(self.config, self.denials)
        self.settlement = self.settlement_class()
        self._connections: dict[ServerConnection, None] = {}
        self._containers: dict[str, list[ServerConnection]] = {}
        self._dirty: list[Queue] = []
        self._unfinished: dict[Queue, None] = {}
        self.with_output: dict[ServerConnection, None] = {}
        """Connections that may have output."""
        self._timers = Timers()
        self.network_timers = NetworkTimers(network_clock or clock)
        self._numbers = count(1)
        self.jobs = JobScheduler()
        self.queries = QueryRunner(self.jobs)
        self.memory = MemoryBudget(self.config.limits.max_memory, available_memory)
        self.uploads = Uploads(self.memory, self._measure_room)
        self.downloads = Downloads(self.memory, self.network_timers)
        self._engine_limits = replace(
            self.config.limits.engine_limits(),
            disposition_batch=DISPOSITION_BATCH,
            # Uploads that share a connection with the oldest one cannot always be paused.
            max_unfinished=min(self.config.limits.max_unfinished, self.memory.process_limit),
        )
        self._memory_logged_at = -WINDOW_SECONDS
        self._catalog = None if stored is None else Catalog(self.config, self.memory, stored.definitions)
        self.journal = None if self._catalog is None else self._catalog.journal
        self.store = None if self._catalog is None else OperationWriter(self._catalog)
        self.store_statistics = None if stored is None else StoreStatistics()
        self.nodes = self._create_nodes()
        self.freezes = self.nodes.freezes
        self._redirects = Redirects(self.nodes.queues)
        self.management = ManagementNode(self)

    def _create_nodes(self) -> NodeRegistry:
        return NodeRegistry(self.config, self, reads_prefixes=True)

    # --- called by the driver

    def recover(self, stored: StoredState) -> None:
        """Load the stored topology and messages."""
        assert self._catalog is not None
        self._catalog.attach(self.nodes, stored.definitions)
        Recovery(stored, self._catalog, self._redirects, self.settlement).run()
        move_topics(self.nodes)

    def accept(
        self,
        *,
        trusted: bool,
        identity: str | None = None,
        peer: str = "",
        certificate: Mapping[str, Any] | None = None,
        exposed: bool = False,
        role: str | None = None,
    ) -> ServerConnection:
        """Create a connection.

        Args:
            trusted: The peer is in this process.
            identity: A user name that needs no authentication.
            peer: The peer's address.
            certificate: The client certificate that TLS has verified.
            exposed: Third parties can read the traffic.
            role: The listener's role. Only routers use it.
        """
        sasl = self.authentication.create_sasl_server(
            trusted=trusted, identity=identity, certificate=certificate, exposed=exposed
        )
        engine = engine_class()(
            server=True,
            container_id=self.container_id,
            limits=self._engine_limits,
            backend=self._backend,
            sasl=sasl,
            **self._open_fields(),
        )
        connection = self.connection_class(self, engine, next(self._numbers), identity, peer)
        connection.is_trusted = trusted
        denials = self.denials
        denials.connections_processed += 1
        if len(self._connections) >= self.config.max_connections:
            denials.connection_denied(None)
            connection.reject_over_limit()
            return connection
        denials.connections_current += 1
        self._connections[connection] = None
        if self.tap is not None:
            self.tap.attach(connection)
        return connection

    def _open_fields(self) -> dict[str, Any]:
        """Return the limits and capabilities to announce in ``open``."""
        limits = self.config.limits
        return {
            "max_frame_size": limits.max_frame_size,
            "channel_max": limits.max_sessions - 1,
            "idle_timeout": limits.idle_timeout or None,
            "offered_capabilities": CAPABILITIES,
            "properties": product_properties(VERSION),
        }

    def step(self) -> list[ServerConnection]:
        """Dispatch from every queue that was woken (marked for dispatch). Return the connections with output."""
        now = self.now()
        self.jobs.run_batch()
        if self.store is not None and self.uploads.size:
            self.uploads.follow_store(self.store.unsynced_bytes)
        if self._unfinished:
            for queue in list(islice(self._unfinished, SCANS_PER_STEP)):
                del self._unfinished[queue]
                queue.wake()
        if self.freezes.unfinished:
            self.freezes.continue_draining()
        remaining = self._dead_letter(DEAD_LETTERS_PER_STEP)
        # Dispatch can wake a queue again, for example through a default outcome that requeues.
        budget = SCANS_PER_STEP * SCAN_BUDGET
        while self._dirty:
            budget = self._serve(now, budget)
            remaining = self._dead_letter(remaining)
        busy = [connection for connection in self.with_output if connection.engine.output_size or connection.closed]
        self.with_output.clear()
        return busy

    def _serve(self, now: float, budget: int) -> int:
        """Dispatch from the woken queues.

        ``budget`` limits the work that this step may still spend on searching for messages that match selectors. Return
        what is left of it.
        """
        dirty, self._dirty = self._dirty, []
        remaining = iter(dirty)
        try:
            for queue in remaining:
                if not (queue.deleted or queue.pauses):
                    share = min(SCAN_BUDGET, max(budget, 0))
                    serve(queue, now, share)
                    budget -= share - queue.scan_budget
        except Exception:
            for queue in remaining:  # they still count as woken, so waking them again would not list them
                self._dirty.append(queue)
            raise
        return budget

    def interrupted(self) -> None:
        """Rebuild the dispatch state, which a ``KeyboardInterrupt`` may have left inconsistent."""
        for queue in list(self.nodes.queues.values()):
            reset_dispatch(queue)

    @property
    def unfinished(self) -> bool:
        """Whether the last step deferred work, so that the driver must call another soon."""
        return bool(self._unfinished or self.freezes.unfinished or self.jobs or self.settlement.has_dead)

    def _dead_letter(self, limit: int) -> int:
        """Dead-letter up to ``limit`` messages and return the unused part of the limit."""
        dead = self.settlement.take_dead(limit)
        unused = limit - len(dead)
        if dead:
            self._move_dead(dead)
        return unused

    def _move_dead(self, dead: list[tuple[Queue, Entry, str, AmqpError | str | None]]) -> None:
        dead.reverse()
        while dead:  # popping frees each original before the next one is copied
            queue, entry, reason, error = dead.pop()
            queue.with_payload(entry, partial(self.nodes.dead_letter, queue, entry, reason, error))

    def tick(self, now: float) -> float | None:
        """Run expiry, delay and transaction timers. Return the next deadline on the broker's clock."""
        if self._timers.follow_clock(now):
            for queue in self.nodes.queues.values():
                if queue.schedule is not None:
                    queue.schedule.clock_set_back(now)
        return self._timers.fire_due(now)

    def close(self, reason: str = "the broker is shutting down") -> None:
        """Close all connections and finish outstanding work."""
        error = AmqpError("amqp:connection:forced", reason)
        self.freezes.stop()
        for connection in list(self._connections):
            connection.close(error)
        self.jobs.finish()
        self._dead_letter(maxsize)

    # --- administration

    def queue(self, name: str) -> QueueView:
        """Return a view of an existing queue."""
        queue = self.nodes.queues.get(name)
        if queue is None:
            raise InvalidDestinationError(f"there is no queue {name!r}")
        return QueueView(queue)

    def queues(self) -> list[QueueView]:
        """Return views of all queues, including temporary ones."""
        return [QueueView(queue) for queue in self.nodes.queues.values()]

    def declare_queue(self, name: str, **settings: Any) -> QueueView:
        """Create a queue, or replace the settings of an existing one."""
        declare = self.nodes.declare if self._catalog is None else self._catalog.declare_queue
        return QueueView(declare(name, settings))

    def delete_queue(self, name: str) -> None:
        """Delete a queue and its messages, and detach its links."""
        queue = self.nodes.queues.get(name)
        if queue is None:
            raise InvalidDestinationError(f"there is no queue {name!r}")
        self._redirects.forget(queue)
        self.nodes.delete(queue)

    def redirect(self, source: str, target: str) -> None:
        """Pair two queues so that messages sent to either go to the other."""
        self._redirects.begin(source, target)

    def end_redirect(self, source: str) -> int:
        """End a redirect and return how many messages moved back to the queue they were sent to."""
        return self._redirects.end(source)

    def exchange(self, name: str) -> ExchangeView:
        """Return a view of an existing exchange."""
        return ExchangeView(self._exchange(name))

    def exchanges(self) -> list[ExchangeView]:
        """Return views of all exchanges, including temporary topics."""
        return [ExchangeView(exchange) for exchange in self.nodes.exchanges]

    def declare_exchange(self, name: str, type: str, **settings: Any) -> ExchangeView:
        """Create an exchange, or replace the settings of an existing one."""
        is_new = isinstance(name, str) and self.nodes.exchanges.get(name) is None
        if is_new and self.store is not None:
            settings.setdefault("durable", True)
        exchange = self.nodes.exchanges.declare(name, type, settings)
        if is_new:
            move_topics(self.nodes)
        return ExchangeView(exchange)

    def delete_exchange(self, name: str) -> None:
        """Delete an exchange with its bindings and subscriptions, and detach its links."""
        exchange = self._exchange(name)
        self.nodes.exchanges.check_deletable(exchange)
        self.nodes.delete_exchange(exchange)

    def _exchange(self, name: str) -> Exchange:
        exchanges = self.nodes.exchanges
        return exchanges.nameless if name == NAMELESS else exchanges.require(name)

    def change_policy(self, settings: Mapping[str, Any]) -> None:
        """Change ``[policy]`` settings. Open connections keep their permissions.

        Raise ``ValueError`` listing all invalid settings.
        """
        config = replace(self.config, **self.admission.validate_changes(settings))
        self.config = self.admission.config = self.nodes.config = config

    def subscriptions(self) -> list[SubscriptionView]:
        """Return a snapshot of the topic subscriptions."""
        return [SubscriptionView(subscription) for subscription in self.nodes.subscriptions]

    def transactions(self) -> list[TransactionView]:
        """Return a snapshot of the open transactions."""
        now = self.now()
        return [
            TransactionView(transaction, connection, now)
            for connection in self._connections
            for transaction in connection.transactions.values()
        ]

    def connections(self) -> list[ConnectionView]:
        """Return a snapshot of the open connections."""
        return [ConnectionView(connection) for connection in self.opened_connections()]

    def estimated_blocks(self) -> int:
        """Estimate how many memory blocks (as in ``sys.getallocatedblocks``) the queues, messages and connections need.

        The caller treats blocks beyond this estimate as garbage.
        """
        queued = sum(_BLOCKS_PER_QUEUE + _BLOCKS_PER_MESSAGE * queue.depth for queue in self.nodes.queues.values())
        return queued + sum(connection.estimated_blocks() for connection in self._connections)

    # --- called by queues, nodes, links and connections

    def create_queue(self, name: str, settings: QueueSettings, owner: object) -> Queue:
        if self._catalog is None:
            return self.queue_class(name, settings, self, owner)
        return self._catalog.create_queue(self.stored_queue_class, name, settings, self, owner)

    @property
    def store_version(self) -> int:
        """A counter of the administrative changes to the store, such as declaring a queue.

        If it rises while a request is handled, the response must wait until the store has synced.
        """
        return 0 if self.journal is None else self.journal.version

    @property
    def max_message_size(self) -> int:
        """The largest message that the memory budget and the store can take, or 0 for no limit."""
        limit = min(self.memory.max_message_size, maxsize if self.store is None else MAX_STORED_MESSAGE)
        return 0 if limit == maxsize else limit

    def memory_used(self) -> int:
        """Return the bytes that are charged to the memory budget."""
        return sum(self._measure_memory()) + self.memory.held + self.uploads.size

    def _measure_memory(self) -> tuple[int, int]:
        """Return the bytes of the queued messages that exist only in memory, and those that the store cannot free."""
        queues = self.nodes.queues.values()
        queued = sum(queue.memory_size for queue in queues if queue.depth) - self.nodes.subscriptions.shared_size()
        if self.store is None:
            return queued + tracking_size(queues), 0
        return queued, self.store.memory_size + self.downloads.size

    def _measure_room(self) -> int:
        """Return the bytes of the budget that are free, not counting uploads."""
        memory = self.memory
        queued, store_overhead = self._measure_memory()
        return min(memory.limit, memory.process_limit - store_overhead) - queued - memory.held

    def check_memory(self, size: int, *, stored: bool) -> None:
        """Measure the memory in use, and raise ``Rejection`` if a message of ``size`` bytes does not fit.

        ``stored`` means that the message will be written to disk, so its body need not stay in memory.
        """
        memory = self.memory
        queued, store_overhead = self._measure_memory()
        queued += self.uploads.leader_size
        fits = memory.admit(size, queued, store_overhead, stored=stored)
        if self.journal is not None:
            self.journal.trim_cache()
        if not fits:
            reason = (
                f"the broker's memory is full: messages use {queued + memory.held + store_overhead} bytes "
                f"(counted per queue) and limits.max_memory is {memory.limit}; consume messages or raise the limit"
            )
            if not 0 <= self.now() - self._memory_logged_at < WINDOW_SECONDS:
                self._memory_logged_at = self.now()
                _log.warning("rejecting sends because %s", reason)
            raise Rejection(RESOURCE_LIMIT_EXCEEDED, reason)

    def wake(self, queue: Queue) -> None:
        self._dirty.append(queue)

    def resume(self, queue: Queue) -> None:
        self._unfinished[queue] = None

    def start_job(self, job: Job) -> None:
        self.jobs.start(job)

    def schedule(self, due: float, queue: Queue) -> None:
        self._timers.add(due, queue)

    def expired(self, queue: Queue, entry: Entry) -> None:
        self.nodes.forward_expired(queue, entry)

    def finish_dead_letters(self, queue: Queue) -> None:
        self._move_dead(self.settlement.take_dead_of(queue))

    def call_at(self, due: float, target: TimerTarget) -> None:
        """Call the target at time ``due``."""
        self._timers.add(due, target)

    def cancel_timers(self, target: TimerTarget) -> None:
        self._timers.cancel(target)

    def next_number(self) -> int:
        return next(self._numbers)

    def opened(self, connection: ServerConnection) -> None:
        self._containers.setdefault(connection.container_id, []).append(connection)

    def accepted_connections(self) -> list[ServerConnection]:
        return list(self._connections)

    def opened_connections(self) -> list[ServerConnection]:
        return [connection for group in self._containers.values() for connection in group]

    def connections_of(self, container_id: str) -> Iterable[ServerConnection]:
        return self._containers.get(container_id, ())

    def forget(self, connection: ServerConnection) -> None:
        """Unregister a connection that has ended."""
        if connection in self._connections:
            del self._connections[connection]
            self.denials.connections_current -= 1
            self.admission.release(connection)
        siblings = self._containers.get(connection.container_id)
        if siblings is not None and connection in siblings:
            siblings.remove(connection)
            if not siblings:
                del self._containers[connection.container_id]
