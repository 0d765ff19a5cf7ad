"""Incidents beside a target that takes messages slowly or not at all. They check how soon a message or a stop ends.

Their bounds count *turns* of the target's reader, and not seconds. In a turn, the reader makes room for one message if
the target is full, and then sleeps. A worker that is short of CPU time leaves the room unused, which costs it no turn.
"""

import math
import time
from contextlib import contextmanager

import jmsish
from tests.generated.accounting.deployment import has_stopped
from tests.generated.accounting.incidents import Incident
from tests.support.app import TIMEOUT, take_bodies, wait_for
from tests.support.worker_time import WorkerTime

CAPACITY = 2
TURN_SECONDS = 0.05
MAX_TURNS = 30
STOP_TIMEOUT = 6 * TURN_SECONDS  # so a stop may last for five send timeouts
LONG_FREEZE_SECONDS = 32  # beyond the send timeout, and long enough to expose a wait that doubles with each try
MAX_TURNS_AFTER_FREEZE = 200


class BackPressure(Incident):
    """Runs on a bundled broker of its own, because that grants credit for single messages."""

    def __init__(self, broker, api, flow, options):
        self._broker = broker
        profile = {"profile": "solace"} if options.get("profile") == "rabbitmq" else {}
        super().__init__(broker.listen().url, ("in", "out", "dead"), api, flow, options | profile, is_real=False)
        self._target = broker.declare_queue("out", max_messages=CAPACITY, overflow="block")
        connection = self.enter_context(jmsish.connect(broker.url))
        self._reader = connection.create_session().create_consumer("out", prefetch=0)
        self._outputs = []

    def slow_stop(self):
        """A stop ends although the target goes on taking messages, and the next worker finishes the rest in order."""
        units = 1 if self._flow["concurrency"] == 1 else 20
        grouped = [f"grouped {number}" for number in range(10)]
        self.send(*grouped, group="customer")
        self._fill(150)
        self._bodies += grouped
        worker = self._create_worker(lambda body: None, {"send_timeout": STOP_TIMEOUT}, concurrency=units)
        with self._running(worker):
            self._read_until(lambda: len(self._calls) >= 3 * units)  # as many as can await a shared commit
            is_in_time = self._read_until(lambda: has_stopped(worker), MAX_TURNS)
            assert is_in_time, f"a stop still went on after {MAX_TURNS} turns of the target's reader"
        outputs = self._finish()
        assert [body for body in dict.fromkeys(outputs) if body in grouped] == grouped, f"reordered: {outputs}"

    def paused_message(self):
        """A message whose dependency was down for one call then waits for room like any other."""
        unlucky = "10"

        def act(body):
            if body == unlucky and self._calls.count(unlucky) == 1:
                raise jmsish.DependencyDown

        def end_pause():
            clock.jump_to(clock.now() + 1)
            time.sleep(2 * TURN_SECONDS)  # lets the second call find the target full
            return self._calls.count(unlucky) > 1

        self._fill(150)
        worker = self._create_worker(act, backoff=1, max_backoff=1, max_pause=None)
        clock = WorkerTime(worker)  # it stands still after the second call, so a second pause would never end
        with self._running(worker):
            self._read_until(lambda: unlucky in self._calls)
            self._read_until(end_pause)
            is_in_time = self._read_until(lambda: unlucky in self._finished, MAX_TURNS)
            assert is_in_time, f"a message that had paused once still waited after {MAX_TURNS} turns of the reader"
        self._finish()

    def freeze(self):
        """Messages go on soon after the end of a freeze of their target, however long that has lasted."""
        behind = self._broker.declare_queue("behind")
        self._broker.declare_exchange("gate", type="fanout").bind(behind.name)
        self.target = "gate/key"
        worker = self._create_worker(lambda body: None)
        with self._running(worker):
            with self._broker.freeze("gate", max_hold=LONG_FREEZE_SECONDS + TIMEOUT):
                self._fill(5)
                wait_for(lambda: self._calls)
                # The other commits wait for the broker's answer, so only a shared commit has to try again.
                has_units = self._flow["concurrency"] > 1
                is_shared = worker.health.transactional and has_units and self._flow["batch_size"] == "shared"
                time.sleep(LONG_FREEZE_SECONDS if is_shared else 1)
            for _ in range(MAX_TURNS_AFTER_FREEZE):
                if len(self._finished) == len(self._bodies):
                    break
                self._reader.receive_no_wait()  # a round trip, so that a slow machine has slow turns
                time.sleep(TURN_SECONDS)
            else:
                raise AssertionError(f"the messages still waited {MAX_TURNS_AFTER_FREEZE} turns after the freeze")
        assert sorted(take_bodies(self.url, behind.name, len(self._bodies))) == self._bodies

    @contextmanager
    def _running(self, worker):
        """Run a worker. The reader hurries during the final stop, which would otherwise wait for the send timeout."""
        worker.start()
        try:
            yield
        finally:
            wait_for(lambda: self._read(self._target.depth) or has_stopped(worker))

    def _read(self, count):
        self._outputs += [self._reader.receive(TIMEOUT).body for _ in range(count)]

    def _read_until(self, condition, max_turns=math.inf):
        """Take turns until the condition holds, and return True. Return False if that takes too many turns."""
        turns, deadline = 0, time.monotonic() + TIMEOUT
        while not condition():
            if turns >= max_turns:
                return False
            assert time.monotonic() < deadline, f"the worker stands still after {len(self._outputs)} messages"
            if (surplus := self._target.depth - CAPACITY) >= 0:  # commits can exceed the limit
                self._read(surplus + 1)
                turns += 1
            time.sleep(TURN_SECONDS)
        return True

    def _finish(self):
        """Have another worker finish beside a quick reader, check that every message has arrived, and return them."""
        worker = self._create_worker(lambda body: None)
        with self._running(worker):
            wait_for(lambda: self._read(self._target.depth) or set(self._outputs) == set(self._bodies))
            is_transacted = worker.health.transactional
        self._read(self._target.depth)
        if is_transacted:  # otherwise a stop cannot take back a send
            assert sorted(self._outputs) == sorted(self._bodies), f"messages were duplicated: {self._outputs}"
        return self._outputs
