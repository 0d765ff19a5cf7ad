"""A broker's listening sockets, and the I/O thread that serves them and their connections.

Each iteration reads every ready socket with no lock held and runs the broker once for the whole batch. It then serves a
few *pending* connections (accepted, but not yet opened by AMQP), the actions queued with ``post``, and timers.
"""

from __future__ import annotations

import errno
import heapq
import logging
import selectors
import socket
import ssl
import sys
import threading
from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import count

from jmsish._util.time import monotonic
from jmsish.drivers.forks import brokers
from jmsish.drivers.reentry import SERVING_BROKER, thread_states
from jmsish.drivers.threads import SpinWait, Wakeup, log_exception, start_daemon
from jmsish.drivers.transports.layers import combine_layers
from jmsish.drivers.transports.tcp import address_text
from jmsish.drivers.transports.tls import TlsCodec
from jmsish.drivers.transports.websocket import WebSocketCodec
from jmsish.embedded.server.accept import PendingConnections, PrioritySelector, Selectable
from jmsish.embedded.server.connection import CHUNK_SIZE, HANDSHAKE_TIMEOUT, STALL_TIMEOUT, SocketOutlet
from jmsish.embedded.server.driver import BrokerDriver
from jmsish.embedded.server.scheduler import NEVER, SLICE, RoundRobin
from jmsish.errors import IllegalStateError, JMSError, ResourceAllocationError

_log = logging.getLogger("jmsish.broker")

# Run the broker after this many reads (about 0.5 ms), so that the first sockets do not wait for the last.
_READ_BATCH = 32

# Seconds to back off after an error that would recur at once, such as running out of descriptors.
_ERROR_PAUSE = 0.2

# Minimum seconds between warnings that peers can trigger.
_WARNING_INTERVAL = 10.0

# Selectors reject very long timeouts.
_MAX_WAIT = 86400.0

# Seconds that peers get to read the final frames and close when the broker stops.
_STOP_GRACE = 0.5

#: On Windows, ``select`` fails with more than 512 sockets, which would stall every connection. 0 means no limit.
MAX_SOCKETS = 500 if sys.platform == "win32" else 0


class Listener:
    """A listening socket of a broker.

    Attributes:
        host: The host name or address it listens on.
        port: The bound port. If port 0 was requested, this is the one that the system chose.
    """

    def __init__(
        self,
        reactor: SocketReactor,
        listening: socket.socket,
        host: str,
        tls: ssl.SSLContext | Callable[[], ssl.SSLContext] | None,
        websocket: Callable[[], WebSocketCodec] | None = None,
        role: str | None = None,
    ):
        self.host = host
        self.port: int = listening.getsockname()[1]
        self._reactor = reactor
        self._socket = listening
        self._tls = tls
        self._websocket = websocket
        self._role = role
        self._closed = False

    @property
    def url(self) -> str:
        """The URL that clients connect to."""
        scheme = ("amqp" if self._websocket is None else "amqpws") + ("" if self._tls is None else "s")
        return f"{scheme}://{address_text(self.host, self.port)}"

    @property
    def role(self) -> str:
        """``"normal"`` for clients; on a router also ``"inter-router"`` or ``"edge"``."""
        return self._role or "normal"

    @property
    def closed(self) -> bool:
        """Whether ``close`` has been called."""
        return self._closed

    def close(self) -> None:
        """Stop accepting connections. Existing connections stay open. Safe to call twice."""
        if not self._closed:
            self._closed = True
            self._reactor.drop(self)

    def fileno(self) -> int:
        return self._socket.fileno()

    def readable(self) -> None:
        """Accept one connection. Called by the I/O thread."""
        self._reactor.refresh()
        try:
            accepted, address = self._socket.accept()
        except BlockingIOError, InterruptedError, ConnectionAbortedError:
            return
        except OSError as error:
            if not self._closed:
                self._on_accept_error(error)
            return
        peer = address_text(address[0], address[1])
        try:
            if self._reactor.make_room(address[0]):
                self._admit(accepted, address[0], peer)
            else:
                accepted.close()
        except Exception:  # one bad connection must not close the listener
            log_exception(_log, "%s cannot serve the connection from %s", self.url, peer)
            accepted.close()

    def writable(self) -> None:
        """Do nothing: a listening socket is never watched for writing."""

    def _on_accept_error(self, error: OSError) -> None:
        self._reactor.warn("%s cannot accept connections: %s", self.url, error.strerror)
        if error.errno in (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM):
            self._reactor.pause(self, _ERROR_PAUSE)

    def _admit(self, accepted: socket.socket, host: str, peer: str) -> None:
        try:
            accepted.setblocking(False)
            accepted.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            # An authenticated client may delay its open indefinitely, and has no AMQP heartbeats until then.
            accepted.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            context = self._tls() if callable(self._tls) else self._tls
            tls = None if context is None else TlsCodec(context, server_side=True)
            layer = combine_layers(tls, None if self._websocket is None else self._websocket())
        except (OSError, ssl.SSLError) as error:
            self._reactor.warn("%s cannot serve the connection from %s: %s", self.url, peer, error)
            accepted.close()
            return
        self._reactor.admit(SocketOutlet(self._reactor, accepted, peer, layer, self._role), host)

    def close_socket(self) -> None:
        self._socket.close()

    def __repr__(self) -> str:
        return f"<Listener {self.url}{', closed' if self._closed else ''}>"


class SocketReactor:
    """A broker's I/O loop. It runs in a daemon thread, started for the first socket."""

    def __init__(
        self,
        driver: BrokerDriver,
        refresh: Callable[[], None] | None = None,
        *,
        pending: PendingConnections[SocketOutlet] | None = None,
        handshake_timeout: float | None = None,
        stall_timeout: float | None = None,
    ) -> None:
        """Create the reactor.

        ``refresh`` runs before each accept, to reload changed files. Timeouts are in seconds; 0 disables one and
        None selects the default.
        """
        self.driver = driver
        self._refresh = refresh
        self.handshake_timeout = HANDSHAKE_TIMEOUT if handshake_timeout is None else handshake_timeout
        self.stall_timeout = STALL_TIMEOUT if stall_timeout is None else stall_timeout
        self._pending: PendingConnections[SocketOutlet] = PendingConnections() if pending is None else pending
        self._handshake_timer_set = False
        self._quiet_until = 0.0
        self.buffer = memoryview(bytearray(CHUNK_SIZE))  # shared by all reads
        self.layer_reads = RoundRobin(self.post)
        self._spin = SpinWait()
        self._selector = PrioritySelector()
        self._wakeup = Wakeup()
        self._woken = False
        self._posted: deque[Callable[[], None]] = deque()
        self._timers: list[tuple[float, int, Callable[[], None]]] = []
        self._sequence = count()
        self._listeners: set[Listener] = set()
        self._outlets: set[SocketOutlet] = set()
        self._thread: threading.Thread | None = None
        self._ident = 0
        self._stop_at: float | None = None
        self._backlog_delay: float | None = None  # seconds until the driver needs `process_backlog` again
        driver.on_backlog = self._wake
        driver.io_pending = self._io_pending
        brokers.add(self)

    # Thread-safe methods.

    def listen(
        self,
        host: str,
        port: int,
        tls: ssl.SSLContext | Callable[[], ssl.SSLContext] | None = None,
        websocket: Callable[[], WebSocketCodec] | None = None,
        role: str | None = None,
    ) -> Listener:
        """Listen on the first usable address of ``host``. Port 0 picks a free port.

        ``tls`` is a context or a function that returns one, and ``websocket`` is a function that returns a codec. The
        functions are called for each new connection.
        """
        self._check_running()
        listener = Listener(self, _bind(host, port), host, tls, websocket, role)
        try:
            self.start()
        except ResourceAllocationError:
            listener.close_socket()
            raise
        self._listeners.add(listener)  # at once, so that other threads know the address when this call returns
        self.post(partial(self._watch, listener))
        try:
            self._check_running()
        except IllegalStateError:
            listener.close()  # a concurrent stop may have missed this listener
            raise
        return listener

    def _check_running(self) -> None:
        if self._stop_at is not None:
            raise IllegalStateError(f"the broker {self.driver.name!r} is stopped")

    def start(self) -> None:
        """Start the I/O thread if it is not running."""
        if self._thread is None:
            name = f"jmsish-broker-{self.driver.name}-io"
            self._thread = start_daemon(_log, self._run, name)
            if self._thread is None:
                raise ResourceAllocationError(f"cannot start thread {name!r}")
            self.driver.delegate_timers(self._wake)

    def post(self, action: Callable[[], None]) -> None:
        try:
            self._posted.append(action)
            # The I/O thread checks the queue before it waits, so it need not wake itself.
            if not self._woken and not self.is_current():
                self._woken = True
                self._wakeup.set()
        except BaseException:
            self._wakeup.set()  # an interrupt may have left `_woken` set without a wake-up
            raise

    def _wake(self) -> None:
        if not self.is_current():
            self.post(_noop)

    def _io_pending(self) -> bool:
        """Return whether a socket or a posted action is waiting. If so, the driver interrupts its work on backlogs."""
        return bool(self._posted) or bool(self._selector.select(0))

    def is_current(self) -> bool:
        return threading.get_ident() == self._ident

    def drop(self, listener: Listener) -> None:
        """Close a listener and wait until its port is free."""
        done = threading.Event()

        def drop() -> None:
            self._selector.watch(listener, 0, pending=False)
            listener.close_socket()
            self._listeners.discard(listener)
            done.set()

        self.post(drop)
        if self._thread is not None and self._thread is not threading.current_thread():
            while self._thread.is_alive() and not done.wait(1):
                pass
            if not done.is_set():
                listener.close_socket()  # the I/O thread has already exited

    def close_listeners(self) -> None:
        for listener in list(self._listeners):
            listener.close()

    def stop(self) -> None:
        """Give peers a short time to read their final frames, then close all sockets."""
        self.close_listeners()
        self._stop_at = monotonic() + _STOP_GRACE
        thread = self._thread
        if thread is None:
            self._close_all()
        else:
            self.post(_noop)
            thread.join(5)

    def disown(self) -> None:
        """Close a forked child's copies of the sockets, which would otherwise keep the parent's connections alive.

        Selector registrations are shared with the parent, so nothing may be unregistered.
        """
        self._thread, self._ident, self._stop_at = None, 0, 0.0
        self._selector.close()
        self._wakeup.close()
        for listener in self._listeners:
            listener.close_socket()
        for outlet in self._outlets:
            outlet.disown()
        for collection in (self._listeners, self._outlets, self._posted, self._timers):
            collection.clear()

    # I/O thread only.

    def refresh(self) -> None:
        """Reload changed files before a connection is accepted."""
        if self._refresh is not None:
            try:
                self._refresh()
            except Exception:
                log_exception(_log, "cannot check for changed configuration files")

    def _watch(self, listener: Listener) -> None:
        if listener in self._listeners:  # it may have been closed meanwhile
            self._selector.watch(listener, selectors.EVENT_READ, pending=False)

    def make_room(self, host: str) -> bool:
        """Return whether a connection from ``host`` may be accepted, evicting a pending one if necessary."""
        if MAX_SOCKETS and len(self._outlets) + len(self._listeners) >= MAX_SOCKETS:
            self.warn("rejected a connection from %s: this platform is limited to %d sockets", host, MAX_SOCKETS)
            return False
        evicted = self._pending.choose_eviction(host)
        if isinstance(evicted, SocketOutlet):
            self.warn("too many pending connections (max_opening): closing the one from %s", evicted.peer)
            evicted.close()
        elif evicted is False:
            self.warn("too many pending connections from %s (max_opening_per_host): rejecting a new one", host)
        return evicted is not False

    def warn(self, text: str, *args: object) -> None:
        """Log a rate-limited warning, so that peers cannot flood the log."""
        now = monotonic()
        if now >= self._quiet_until:
            self._quiet_until = now + _WARNING_INTERVAL
            _log.warning(text, *args)

    def admit(self, outlet: SocketOutlet, host: str) -> None:
        """Serve an accepted connection, which counts as pending until it opens."""
        self._pending.add(outlet, host, monotonic())
        if not self._handshake_timer_set:
            self._expire_handshakes()
        self.serve(outlet)

    def serve(self, outlet: SocketOutlet) -> None:
        """Start I/O on an inbound or outbound connection."""
        self._outlets.add(outlet)
        try:
            outlet.start()
        except Exception as error:
            is_bug = not isinstance(error, (OSError, JMSError))
            _log.warning("cannot serve the connection from %s: %s", outlet.peer, error, exc_info=is_bug)
            outlet.close()

    def watch(self, outlet: SocketOutlet, *, reading: bool, writing: bool) -> None:
        events = (selectors.EVENT_READ if reading else 0) | (selectors.EVENT_WRITE if writing else 0)
        self._selector.watch(outlet, events, pending=outlet in self._pending)

    def _expire_handshakes(self) -> None:
        """Close connections whose TLS or WebSocket handshake has timed out. One timer covers them all."""
        self._handshake_timer_set = bool(self._pending) and self.handshake_timeout > 0
        if not self._handshake_timer_set:
            return
        for connection in self._pending.accepted_before(monotonic() - self.handshake_timeout):
            if connection.in_handshake:
                connection.close()
        self.call_later(min(self.handshake_timeout / 4, 1.0), self._expire_handshakes)

    def opened(self, outlet: SocketOutlet) -> None:
        self._pending.discard(outlet)
        self._selector.promote(outlet)

    def forget(self, outlet: SocketOutlet) -> None:
        self._outlets.discard(outlet)
        self._pending.discard(outlet)

    def pause(self, listener: Listener, seconds: float) -> None:
        """Suspend accepting on a listener."""
        self._selector.watch(listener, 0, pending=False)
        self.call_later(seconds, partial(self._watch, listener))

    def call_later(self, seconds: float, action: Callable[[], None]) -> None:
        heapq.heappush(self._timers, (monotonic() + seconds, next(self._sequence), action))

    def _run(self) -> None:
        self._ident = threading.get_ident()
        thread_states().current.duty = SERVING_BROKER
        try:
            self._loop()
        except BaseException as error:
            self._stop_at = 0.0
            self.driver.fail(error)
        finally:
            self._close_all()

    def _loop(self) -> None:
        self._selector.watch(self._wakeup, selectors.EVENT_READ, pending=False)
        while self._stop_at is None or (self._outlets and monotonic() < self._stop_at):
            try:
                self._run_once()
            except Exception:
                # Probably from an application's clock or log handler. Retry after a pause.
                self._backlog_delay = _ERROR_PAUSE
                log_exception(_log, "internal error in the I/O thread of broker %r", self.driver.name)

    def _run_once(self) -> None:
        timeout = self._timeout()
        ready = self._spin.poll(self._selector.select) if timeout != 0 else []
        ready = ready or self._selector.select(timeout)
        has_pending = False
        for number, (key, mask) in enumerate(ready, 1):
            if key.data is self._selector:
                has_pending = True
            else:
                self._handle(key.data, mask)
            if number % _READ_BATCH == 0:
                self.driver.pump_briefly()
        if has_pending:
            self._serve_pending()
        self._woken = False  # clear first, so that a later post wakes the thread again
        self._run_due()
        self._backlog_delay = self.driver.process_backlog()

    def _handle(self, selectable: Selectable, mask: int) -> None:
        try:
            if mask & selectors.EVENT_READ:
                selectable.readable()
            if mask & selectors.EVENT_WRITE:
                selectable.writable()
        except Exception:
            log_exception(_log, "internal error while serving %s", selectable)
            selectable.close()

    def _serve_pending(self) -> None:
        """Serve at least one pending connection, and more for up to ``SLICE`` seconds."""
        self.driver.pump_briefly()
        end = monotonic() + SLICE
        for selectable, mask in self._selector.ready_pending():
            self._handle(selectable, mask)
            self.driver.pump_briefly()
            if monotonic() >= end:
                break

    def _run_due(self) -> None:
        for _ in range(len(self._posted)):
            self._run_action(self._posted.popleft())
        now = monotonic()
        while self._timers and self._timers[0][0] <= now:
            self._run_action(heapq.heappop(self._timers)[2])

    def _run_action(self, action: Callable[[], None]) -> None:
        try:
            action()
        except Exception:
            log_exception(_log, "internal error in the I/O thread of broker %r", self.driver.name)

    def _timeout(self) -> float:
        if self._posted:
            return 0.0
        if self._backlog_delay is not None:
            return self._backlog_delay
        deadlines = [self.driver.due, self._timers[0][0] if self._timers else NEVER]
        if self._stop_at is not None:
            deadlines.append(self._stop_at)
        return min(max(min(deadlines) - monotonic(), 0.0), _MAX_WAIT)

    def _close_all(self) -> None:
        while self._posted:
            self._run_action(self._posted.popleft())
        for listener in list(self._listeners):
            listener.close_socket()
        for outlet in list(self._outlets):
            outlet.close()
        self._selector.close()
        self._wakeup.close()


def _bind(host: str, port: int) -> socket.socket:
    endpoint = address_text(host, port)
    failure: Exception | None = None
    try:
        addresses = socket.getaddrinfo(host or None, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    except (OSError, UnicodeError) as error:
        raise ResourceAllocationError(f"cannot listen on {endpoint}: {error}") from error
    for family, kind, protocol, _, address in addresses:
        listening = socket.socket(family, kind, protocol)
        try:
            if sys.platform != "win32":
                # Allow a restart during TIME_WAIT. On Windows this option would let two brokers share a port.
                listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listening.bind(address)
            listening.listen(1024)
            listening.setblocking(False)
            return listening
        except OSError as error:
            listening.close()
            failure = error
    reason = getattr(failure, "strerror", failure)
    raise ResourceAllocationError(f"cannot listen on {endpoint}: {reason}; choose another address or port") from failure


def _noop() -> None:
    pass
