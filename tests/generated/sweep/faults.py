"""A proxy that counts AMQP frames, and disturbs each connection at a chosen one."""

import asyncio
import logging
from collections import Counter
from contextlib import suppress
from typing import NamedTuple

from jmsish.codec import decode

HOST = "127.0.0.1"
UP = "up"
DOWN = "down"

KINDS = {
    "cut": "the frame is dropped, and the connection ends",
    "after": "the frame is delivered, and the connection ends at once",
    "half": "like cut, but the broker notices only after the client has reconnected",
    "hole": "nothing more arrives, until a timeout ends the connection",
    "stall": "this direction pauses until calls have timed out, and then delivers everything",
    "slow": "like stall, but it ends when a commit has given up on its sends, and still waits for the rollback",
}
_PAUSES = {"stall": 1.2, "slow": 0.95}  # As multiples of the calls' timeout.
_HALF_OPEN_SECONDS = 0.15
_DISCHARGE = b"\x00\x53\x77\x00\x53\x32"  # The descriptors of an amqp-value section, and of its content.
_ACCEPTED, _TRANSACTIONAL_STATE = 0x24, 0x34
_PERFORMATIVES = dict(enumerate("open begin attach flow transfer disposition detach end close".split(), 0x10))

_log = logging.getLogger("sweep")


class Fault(NamedTuple):
    """A fault at a connection's frame `number`, counted from 1. The direction `UP` leads to the broker."""

    kind: str
    direction: str
    number: int

    @classmethod
    def parse(cls, text):
        kind, direction, number = text.split(":")
        if kind not in KINDS or direction not in (UP, DOWN):
            raise ValueError(text)
        return cls(kind, direction, int(number))

    @property
    def causes_timeouts(self):
        return self.kind == "hole" or self.kind in _PAUSES

    def __str__(self):
        return f"{self.kind}:{self.direction}:{self.number}"


def split_frames(buffer):
    """Remove and yield the complete frames and protocol headers."""
    while len(buffer) >= 8:
        size = 8 if buffer.startswith(b"AMQP") else int.from_bytes(buffer[:4], "big")
        if len(buffer) < size:
            return
        frame = bytes(buffer[:size])
        del buffer[:size]
        yield frame


def _name_of(frame):
    if len(frame) == 8:
        return "header" if frame.startswith(b"AMQP") else "heartbeat"
    return _PERFORMATIVES.get(frame[10], "sasl")


def _is_commit(transfer):
    _, is_discharge, fields = transfer.partition(_DISCHARGE)
    return is_discharge and not any(decode(fields, 0)[0][1:])  # The second field is `fail`.


def _count_accepted_sends(disposition):
    is_receiver, first, last, _, state, *_ = (*decode(disposition, 11)[0], None, None, None)
    if not is_receiver or state is None or state.descriptor != _TRANSACTIONAL_STATE:
        return 0
    is_accepted = any(outcome is not None and outcome.descriptor == _ACCEPTED for outcome in state.value[1:])
    return (last or first) - first + 1 if is_accepted else 0


class Proxy:
    """Applies a *plan*, which has one fault for each successive connection. `accept` is its protocol factory."""

    def __init__(self, broker_port, plan=(), timeout=None):
        self.broker_port = broker_port
        self.plan = plan
        self.timeout = timeout
        self.connections = []
        self.fired = []
        self.commits = 0
        self.accepted_sends = 0
        """How many sends in transactions the broker has accepted."""
        self.stays_down = False
        """Whether to refuse new connections."""

    def accept(self):
        number = len(self.connections)
        fault = self.plan[number] if number < len(self.plan) else None
        self.connections.append(ProxiedConnection(self, Fault("cut", UP, 1) if self.stays_down else fault))
        return self.connections[-1].ends[UP]

    @property
    def is_idle(self):
        return all(end.is_lost for connection in self.connections for end in connection.ends.values())

    @property
    def attached(self):
        """The links that the client has attached on its newest connection, as pairs of a role and an address."""
        return list(self.connections[-1].links.values())

    def close(self):
        for connection in self.connections:
            for end in connection.ends.values():
                if end.transport is not None:
                    end.transport.close()


class _End(asyncio.Protocol):
    """The socket from which the frames of one direction are read."""

    def __init__(self, connection, direction):
        self._connection = connection
        self._direction = direction
        self.transport = None
        self.input = bytearray()
        self.is_paused = False
        self.is_lost = False

    def connection_made(self, transport):
        self.transport = transport
        self._connection.forward(UP)

    def data_received(self, data):
        self.input += data
        self._connection.forward(self._direction)

    def connection_lost(self, error):
        self.is_lost = True
        self._connection.forward(self._direction)

    def write(self, frames):
        if frames and not self.transport.is_closing():
            self.transport.write(b"".join(frames))

    def shut_down(self):
        # A close could reset the connection, and so discard frames that count as delivered.
        if not self.transport.is_closing():
            with suppress(OSError):
                self.transport.write_eof()


class ProxiedConnection:
    def __init__(self, proxy, fault):
        self._proxy = proxy
        self._loop = asyncio.get_running_loop()
        self._is_silent = False
        self._has_ended = False
        self.fault = fault
        self.counts = Counter()
        self.links = {}
        self.ends = {direction: _End(self, direction) for direction in (UP, DOWN)}
        connecting = self._loop.create_connection(lambda: self.ends[DOWN], HOST, proxy.broker_port)
        self._connecting = self._loop.create_task(connecting)

    def forward(self, direction):
        source = self.ends[direction]
        sink = self.ends[DOWN if direction == UP else UP]
        if self._has_ended or source.is_paused or sink.transport is None:
            return
        if not self._is_silent:
            self._pass_frames(direction, source, sink)
        if source.is_lost and not source.is_paused:
            self.cut()

    def _pass_frames(self, direction, source, sink):
        frames = []
        for frame in split_frames(source.input):
            name = _name_of(frame)
            if name != "heartbeat":
                if self.fault is not None and self.fault[1:] == (direction, self.counts[direction] + 1):
                    sink.write([*frames, frame] if self.fault.kind == "after" else frames)
                    source.input[:0] = frame
                    self._fire(name)
                    return
                self.counts[direction] += 1
                _log.info("%s %d %s", direction, self.counts[direction], name)
            if direction == UP and name in ("attach", "detach"):
                self._track_link(name, frame)
            if direction == UP and name == "transfer" and _is_commit(frame):
                self._proxy.commits += 1
            if direction == DOWN and name == "disposition":
                self._proxy.accepted_sends += _count_accepted_sends(frame)
            frames.append(frame)
        sink.write(frames)

    def _track_link(self, name, frame):
        channel = frame[6:8]
        fields = decode(frame, 11)[0]
        if name == "detach":
            self.links.pop((channel, fields[0]), None)
            return
        _, handle, is_receiver, _, _, source, target, *_ = fields
        terminus = source if is_receiver else target
        address = terminus.value[0] if terminus is not None and terminus.value else None
        if address != "/management":  # The client keeps these links to RabbitMQ for itself.
            self.links[channel, handle] = ("receiver" if is_receiver else "sender", address)

    def _fire(self, name):
        fault = self.fault
        self.fault = None
        self._proxy.fired.append(fault)
        _log.info("%s at %s", fault, name)
        if fault.kind in _PAUSES:
            self.ends[fault.direction].is_paused = True
            self._loop.call_later(self._proxy.timeout * _PAUSES[fault.kind], self.resume, fault.direction)
        elif fault.kind == "hole":
            self._is_silent = True
        else:
            self.cut(_HALF_OPEN_SECONDS if fault.kind == "half" else 0)

    def resume(self, direction):
        self.ends[direction].is_paused = False
        self.forward(direction)

    def cut(self, broker_delay=0):
        if not self._has_ended:
            self._has_ended = True
            self.links.clear()
            self.ends[UP].shut_down()
            self._loop.call_later(broker_delay, self.ends[DOWN].shut_down)
