"""The router's state machine: connections, addresses, routing table and timers, without I/O.

The driver, which does the I/O, runs a router as it runs a broker: it feeds bytes to the connections, calls
:meth:`RouterNode.step`, runs ``network_timers``, and opens the connections requested in ``dials``.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future
from dataclasses import replace
from itertools import count
from secrets import token_hex
from typing import Any
from urllib.parse import unquote, urlsplit

from jmsish._version import VERSION
from jmsish.broker.common.log_limiter import LogRateLimiter, shortened
from jmsish.broker.common.scheduler import NetworkTimers, TimerTarget
from jmsish.broker.config.remote_hosts import is_loopback_host
from jmsish.broker.links.authorization import ALWAYS_LOGGED, should_log
from jmsish.broker.management.views import ConnectionView
from jmsish.broker.router.address import Address
from jmsish.broker.router.connection import RouterConnection
from jmsish.broker.router.connectors import Connector, Dial
from jmsish.broker.router.egress import Egress
from jmsish.broker.router.link_routes import LinkRoutes, RelayConnector
from jmsish.broker.router.roles import CAPABILITIES, EDGE, INTER_ROUTER, NORMAL, identity_properties
from jmsish.broker.router.routing_table import ADDRESS, PREFIX, RoutingTable, join_key
from jmsish.broker.security.admission import Admission, Denials
from jmsish.broker.security.authentication import Authentication
from jmsish.broker.security.login import LoginConnection
from jmsish.broker.security.throttle import LoginThrottle
from jmsish.broker.server.base_connection import product_properties
from jmsish.codec.states import AmqpError
from jmsish.engine.connection import Engine
from jmsish.engine.selection import load_backend
from jmsish.engine.trace import engine_class
from jmsish.sasl.negotiation import SaslClient
lazy from jmsish.broker.config import BrokerConfig
lazy from jmsish.broker.router.interfaces import RouterLinkHost
lazy from jmsish.sasl.mechanisms import DeferredStep
lazy from jmsish.sasl.oauth import TokenAuthenticator

MAX_FRAME_SIZE = 1 << 14
"""Largest frame, in bytes. It also limits a selector on a link route, because an attach must fit into one frame."""
INCOMING_WINDOW = 1024
"""The incoming session window, in frames, for peers with the shared-window extension, as all jmsish peers have.

The extension (`engine.window_sharing`) lets large messages use only 384 KiB of the window, which bounds the
memory held for a stalled receiver.
"""
UNREAD_LIMIT = 1 << 16
"""A session window is not reopened while this many bytes of partly received messages wait to be forwarded."""
HIGH_WATER = 1 << 18
"""The driver stops collecting a connection's output while this many bytes are waiting to be written."""
MAX_REJECTION_REASONS = 1000
"""How many distinct reasons for rejecting a peer `RouterNode.log_rejected_peer` keeps a count for."""
MESSAGES_PER_STEP = 200
"""Waiting messages dispatched per step. It keeps a step to a few milliseconds, so that other work is not starved."""
CHANNEL_MAX = 65535
"""The highest channel number. It is the protocol's maximum, because each link between routers has its own session."""

_log = logging.getLogger("jmsish.broker")


class RouterNode:
    """One router of a network. All its timers wait for the network, so ``clock`` returns monotonic seconds."""

    def __init__(
        self,
        name: str,
        config: BrokerConfig,
        *,
        clock: Callable[[], float],
        authenticator: TokenAuthenticator | None = None,
        engine: str | None = None,
    ) -> None:
        self.name = name
        self.config = config
        self.router_id = config.router.id
        self.mode = config.router.mode
        self.now = clock
        self._backend = load_backend(engine)
        if config.queues or config.exchanges or config.bindings:
            _log.warning("router %r ignores the configured queues, exchanges and bindings: it stores no messages", name)
        self.routing_table: RoutingTable[RouterLinkHost] = RoutingTable(self.router_id)
        self.denials = Denials()
        self.log_limiter = LogRateLimiter()
        self.dials: list[Dial] = []
        """Connection attempts for the driver to start."""
        self.neighbours: dict[RouterConnection, None] = {}
        self.connectors: dict[str, Connector] = {}
        self.link_routes = LinkRoutes(self)
        self.authentication = Authentication(config.authentication, config.users, authenticator)
        self.login_throttle = LoginThrottle()
        self.auth_steps: list[tuple[LoginConnection, DeferredStep]] = []
        """Credential checks for the driver to run without holding the router's lock."""
        self.high_water = HIGH_WATER
        self.admission = Admission(config, self.denials)
        self._connections: dict[RouterConnection, None] = {}
        self._addresses: dict[str, Address] = {}
        self._scheduled: deque[Address] = deque()
        self._draining: list[Egress] = []
        self.with_output: dict[RouterConnection, None] = {}
        self.network_timers = NetworkTimers(clock)
        self._waiters: list[tuple[Callable[[], bool], Future[None]]] = []
        self._numbers = count(1)
        self._engine_limits = config.limits.engine_limits()
        self._rejections: dict[str, int] = {}  # Count per rejection reason, most recent last.

    # --- driver interface

    def accept(
        self,
        *,
        trusted: bool,
        identity: str | None = None,
        peer: str = "",
        certificate: Mapping[str, Any] | None = None,
        exposed: bool = False,
        role: str | None = None,
    ) -> RouterConnection:
        """Create an inbound connection, whose peer must connect in the listener's ``role``.

        Without a role, an in-process (``trusted``) peer may be a client or a router, and any other must be a client.
        """
        sasl = self.authentication.create_sasl_server(
            trusted=trusted, identity=identity, certificate=certificate, exposed=exposed
        )
        engine = self._engine(
            server=True, container_id=self.router_id, properties=product_properties(VERSION), sasl=sasl
        )
        listener_role = role or (None if trusted else NORMAL)
        connection = RouterConnection(
            self, engine, next(self._numbers), identity=identity, peer=peer, listener_role=listener_role
        )
        connection.is_trusted = trusted
        self.denials.connections_processed += 1
        if len(self._connections) >= self.config.max_connections:
            self.denials.connection_denied(None)
            connection.reject_over_limit()
            return connection
        return self._add(connection)

    def connect_out(
        self, connector: Connector | RelayConnector, peer: str, *, container_id: str | None = None
    ) -> RouterConnection:
        """Create an outbound connection and start its handshake."""
        url = urlsplit(connector.url)
        username, password = (None if part is None else unquote(part) for part in (url.username, url.password))
        capability = CAPABILITIES.get(connector.role)
        engine = self._engine(
            server=False,
            container_id=container_id or self.router_id,
            hostname=url.hostname,
            offered_capabilities=() if capability is None else (capability,),
            sasl=SaslClient(
                username=username,
                password=password,
                exposed=self._is_exposed(url.scheme, url.hostname),
                layered=url.scheme == "amqps",
            ),
            properties={},
        )
        connection = RouterConnection(self, engine, next(self._numbers), peer=peer, connector=connector)
        engine.open()
        connection.schedule_output()
        return self._add(connection)

    def _is_exposed(self, scheme: str, host: str | None) -> bool:
        """Return whether a password would cross the network unencrypted without ``allow_cleartext``."""
        return scheme == "amqp" and not (is_loopback_host(host or "") or self.config.authentication.allow_cleartext)

    def _engine(self, *, properties: dict[Any, Any], **options: Any) -> Engine:
        limits = self.config.limits
        engine = engine_class()(
            max_frame_size=min(MAX_FRAME_SIZE, limits.max_frame_size),
            channel_max=CHANNEL_MAX,
            idle_timeout=limits.idle_timeout or None,
            opening_timeout=limits.opening_timeout or None,
            limits=self._engine_limits,
            backend=self._backend,
            properties={**properties, **identity_properties(self.router_id, self.mode)},
            incoming_window=INCOMING_WINDOW,
            **options,
        )
        engine.unread_limit = UNREAD_LIMIT
        return engine

    def _add(self, connection: RouterConnection) -> RouterConnection:
        self._connections[connection] = None
        self.denials.connections_current += 1
        return connection

    def step(self) -> list[RouterConnection]:
        """Dispatch waiting messages and return the connections that have output."""
        budget = MESSAGES_PER_STEP
        while self._scheduled and budget > 0:
            budget -= self._scheduled.popleft().dispatch(budget) + 1
        draining, self._draining = self._draining, []
        for egress in draining:
            if egress.address.is_idle:
                egress.drained()
            else:
                self._draining.append(egress)
        for neighbour in list(self.neighbours):
            if neighbour.control_sender is not None:
                neighbour.control_sender.send_updates()
        if self._waiters:
            self._check_waiters()
        connections, self.with_output = self.with_output, {}
        return [connection for connection in connections if connection.engine.output_size or connection.closed]

    @property
    def unfinished(self) -> bool:
        """Whether the last step left work for the next."""
        return bool(self._scheduled)

    def interrupted(self) -> None:
        """Rebuild the dispatch schedule, which a KeyboardInterrupt may have left inconsistent."""
        self._scheduled.clear()
        for address in list(self._addresses.values()):
            address.interrupted()

    def tick(self, now: float) -> None:
        """Do nothing, because a router neither delays nor expires messages."""

    def close(self, reason: str = "the router is shutting down") -> None:
        """Close all connectors and connections."""
        for connector in list(self.connectors.values()):
            connector.close()
        error = AmqpError("amqp:connection:forced", reason)
        for connection in list(self._connections):
            connection.close(error)

    # --- application interface

    def add_connector(self, name: str, url: str, role: str) -> Connector:
        """Add a connector and start connecting."""
        if name in self.connectors:
            raise ValueError(f"connector {name!r} already exists")
        connector = self.connectors[name] = Connector(self, name, url, role)
        connector.on_timer(self.now())
        return connector

    def dial(self, connector: Connector | RelayConnector) -> None:
        """Request a connection attempt from the driver."""
        self.dials.append(Dial(connector, connector.url))

    def unused_connector_name(self) -> str:
        """Return an unused connector name."""
        return next(name for number in count(1) if (name := f"connector-{number}") not in self.connectors)

    def watch(self, condition: Callable[[], bool]) -> Future[None]:
        """Return a future that completes when ``condition``, checked after each step, is true."""
        done: Future[None] = Future()
        self._waiters.append((condition, done))
        return done

    def _check_waiters(self) -> None:
        """Complete the futures whose condition holds, and drop cancelled ones."""
        waiting = []
        for condition, done in self._waiters:
            if condition():
                if done.set_running_or_notify_cancel():
                    done.set_result(None)
            elif not done.cancelled():
                waiting.append((condition, done))
        self._waiters = waiting

    def estimated_blocks(self) -> int:
        """Estimate how many blocks of Python's memory allocator the router's connections and links need."""
        return sum(connection.estimated_blocks() for connection in self._connections)

    def connections(self) -> list[ConnectionView]:
        """Return views of the open connections."""
        return [ConnectionView(each) for each in self.opened_connections()]

    def opened_connections(self) -> list[RouterConnection]:
        return [each for each in self._connections if each.engine.local_open]

    def change_policy(self, settings: Mapping[str, Any]) -> None:
        """Update ``[policy]`` settings for new connections. Raises ValueError listing all invalid settings."""
        self.config = self.admission.config = replace(self.config, **self.admission.validate_changes(settings))

    def reaches(self, name: str) -> bool:
        """Return whether the address has a receiver anywhere in the network."""
        return self.routing_table.distance(ADDRESS + name) is not None

    # --- used by connections and links

    def address(self, name: str, *, is_multicast: bool = False) -> Address:
        """Return the address, creating it if necessary."""
        address = self._addresses.get(name)
        if address is None:
            multicast = is_multicast or self.is_multicast(name)
            address = self._addresses[name] = Address(self, name, is_multicast=multicast)
        elif is_multicast:
            address.is_multicast = True
        return address

    def is_multicast(self, name: str) -> bool:
        """Return whether the configuration makes the address multicast."""
        return any(name.startswith(prefix) for prefix in self.config.multicast)

    def is_link_routed(self, name: str) -> bool:
        return self.link_routes.broker_for(name) is not None

    def find_address(self, name: str) -> Address | None:
        """Return the address if a link of this router uses it."""
        return self._addresses.get(name)

    def address_names(self) -> Iterable[str]:
        """Return the addresses that links of this router use."""
        return self._addresses.keys()

    def new_dynamic_name(self) -> str:
        """Generate a unique name for a dynamic address."""
        return f"temp.{self.router_id}.{token_hex(12)}"

    def remove_if_unused(self, address: Address) -> None:
        """Remove the address if it has no senders or receivers."""
        if not address.receivers and not address.branches and self._addresses.get(address.name) is address:
            del self._addresses[address.name]

    @property
    def uplink(self) -> RouterConnection | None:
        """On an edge router, the connection to its interior router; otherwise None."""
        return next((each for each in self.neighbours if each.neighbour_role == EDGE and each.connector), None)

    def routes_changed(self, keys: Iterable[str], *, connection_lost: bool = False) -> None:
        """Notify the addresses and link routes affected by changed routing table keys."""
        for key in keys:
            if key[:1] == ADDRESS:
                address = self._addresses.get(key[1:])
                if address is not None:
                    address.routes_changed(connection_lost=connection_lost)
            elif key[:1] == PREFIX and self.routing_table.distance(key) is not None:
                self.link_routes.prefix_added(key)

    def admit(self, connection: RouterConnection, role: str) -> bool:
        """Apply the policy to a client or edge router, and close the connection if it is rejected.

        The permissions are fixed for the life of the connection. Interior routers trust each other.
        """
        if role == INTER_ROUTER:
            return True
        remote = connection.engine.remote
        error = self.admission.admit(connection, None if remote is None else remote.hostname)
        if error is not None:
            connection.refuse_open(error)
        return error is None

    def log_rejected_peer(self, connection: RouterConnection, text: str) -> None:
        """Log a rejected peer. Per reason, only the first ten, the 100th, the 1,000th and so on are logged."""
        times = self._rejections.pop(text, 0) + 1
        if len(self._rejections) >= MAX_REJECTION_REASONS:
            del self._rejections[next(iter(self._rejections))]
        self._rejections[text] = times
        if not should_log(times):
            return
        more = f" ({times} times; further occurrences are logged less often)" if times >= ALWAYS_LOGGED else ""
        peer = connection.peer or "its peer"
        _log.warning("router %r is closing the connection with %s: %s%s", self.router_id, peer, text, more)

    def log_rejected_link(self, connection: RouterLinkHost, address: str, error: AmqpError | None) -> None:
        """Log that a neighbour rejected or ended a link to an address that it advertised."""
        text = "%r is not accepting messages from router %r for %r: %s"
        reason = "it ended the link" if error is None else error
        # A plain detach can follow a size violation that was already reported.
        level = logging.INFO if error is None else logging.WARNING
        _log.log(level, text, connection, self.router_id, shortened(address), shortened(str(reason)))

    def forget(self, connection: RouterConnection) -> None:
        """Remove an ended connection and the routes learned from it."""
        if self._connections.pop(connection, connection) is None:
            self.denials.connections_current -= 1
        self.admission.release(connection)
        if connection in self.neighbours:
            del self.neighbours[connection]
            if connection.neighbour is not None and connection.connector is None:
                self.routing_table.remove_local(
                    join_key(connection.neighbour_role, connection.neighbour.id, self.router_id)
                )
            self.routes_changed(self.routing_table.remove_neighbour(connection), connection_lost=True)

    def wake(self, address: Address) -> None:
        self._scheduled.append(address)

    def schedule_drain(self, egress: Egress) -> None:
        """Complete the link's drain once its address has no dispatch pending."""
        self._draining.append(egress)

    def call_at(self, due: float, target: TimerTarget) -> None:
        self.network_timers.add(due, target)

    def cancel_timers(self, target: TimerTarget) -> None:
        self.network_timers.cancel(target)
