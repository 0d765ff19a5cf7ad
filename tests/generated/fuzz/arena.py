"""An in-memory broker with fuzzed connections and one well-behaved client.

Runs are deterministic: time is simulated and the broker's random ids are replaced by a counter. A finding is an
exception or internal error in the broker, a hang, a leaked resource, or any effect on the well-behaved client.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from time import thread_time
from typing import Any
from unittest.mock import patch

from jmsish.codec.conditions import INTERNAL_ERROR
from jmsish.engine import connection as engine_module
from tests.generated.fuzz.bystander import Bystander
from tests.generated.fuzz.cpu_limit import limit_cpu_time, raising_hangs
from tests.generated.fuzz.frame_specs import IssuedIds
from tests.generated.fuzz.inspection import Finding, configuration, sweep
from tests.generated.fuzz.transcript import Step
from tests.support.broker.world import World

HANG_SECONDS = 30.0
"""CPU seconds after which a step counts as hung."""
MIN_MAX_FRAME_SIZE = 512
DECLARED, LEASE = b"\x00\x53\x33", b"lease-"


def signature_of(error: BaseException) -> str:
    """Identify a failure by its type and innermost jmsish frames, to group duplicates."""
    frames = []
    traceback = error.__traceback__
    while traceback is not None:
        code = traceback.tb_frame.f_code
        if "jmsish" in code.co_filename and "/tests/" not in code.co_filename:
            frames.append(f"{code.co_filename.rpartition('jmsish/')[2]}:{code.co_name}")
        traceback = traceback.tb_next
    label = f"{type(error).__name__}: {error}" if isinstance(error, Finding) else type(error).__name__
    return " < ".join([label, *reversed(frames[-4:])])


@contextmanager
def instrumented() -> Iterator[None]:
    """Re-raise internal errors, interrupt hung steps and make generated ids deterministic."""
    numbers = count(1)
    fail = engine_module.Engine.fail

    def failing(engine: Any, condition: str, description: str) -> None:
        if condition == INTERNAL_ERROR:
            error = sys.exc_info()[1]
            if error is not None:
                raise error
            raise Finding(description)
        fail(engine, condition, description)

    def token(size: int) -> bytes:
        return next(numbers).to_bytes(size, "big")

    with (
        raising_hangs(),
        patch.object(engine_module.Engine, "fail", failing),
        patch("jmsish.broker.links.coordinator.token_bytes", token),
        patch("jmsish.broker.nodes.registry.token_hex", lambda size: token(size).hex()),
    ):
        yield


class FuzzedConnection:
    """A fuzzed connection and the ids that the broker has issued to it."""

    def __init__(self, connection: Any) -> None:
        self.connection = connection
        self.known = IssuedIds()
        self.disconnected = False
        self.bytes_received = 0

    def inspect_output(self, data: bytes) -> None:
        """Check the broker's output and collect the transaction and lease ids in it."""
        self.bytes_received += len(data)
        self.check_frames(data)
        offset = data.find(DECLARED)
        while offset >= 0:
            found = data[offset + 3 : offset + 60]
            start = found.find(b"\xa0")
            if 0 < start < 8:
                self.known.txns.append(found[start + 2 : start + 2 + found[start + 1]])
            offset = data.find(DECLARED, offset + 3)
        offset = data.find(LEASE)
        while offset >= 0:
            digits = data[offset + 6 : offset + 16]
            end = next((index for index, byte in enumerate(digits) if not 48 <= byte <= 57), len(digits))
            self.known.leases.append("lease-" + digits[:end].decode())
            offset = data.find(LEASE, offset + 6)

    def check_frames(self, data: bytes) -> None:
        """Check that the output consists of complete frames within the peer's size limit."""
        pos, limit = 0, max(self.connection.engine.max_frame_out, MIN_MAX_FRAME_SIZE)
        while pos < len(data):
            if data[pos : pos + 4] == b"AMQP":
                pos += 8
                continue
            size = int.from_bytes(data[pos : pos + 4], "big")
            if not 8 <= size <= limit or pos + size > len(data):
                raise Finding(f"invalid frame of {size} bytes (the limit is {limit})")
            pos += size


class Arena(World):
    """Executes transcript steps against a broker."""

    def __init__(self, variant: int = 0) -> None:
        """Create a broker with the configuration that ``variant`` selects."""
        super().__init__(configuration(variant))
        self.fuzzed_connections: dict[int, FuzzedConnection] = {}
        self.steps: list[Step] = []
        """The steps since the last sweep."""
        self.longest = 0.0
        """CPU seconds of the longest step."""
        self.ended: Counter[str] = Counter()
        """The number of ended connections by error condition."""
        self.bystander = Bystander(self)

    # --- Steps

    def play(self, step: Step) -> None:
        """Record and execute a step."""
        self.steps.append(step)
        verb, *parts = step
        limit_cpu_time(HANG_SECONDS)
        started = thread_time()
        getattr(self, "_" + verb)(*parts)
        self.longest = max(self.longest, thread_time() - started)
        limit_cpu_time(0)

    def _accept(self, number: int, trusted: bool) -> None:
        self.fuzzed_connections[number] = FuzzedConnection(
            self.broker.accept(trusted=trusted, peer=f"attacker-{number}")
        )

    def _receive(self, number: int, data: bytes) -> None:
        fuzzed = self.fuzzed_connections.get(number)
        if fuzzed is not None and not fuzzed.disconnected:
            fuzzed.connection.receive(data)
            self.broker.step()

    def _take(self, number: int) -> None:
        fuzzed = self.fuzzed_connections.get(number)
        if fuzzed is not None and not fuzzed.disconnected:
            for _ in range(3):
                data = fuzzed.connection.take_output()
                fuzzed.inspect_output(data)
                self.broker.step()
                if not data:
                    break
            if fuzzed.connection.closed:
                self.disconnect(number)

    def disconnect(self, number: int) -> None:
        """Drop a fuzzed connection."""
        fuzzed = self.fuzzed_connections.pop(number, None)
        if fuzzed is not None:
            fuzzed.disconnected = True
            error = fuzzed.connection.engine.error
            self.ended["without an error" if error is None else error.condition] += 1
            fuzzed.connection.receive_eof()
            fuzzed.connection.take_output()
            self.broker.step()

    _eof = disconnect

    def advance_time(self, seconds: float) -> None:
        """Advance both clocks, in increments short enough for heartbeats to keep peers alive."""
        while seconds > 0:
            increment = min(seconds, 20.0)
            seconds -= increment
            self.clock.now += increment
            self.monotonic += increment
            self.broker.tick(self.clock.now)
            self.broker.network_timers.fire_due(self.clock.now)
            for peer in self.peers:
                peer.engine.tick(self.monotonic)
            self.run()
            for fuzzed in list(self.fuzzed_connections.values()):
                fuzzed.connection.tick(self.monotonic)
            for peer in self.peers:
                peer.connection.tick(self.monotonic)
            self.run()

    # Steps are dispatched by name; see `transcript`.
    _pass = advance_time

    def _look(self) -> None:
        self.bystander.work()

    def _sweep(self) -> None:
        sweep(self)
        self.steps.clear()
