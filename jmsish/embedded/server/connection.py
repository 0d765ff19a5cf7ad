"""The broker's end of a TCP connection, with its optional TLS or WebSocket *layer* (see `transports.layers`)."""

from __future__ import annotations

import logging
import socket
import threading
from collections import deque
from collections.abc import Callable
from typing import Protocol

from jmsish._util.time import monotonic
from jmsish.drivers.threads import log_exception
from jmsish.drivers.transports.base import LOW_WATER
from jmsish.drivers.transports.layers import LAYER_FAILURES, Layer, describe_failure, layer_name
from jmsish.drivers.transports.tcp import is_loopback
from jmsish.embedded.server.driver import BrokerDriver
from jmsish.embedded.server.scheduler import NON_BLOCKING, ConnectionEntry, RoundRobin

_log = logging.getLogger("jmsish.broker")

# Bytes to read or write per system call.
CHUNK_SIZE = 1 << 18

# Seconds to keep reading and discarding input after the broker ends a connection. Closing a socket with unread input
# sends a reset, which could discard the final frames before the peer reads them.
LINGER = 1.0

# A thread other than the I/O thread writes to a socket itself only if the last direct write was this many seconds ago.
# Otherwise it leaves the write to the I/O thread, which combines several.
MIN_WRITE_INTERVAL = 0.0005

# Default seconds allowed for the TLS and WebSocket handshakes.
HANDSHAKE_TIMEOUT = 15.0

# Default seconds after which a peer that reads nothing is disconnected.
STALL_TIMEOUT = 60.0


class Reactor(Protocol):
    """The I/O thread, as a connection sees it. Only ``post`` and ``is_current`` are thread-safe."""

    driver: BrokerDriver
    buffer: memoryview
    layer_reads: RoundRobin
    stall_timeout: float
    """Seconds after which a peer that reads nothing is disconnected; 0 disables the timeout."""

    def post(self, action: Callable[[], None]) -> None:
        """Run ``action`` in the I/O thread's next iteration."""

    def is_current(self) -> bool:
        """Return whether the caller is the I/O thread."""

    def call_later(self, seconds: float, action: Callable[[], None]) -> None:
        """Run ``action`` in the I/O thread after a delay."""

    def watch(self, outlet: SocketOutlet, *, reading: bool, writing: bool) -> None:
        """Set the events to wait for."""

    def opened(self, outlet: SocketOutlet) -> None:
        """Record that the peer has completed the AMQP open handshake."""

    def forget(self, outlet: SocketOutlet) -> None:
        """Stop tracking a closed connection."""


class SocketOutlet:
    """Serves one socket: passes its input to the broker's driver and, as an ``Outlet``, writes the broker's output.

    The I/O thread reads the socket. Whichever thread ran the broker and produced the output writes it.

    Writers queue their data, try the write lock, and check the queue again after releasing it. A response therefore
    leaves without a thread switch. The I/O thread takes over when the socket is full, and batches rapid writes from
    ``vm://`` client threads, which cuts their cost from about 10 to 4 µs per message.
    """

    __slots__ = (
        "_blocked",
        "_broken",
        "_reading_paused",
        "_closed",
        "_ended",
        "_finished",
        "_eof",
        "_awaiting_open",
        "_entry",
        "_layer",
        "_pending",
        "_posted",
        "_progress",
        "_reactor",
        "_role",
        "_socket",
        "_stall_timer_set",
        "_unsent",
        "_write_lock",
        "_last_write",
        "consumed",
        "delivered",
        "paused",
        "peer",
    )

    def __init__(
        self, reactor: Reactor, accepted: socket.socket, peer: str, layer: Layer | None, role: str | None = None
    ) -> None:
        self.delivered = 0
        self.consumed = 0
        self.paused = False
        self.peer = peer
        self._reactor = reactor
        self._socket = accepted
        self._layer = layer
        self._role = role
        self._entry: ConnectionEntry | None = None
        self._pending: deque[bytes] = deque()
        self._unsent: bytes | memoryview = b""  # remainder of a partial write
        self._write_lock = threading.Lock()  # held only over non-blocking sends
        self._blocked = False  # the socket is full
        self._ended = False  # the broker will produce no more output
        self._finished = False  # all output is written and the write side is shut down
        self._reading_paused = False  # set until the driver has processed the input already read (the backlog)
        self._eof = False
        self._broken = False  # the socket has failed
        self._closed = False
        self._awaiting_open = True
        self._stall_timer_set = False
        # Total bytes written. The stall and linger timers compare it to see whether the peer is still reading.
        self._progress = 0
        self._last_write = 0.0  # time of the last direct write
        self._posted = False  # a flush is queued in the I/O thread

    def fileno(self) -> int:
        return self._socket.fileno()

    @property
    def host(self) -> str:
        """The peer's host, used for fair scheduling."""
        return self.peer.rpartition(":")[0]

    def start(self) -> None:
        """Start serving the socket. Runs in the I/O thread."""
        self._watch()
        if self._layer is None:
            self._open()

    def _open(self) -> None:
        layer = self._layer
        secure = layer is not None and layer.is_secure
        self._entry = self._reactor.driver.open(
            self,
            trusted=False,
            peer=self.peer,
            certificate=layer.peer_certificate() if layer is not None else None,
            exposed=not secure and not is_loopback(self.host),
            resume=self.resume,
            role=self._role,
        )

    @property
    def in_handshake(self) -> bool:
        """Whether TLS or WebSocket is still being negotiated. The broker sees the connection only afterwards."""
        return self._entry is None

    # Outlet interface.

    def deliver(self, data: bytes) -> None:
        self.delivered += len(data)
        self._pending.append(data)
        if self._awaiting_open and self._entry is not None and self._entry.connection.is_open:
            self._awaiting_open = False
            self._reactor.post(lambda: self._reactor.opened(self))

    def end(self) -> None:
        self._ended = True

    def wake(self) -> None:
        now = monotonic()
        if now - self._last_write > MIN_WRITE_INTERVAL or self._ended or self._reactor.is_current():
            self._last_write = now
            self.flush()
        elif not self._posted:
            self._posted = True
            self._reactor.post(self._flush_posted)
        if self._ended:
            self._reactor.post(self._linger)

    def _flush_posted(self) -> None:
        self._posted = False  # clear first, so that later output posts another flush
        self.flush()

    # Writing (any thread).

    def flush(self) -> None:
        """Write queued output, unless another thread is writing or the socket is full."""
        while self._has_output() and not self._blocked:
            taken: list[bool] = []  # records the result of acquire even if Ctrl-C arrives; see NON_BLOCKING
            try:
                taken.extend(map(self._write_lock.acquire, NON_BLOCKING))
                if not taken[0]:
                    return
                if not self._closed:
                    self._write()
            finally:
                if taken and taken[0]:
                    self._write_lock.release()

    def _has_output(self) -> bool:
        if self._closed or self._broken:
            return False
        if self._pending or self._unsent or (self._ended and not self._finished):
            return True
        return self._layer is not None and self._layer.has_output

    def _write(self) -> None:
        try:
            while True:
                ended = self._ended  # read before taking the output, so that the end cannot overtake the final data
                if not (self._unsent or self._prepare_chunk()):
                    break
                sent = self._socket.send(self._unsent)
                self._progress += sent
                self._unsent = memoryview(self._unsent)[sent:] if sent < len(self._unsent) else b""
            if ended and not self._finished:
                self._finish()
        except BlockingIOError:
            self._blocked = True
            self._reactor.post(self._watch)
        except (OSError, *LAYER_FAILURES) as error:
            self._fail(error)
        except BaseException as interrupt:
            self._fail(interrupt)  # an unknown amount was written, so the stream cannot continue
            raise
        if self.paused and self.delivered - self.consumed <= LOW_WATER and self._entry is not None:
            # None tells the driver to resume the output that it paused. It is only queued here, because the caller runs
            # the driver after flushing all outlets.
            self._reactor.driver.enqueue(self._entry, None)

    def _prepare_chunk(self) -> bool:
        """Encode the next batch of output into ``_unsent`` and return whether there is any."""
        pending = self._pending
        parts: list[bytes] = []
        size = 0
        while pending and size < CHUNK_SIZE:
            parts.append(pending.popleft())
            size += len(parts[-1])
        data = parts[0] if len(parts) == 1 else b"".join(parts)
        self.consumed += size
        if self._layer is not None:
            if data:
                self._layer.send(data)
            data = self._layer.take()
        self._unsent = data
        return bool(data)

    def _finish(self) -> None:
        """Shut down the write side and keep reading."""
        self._finished = True
        if self._layer is not None:
            self._layer.close()
            try:
                self._socket.send(self._layer.take())
            except BlockingIOError:
                pass  # best effort
        self._socket.shutdown(socket.SHUT_WR)

    def _fail(self, error: BaseException) -> None:
        """Report a failed socket to the broker as end of input, and have the I/O thread close it."""
        if self._broken:
            return
        self._broken = True
        _log.debug("the connection from %s failed: %s", self.peer, str(error))
        self._pending.clear()
        if self._entry is not None:
            self._reactor.driver.enqueue(self._entry, b"")
        self._reactor.post(self.close)

    # Event handling (I/O thread).

    def _watch(self) -> None:
        if not self._closed:
            reading = not (self._eof or self._reading_paused or self._has_unread())
            self._reactor.watch(self, reading=reading, writing=self._blocked)
            if self._blocked and not self._stall_timer_set and self._reactor.stall_timeout:
                self._stall_timer_set = True
                self._start_stall_timer()

    def _start_stall_timer(self) -> None:
        progress = self._progress
        self._reactor.call_later(self._reactor.stall_timeout, lambda: self._check_stall(progress))

    def _check_stall(self, before: int) -> None:
        if self._closed or not self._blocked:
            self._stall_timer_set = False
        elif self._progress != before:
            self._start_stall_timer()
        else:
            text = f"the peer has read nothing for {self._reactor.stall_timeout:g} s"
            _log.warning("dropping the connection from %s: %s", self.peer, text)
            self._fail(TimeoutError(text))

    def writable(self) -> None:
        self._blocked = False
        self.flush()
        self._watch()

    def resume(self) -> None:
        """Resume reading now that all earlier input is processed. Called from any thread, under the broker lock."""
        if self._reading_paused:
            self._reactor.post(self._resume_reading)

    def _resume_reading(self) -> None:
        self._reading_paused = False
        self._continue_reading()

    def _has_unread(self) -> bool:
        """Return whether the layer still buffers input, which must be handled before reading more."""
        return self._layer is not None and self._layer.unread and not self._ended

    def _continue_reading(self) -> None:
        """Continue with input that was held back. An unexpected error closes the connection."""
        try:
            if not self._closed and self._has_unread():
                self.readable()
            self._watch()
        except Exception:
            log_exception(_log, "internal error while serving %s", self)
            self.close()

    def readable(self) -> None:
        backlog = None if self._entry is None else self._entry.backlog  # another thread may reset it to None
        if backlog is not None and backlog.chunks:
            # Stop reading until the driver has processed the earlier input. Check again after setting the flag: if the
            # driver emptied the backlog just before, its call to `resume` did nothing.
            self._reading_paused = True
            if backlog.chunks:
                self._watch()
                return
            self._reading_paused = False
        if self._has_unread():
            self._on_data(b"")
            return
        try:
            size = self._socket.recv_into(self._reactor.buffer)
        except BlockingIOError, InterruptedError:
            return
        except OSError as error:
            self._fail(error)
            return
        if not size:
            self._eof = True
            self._end_of_input()
        elif not self._ended:
            self._on_data(bytes(self._reactor.buffer[:size]))

    def _on_data(self, data: bytes) -> None:
        if self._layer is not None:
            try:
                data = self._layer.receive(data)
                if self._layer.established and self._entry is None:
                    self._open()
            except LAYER_FAILURES as failure:
                self._layer_failed(failure)
                self._ended = True  # send only the layer's error alert
                self._end_of_input()
                self.wake()
                return
            self.flush()
        if data and self._entry is not None:
            self._reactor.driver.enqueue(self._entry, data)
        if self._has_unread():
            self._watch()
            self._reactor.layer_reads.schedule(self._continue_reading)
        if self._layer is not None and self._layer.ended:
            self._reactor.watch(self, reading=False, writing=self._blocked)
            self._eof = True
            self._end_of_input()

    def _layer_failed(self, failure: Exception) -> None:
        _log.info("the connection from %s failed: %s", self.peer, describe_failure(failure))

    def _end_of_input(self) -> None:
        """Handle end of input. The broker may still have output to send."""
        self._watch()  # a socket at EOF stays readable, which would spin the selector
        if self._entry is not None:
            self._reactor.driver.enqueue(self._entry, b"")
        if self._entry is None or self._ended:
            self._linger()

    def _linger(self) -> None:
        """Close the socket once the peer has closed its side, or after ``LINGER`` seconds."""
        if self._reading_paused:
            self._reading_paused = False  # drain the input to avoid a reset
            self._watch()
        if self._eof and (self._finished or self._broken or self._entry is None):
            self.close()
        else:
            progress = self._progress
            self._reactor.call_later(LINGER, lambda: self._end_linger(progress))

    def _end_linger(self, progress: int) -> None:
        if not self._finished and self._progress != progress:
            self._linger()  # the peer is still reading
        else:
            self.close()

    def close(self) -> None:
        if self._closed:
            return
        self._reactor.watch(self, reading=False, writing=False)
        with self._write_lock:
            self._closed = True
            self._pending.clear()
            self.consumed = self.delivered
            self._socket.close()
        self._reactor.forget(self)
        if self._entry is not None:
            self._reactor.driver.enqueue(self._entry, b"")

    def disown(self) -> None:
        """Close a forked child's copy of the socket without sending anything."""
        self._closed = True
        self._pending.clear()
        self._socket.close()

    def __repr__(self) -> str:
        return f"<connection from {self.peer}{', ' + layer_name(self._layer) if self._layer else ''}>"
