"""The threaded client's TCP transport, with optional proxy, TLS and WebSocket, and address helpers.

Plain TCP needs no lock. With a TLS or WebSocket *layer* (see `layers`), the reading thread can produce output too,
such as a pong, so a write lock keeps the output in order. The reader never waits for that lock; instead, the writer
checks for more output after releasing it.

The operating system can reuse a closed descriptor's number at once, and a thread still using it would read from an
unrelated file. ``close`` therefore shuts the socket down, which wakes such threads, and the last thread to stop using
the descriptor closes it.
"""

from __future__ import annotations

import errno
import os
import selectors
import socket
import ssl
import sys
import threading
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import IPv6Address, ip_address
from typing import Any

from jmsish._util.time import monotonic
from jmsish.drivers.threads import SpinWait, Wakeup
from jmsish.drivers.transports.base import InputPending, LayerError, ReadTimeout, SendBlocked, check_system_error
from jmsish.drivers.transports.layers import (
    LAYER_FAILURES,
    Layer,
    combine_layers,
    describe_failure,
    handshake_error_type,
    handshake_stage,
    layer_name,
)
from jmsish.drivers.transports.polling import ReadPoller, wait_writable
from jmsish.drivers.transports.proxy import ProxyFailure, ProxyTunnel
from jmsish.drivers.transports.tls import TlsCodec, TlsFailure
from jmsish.drivers.transports.websocket import WebSocketCodec
from jmsish.drivers.waiting import call_interruptibly
from jmsish.errors import ConnectionLostError
from jmsish.options import Proxy


def is_loopback(host: str) -> bool:
    """Return whether the host is 127.0.0.0/8, ``::1`` or ``localhost``, without resolving it.

    ``*.localhost`` and ``localhost.`` do not count. RFC 6761, 6.3 reserves them, but many resolvers send them to
    DNS.
    """
    host = host.strip("[]").partition("%")[0].lower()
    if host == "localhost":
        return True
    try:
        address = ip_address(host)
    except ValueError:
        return False
    if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
        return address.ipv4_mapped.is_loopback
    return address.is_loopback


AddressInfo = tuple[socket.AddressFamily, socket.SocketKind, int, str, Any]
"""One result of ``getaddrinfo``."""

REFUSALS_ARE_SLOW = sys.platform == "win32"

_READ_SIZE = 1 << 18

# Socket timeouts must fit into 31 bits of milliseconds.
_MAX_CONNECT_SECONDS = 24 * 86400.0

# Seconds after which a write fails if the peer reads nothing.
STALL_TIMEOUT = 60.0


def address_text(host: str, port: int) -> str:
    """Format ``host:port`` as in a URL, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def connect_tcp(
    host: str,
    port: int,
    *,
    timeout: float | None = None,
    ssl_context: ssl.SSLContext | None = None,
    server_hostname: str | None = None,
    websocket: WebSocketCodec | None = None,
    proxy: Proxy | None = None,
) -> SocketTransport:
    """Connect and complete the requested proxy, TLS and WebSocket handshakes within ``timeout`` seconds.

    Raises:
        ConnectionLostError: The attempt failed. The text names the address, the stage and the cause.
    """
    deadline = None if timeout is None else monotonic() + min(timeout, _MAX_CONNECT_SECONDS)
    peer = address_text(host, port)
    first_hop = address_text(proxy.host, proxy.port) if proxy is not None else peer
    address = (host, port) if proxy is None else (proxy.host, proxy.port)
    try:
        connected = call_interruptibly(lambda: connect_socket(*address, deadline), discard=lambda late: late.close())
        try:
            transport = SocketTransport(connected, peer)
        except BaseException:  # such as having no descriptors left for the wake-up
            connected.close()
            raise
    except (OSError, UnicodeError) as error:
        _check_connect_error(error)
        route = peer if proxy is None else f"{peer} through the proxy {first_hop}"
        raise ConnectionLostError(f"cannot connect to {route}: {describe_connect_error(error, timeout)}") from error
    layer: Layer | None = None
    try:
        if proxy is not None:
            transport.start_tunnel(ProxyTunnel(proxy, peer), deadline)
        layer = combine_layers(create_client_tls(ssl_context, server_hostname or host, peer), websocket)
        if layer is not None:
            transport.start_layer(layer, deadline)
    except (OSError, ConnectionLostError) as error:
        transport.close()
        cause = error if isinstance(error, OSError) else error.__cause__
        if not isinstance(cause, OSError):
            raise
        _check_connect_error(cause)
        stage = f"the proxy {first_hop}" if layer is None else handshake_stage(layer)
        reason = f"{stage}: {_describe_error(cause, timeout)}{advise_on_handshake(stage, cause)}"
        raise ConnectionLostError(f"cannot connect to {peer}: {reason}") from cause
    except BaseException:
        transport.close()
        raise
    return transport


def create_client_tls(context: ssl.SSLContext | None, server_hostname: str, peer: str) -> TlsCodec | None:
    """Create a TLS codec if there is a context. Raises ``ConnectionLostError`` for an invalid host name."""
    try:
        return None if context is None else TlsCodec(context, server_hostname=server_hostname)
    except (TlsFailure, ValueError) as failure:
        raise ConnectionLostError(f"cannot connect to {peer}: TLS: {failure}") from failure


def prefers_ipv4(host: str) -> bool:
    """Return whether to try the host's IPv4 address first, whatever the resolver's order.

    Windows resolves ``localhost`` to ``::1`` first, and takes two seconds to report that nothing listens there. The
    bundled broker listens on 127.0.0.1 by default.
    """
    return REFUSALS_ARE_SLOW and host.lower() == "localhost"


def resolve_host(host: str, port: int) -> list[AddressInfo]:
    """Return the results of ``getaddrinfo`` in the order in which to try them."""
    return sort_addresses(host, socket.getaddrinfo(host, port, type=socket.SOCK_STREAM))


def sort_addresses(host: str, addresses: Iterable[AddressInfo]) -> list[AddressInfo]:
    """Return the host's addresses in the order in which to try them."""
    return sorted(addresses, key=lambda each: prefers_ipv4(host) and each[0] != socket.AF_INET)


def time_for_address(deadline: float | None, now: float, untried: int) -> float | None:
    """Return one address's share of the remaining seconds, so that an unresponsive one cannot use them all."""
    return None if deadline is None else (deadline - now) / untried


def connect_socket(host: str, port: int, deadline: float | None) -> socket.socket:
    """Try the host's addresses in order and return the first socket that connects."""
    addresses = resolve_host(host, port)
    failure: OSError | None = None
    for index, (family, kind, protocol, _, address) in enumerate(addresses):
        remaining = time_for_address(deadline, monotonic(), len(addresses) - index)
        if remaining is not None and remaining <= 0:
            break
        try:
            sock = socket.socket(family, kind, protocol)
        except OSError as error:  # IPv6 may be disabled, which says nothing about the broker
            _check_connect_error(error)
            failure = failure or error
            continue
        try:
            sock.settimeout(remaining)
            sock.connect(address)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        except OSError as error:
            sock.close()
            _check_connect_error(error)
            failure = error
        else:
            return sock
    raise failure or TimeoutError("timed out")


def _check_connect_error(error: Exception) -> None:
    """Raise a signal handler's ``TimeoutError`` again. Only its text tells a blocking socket's own from that."""
    if type(error) is TimeoutError and error.args != ("timed out",):
        check_system_error(error)


def describe_connect_error(error: BaseException, timeout: float | None = None, stage: str = " (stage: connect)") -> str:
    """Describe the cause and stage of a failed connect attempt."""
    if isinstance(error, socket.gaierror):
        return f"the host name cannot be resolved ({error.strerror}; stage: resolve)"
    if isinstance(error, UnicodeError):
        return "invalid host name (stage: resolve)"
    if isinstance(error, ConnectionRefusedError):
        return f"Connection refused{stage}; is the broker running on that port?"
    # asyncio replaces strerror with its own text. On Windows, os.strerror does not know socket error numbers.
    if os.name == "posix" and isinstance(error, OSError) and error.errno and not isinstance(error, TimeoutError):
        hint = "; raise the limit with ulimit -n" if error.errno == errno.EMFILE else ""
        return f"{os.strerror(error.errno)}{stage}{hint}"
    return f"{_describe_error(error, timeout)}{stage}"


def advise_on_handshake(stage: str, error: BaseException) -> str:
    """Return advice to append to the error of a handshake. A plain port of Artemis never answers one for TLS."""
    is_unanswered = stage == "TLS" and isinstance(error, TimeoutError)
    return "; if the port has no TLS, use amqp:// or the broker's TLS port" if is_unanswered else ""


def _describe_error(error: BaseException, timeout: float | None = None) -> str:
    if isinstance(error, TimeoutError) and timeout is not None:
        return f"no answer within {timeout:g} s"
    if isinstance(error, OSError) and error.strerror:
        return error.strerror
    return str(error) or type(error).__name__


class SocketTransport:
    """A ``Transport`` over a connected socket."""

    __slots__ = (
        "_buffer",
        "_spin",
        "_closed",
        "_descriptor",
        "_early_data",
        "_ended",
        "_interrupted",
        "_is_mid_write",
        "_layer",
        "_write_lock",
        "_pid",
        "_poll",
        "_reading",
        "_socket",
        "_stalled_since",
        "_unsent",
        "_view",
        "_wakeup",
        "_writing",
        "peer",
        "stall_timeout",
        "read_data",
    )

    def __init__(self, connected: socket.socket, peer: str, *, stall_timeout: float = STALL_TIMEOUT) -> None:
        self.peer = peer
        self.read_data = False
        self.stall_timeout = stall_timeout
        connected.setblocking(False)
        self._socket = connected
        self._descriptor = connected.fileno()
        self._pid = os.getpid()
        self._wakeup = Wakeup()
        self._spin = SpinWait()
        self._poll = ReadPoller(self._descriptor, self._wakeup.fileno())
        # Reused for all reads, each of which touches only as many memory pages as its data fills.
        self._buffer = bytearray(_READ_SIZE)
        self._view = memoryview(self._buffer)
        self._layer: Layer | None = None
        self._write_lock = threading.Lock()  # used only with a layer
        self._early_data = b""  # input that came with the last handshake bytes; the next read returns it
        self._unsent: bytes | memoryview = b""  # remainder of a blocked send
        self._is_mid_write = False  # a layer's output is partly written; stays set if the rest is lost
        self._stalled_since = 0.0  # when a blocked write last made progress; 0 if no write is blocked
        self._ended = False
        self._closed = False
        self._interrupted = False
        self._reading = False  # the descriptor stays open while this or `_writing` is set
        self._writing = False

    @property
    def closed(self) -> bool:
        return self._closed

    def fileno(self) -> int:
        """Return the socket's descriptor, or -1 once it is closed."""
        return self._socket.fileno()

    # Sending.

    def send(self, data: bytes, deadline: float | None = None, yield_to_input: bool = False) -> None:
        self._writing = True
        try:
            if self._closed:
                raise ConnectionLostError(f"the connection to {self.peer} is closed")
            if self._layer is not None:
                self._send_through(self._layer, data, deadline, yield_to_input)
                return
            self._write(self._prepend_unsent(data) if self._unsent else data, deadline, yield_to_input)
        except LAYER_FAILURES as failure:
            text = f"the connection to {self.peer} failed: {describe_failure(failure)}"
            raise ConnectionLostError(text) from failure
        finally:
            self._writing = False
            if self._closed:
                self._release()

    def _prepend_unsent(self, data: bytes) -> bytes | memoryview:
        remaining, self._unsent = self._unsent, b""
        if not remaining:
            return data
        return b"".join((remaining, data)) if data else remaining

    def _send_through(self, layer: Layer, data: bytes, deadline: float | None, yield_to_input: bool) -> None:
        if data:
            layer.send(data)
        while layer.has_output or self._unsent:
            with self._write_lock:
                self._is_mid_write = True
                self._write(self._prepend_unsent(layer.take()), deadline, yield_to_input)
                self._is_mid_write = False

    def _write_layer_output(self, layer: Layer) -> None:
        """Write output that reading produced, such as a pong or a TLS alert, without blocking the reading thread."""
        while layer.has_output and self._write_lock.acquire(False):
            try:
                if self._is_mid_write and not self._unsent:
                    return  # the peer would take the output for the lost rest of a frame
                self._unsent = self._prepend_unsent(layer.take())
                with suppress(BlockingIOError):
                    self._unsent = self._unsent[self._socket.send(self._unsent) :]
                self._is_mid_write = bool(self._unsent)
            except OSError:
                return  # the next read reports the error
            finally:
                self._write_lock.release()

    def _write(self, data: bytes | memoryview, deadline: float | None = None, yield_to_input: bool = False) -> None:
        try:
            try:
                sent = self._socket.send(data)
            except BlockingIOError:
                sent = 0
            if sent:
                self._stalled_since = 0.0
            if sent < len(data):
                self._write_remaining(memoryview(data)[sent:], deadline, yield_to_input)
        except OSError as error:
            check_system_error(error)
            if self._closed:
                raise ConnectionLostError(f"the connection to {self.peer} was closed while sending") from error
            raise ConnectionLostError(f"the connection to {self.peer} failed: {_describe_error(error)}") from error

    def _write_remaining(self, data: memoryview, deadline: float | None, yield_to_input: bool) -> None:
        """Finish a partial write. Give up at ``deadline``, or if the peer reads nothing for ``stall_timeout``."""
        self._stalled_since = self._stalled_since or monotonic()
        while data:
            now = monotonic()
            stall = self._stalled_since + self.stall_timeout - now
            remaining = stall if deadline is None else min(stall, deadline - now)
            ready = wait_writable(self._socket, max(remaining, 0.0), yield_to_input)
            if not ready and remaining == stall:
                raise TimeoutError(errno.ETIMEDOUT, f"the peer has read nothing for {self.stall_timeout:g} s")
            if ready != selectors.EVENT_WRITE:
                self._unsent = data
                raise InputPending if ready else SendBlocked
            try:
                data = data[self._socket.send(data) :]
                self._stalled_since = monotonic()
            except BlockingIOError:
                pass
        self._stalled_since = 0.0

    # Receiving.

    def recv(self, timeout: float | None = None) -> bytes:
        return self._recv(None if timeout is None else monotonic() + timeout)

    def _recv(self, deadline: float | None) -> bytes:
        self._reading = True
        self.read_data = False
        try:
            while True:
                if self._early_data or self._ended or self._closed:
                    return self._take_early_data()
                self._wait(deadline)
                data = self._read()
                if data is not None:
                    return data
        finally:
            self._reading = False
            if self._closed:
                self._release()

    def recv_nowait(self) -> bytes | None:
        self._reading = True
        self.read_data = False
        try:
            if self._early_data or self._ended or self._closed:
                return self._take_early_data()
            return self._read()
        finally:
            self._reading = False
            if self._closed:
                self._release()

    def _take_early_data(self) -> bytes:
        data, self._early_data = self._early_data, b""
        return b"" if self._closed else data

    def _wait(self, deadline: float | None) -> None:
        """Wait for input or a wake-up. ``recv`` waits before it reads, because a response is rarely there yet."""
        ready = self._spin.poll(self._poll.poll)
        if not ready:
            ready = self._poll.poll(None if deadline is None else max(deadline - monotonic(), 0.0) * 1000)
        if not ready:
            raise ReadTimeout(f"timed out waiting for data from {self.peer}")
        if len(ready) > 1 or ready[0][0] != self._descriptor:
            self._wakeup.clear()
        if self._interrupted and not self._closed:
            self._interrupted = False
            raise ReadTimeout("interrupted")

    def _read(self) -> bytes | None:
        try:
            self.read_data = True
            size = self._socket.recv_into(self._view, _READ_SIZE)
        except BlockingIOError:
            self.read_data = False
            return None
        except OSError as error:
            check_system_error(error)
            self._ended = True
            if self._closed:
                return b""
            raise ConnectionLostError(f"the connection to {self.peer} failed: {_describe_error(error)}") from error
        if not size:
            self._ended = True
            return b""
        data = self._view[:size].tobytes()
        return data if self._layer is None else self._read_through(self._layer, data)

    def _read_through(self, layer: Layer, data: bytes) -> bytes | None:
        try:
            plain = layer.receive(data) or None
        except LAYER_FAILURES as failure:
            self._ended = True
            self._write_layer_output(layer)
            text = f"the connection to {self.peer} failed: {describe_failure(failure)}"
            raise LayerError(text) from failure
        self.read_data = plain is not None
        if layer.has_output:
            self._write_layer_output(layer)
        if layer.ended:
            self._ended = True
            return plain or b""
        return plain

    # Handshakes.

    def start_tunnel(self, tunnel: ProxyTunnel, deadline: float | None = None) -> None:
        """Perform the proxy handshake. Requires exclusive use of the transport."""
        try:
            self._write(tunnel.request, deadline)
            while not tunnel.established:
                data = self._recv(deadline)
                if not data:
                    raise ProxyFailure("the proxy ended the connection during the handshake")
                self._early_data = tunnel.receive(data)
        except ProxyFailure as failure:
            raise ConnectionLostError(f"cannot connect to {self.peer}: {failure}") from failure

    def start_layer(self, layer: Layer, deadline: float | None = None) -> None:
        """Perform the TLS or WebSocket handshake, or both. Requires exclusive use of the transport."""
        try:
            layer.start()
            while not layer.established:
                self._write(layer.take())
                data = self._recv(deadline)
                if not data:
                    raise handshake_error_type(layer)("the peer ended the connection during the handshake")
                self._early_data = layer.receive(data)
            self._write(layer.take())
        except LAYER_FAILURES as failure:
            with suppress(ConnectionLostError, *LAYER_FAILURES):
                self._write(layer.take())  # send the TLS alert or other error response to the peer
            raise ConnectionLostError(f"cannot connect to {self.peer}: {describe_failure(failure)}") from failure
        self._layer = layer

    # Closing.

    def interrupt(self) -> None:
        self._interrupted = True
        self._wakeup.set()

    def close(self) -> None:
        if self._closed:
            return
        if os.getpid() != self._pid:
            self._close_in_child()
            return
        # Inside an unfinished WebSocket frame, a close frame would become part of a message.
        if self._layer is not None and not (self._writing or self._is_mid_write):
            self._close_layer(self._layer)
        self._closed = True
        try:
            self._socket.shutdown(socket.SHUT_RDWR)
        except OSError:
            pass  # already disconnected
        self._wakeup.set()
        self._release()

    def _close_in_child(self) -> None:
        """Close a forked child's descriptors without a shutdown, because the parent still uses the connection."""
        # The layer is left alone too: a thread of the parent may have held its lock during the fork.
        self._closed = True
        self._socket.close()
        self._wakeup.close()

    def _close_layer(self, layer: Layer) -> None:
        try:
            layer.close()
            self._socket.send(layer.take())
        except (OSError, *LAYER_FAILURES):
            pass  # best effort

    def _release(self) -> None:
        """Close the descriptors unless a thread is still using them."""
        if not self._reading and not self._writing:
            self._socket.close()
            self._wakeup.close()

    def __repr__(self) -> str:
        state = "closed" if self._closed else "ended" if self._ended else "open"
        return f"<SocketTransport to {self.peer}, {state}{', ' + layer_name(self._layer) if self._layer else ''}>"
