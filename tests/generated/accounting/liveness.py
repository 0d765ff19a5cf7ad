"""Checks that, once the faults have stopped, a program handles a new message or has been told that it cannot.

Only a program whose URL lets it give up may get away with being told. A worker never gives up, and each of its units
must get back to work.
"""

import asyncio
import socket
import threading
import time
from typing import NamedTuple
from unittest import mock

import jmsish
from tests.generated.accounting.incidents import Incident
from tests.support.app import TIMEOUT
from tests.support.relay import DOWN, UP

FAULTS = ("in_handler", "in_send", "in_commit", "after_attach", "after_subscribing", "no_back_end", "silent_back_end")
URLS = {
    "plain": "{}",
    "failover": "failover:({})?failover.maxReconnectDelay=50",
    "few_attempts": "failover:({})?failover.maxReconnectAttempts=2",
}
MODES = ("TRANSACTED", "CLIENT", "AUTO")

_OUTAGE_SECONDS = 0.3  # a worker tries to subscribe again after 0.1 s
_MAX_PROBES = 600  # more than the units can read ahead
_FIRST = "the first message"
# Descriptors (AMQP 1.0 Part 2, 2.7.6, and Part 4, 4.5.3)
_DISPOSITION = b"\x00\x53\x15"
_DISCHARGE = b"\x00\x53\x32"


class Trigger(NamedTuple):
    """The data at which the relay cuts."""

    direction: str
    content: bytes


class Liveness(Incident):
    """Runs one program through one of the `FAULTS`, which meets it at its start or at its first message.

    The `queues` are the names of a source, a target and a dead-letter queue, which must exist.
    """

    def __init__(self, url, queues, api, flow, options, fault, url_kind, patience=TIMEOUT):
        super().__init__(url, queues, api, flow, options, is_real=False)
        self.relay_url = URLS[url_kind].format(self.relay_url)
        self._fault = fault
        self._url_kind = url_kind
        self._patience = patience
        self._jms = self.enter_context(jmsish.JMSTemplate(url, **options))
        self._is_transacted = False
        self._has_been_called = False
        self._lock = threading.Lock()
        self._cuts = 0
        self._planned_cuts = 1
        self._is_reconnecting = threading.Event()
        self._is_repaired = threading.Event()
        self._is_repaired.set()
        self.callback(self._is_repaired.set)
        self._trigger = None
        self._cuts_next_subscription = fault == "after_subscribing"
        self._reach = self.relay.reach
        self.relay.reach = self._reach_unless_down
        self.relay.relay = self._relay
        if fault == "after_subscribing":
            self._cut_after_create_consumer()

    # The programs

    def session_listener(self, mode):
        """A listener forwards each message. Its program relies on the exception listener, as JMS programs do."""
        handled, errors = [], []
        mode = jmsish.AcknowledgeMode[mode]
        self._is_transacted = mode is jmsish.AcknowledgeMode.TRANSACTED
        if self._api is jmsish:
            self._start_threaded_listener(mode, handled, errors)
        else:
            self._api._resolve(self._start_async_listener(mode, handled, errors))
        if self._fault == "after_attach" and self._url_kind != "plain":
            self._planned_cuts = 2
        self._suffer_fault()
        may_give_up = self._url_kind != "failover"
        is_settled = self._wait_until(lambda: set(handled) - {_FIRST} or (may_give_up and errors), _MAX_PROBES)
        assert is_settled, f"the listener has gone deaf, and its program was told {errors or 'nothing'}"

    def _start_threaded_listener(self, mode, handled, errors):
        def forward(message):
            self._on_call()
            producer.send(message.body)
            if self._is_transacted:
                session.commit()
            else:
                message.acknowledge()
            handled.append(message.body)

        connection = jmsish.connect(self.relay_url, **self._options)
        self.callback(connection.close)
        connection.exception_listener = errors.append
        try:
            session = connection.create_session(acknowledge_mode=mode)
            producer = session.create_producer(self.target)
            session.create_consumer(self.source).listener = forward
        except jmsish.JMSError as error:
            errors.append(error)

    async def _start_async_listener(self, mode, handled, errors):
        async def forward(message):
            self._on_call()
            await producer.send(message.body)
            if self._is_transacted:
                await session.commit()
            else:
                await message.acknowledge()
            handled.append(message.body)

        connection = await jmsish.aio.connect(self.relay_url, **self._options)
        self.callback(lambda: self._api._resolve(connection.close()))
        connection.exception_listener = errors.append
        try:
            session = await connection.create_session(acknowledge_mode=mode)
            producer = await session.create_producer(self.target)
            (await session.create_consumer(self.source)).listener = forward
        except jmsish.JMSError as error:
            errors.append(error)

    def worker(self, can_share_commits):
        """Each unit of a worker handles a new message, and the worker then reports good health."""
        units, busy_units, may_end = self._flow["concurrency"], [], threading.Event()

        def act(body):
            self._on_call()
            if body != _FIRST:
                busy_units.append(body)
                may_end.wait(2 * self._patience)

        # Without its shared commit, only one unit would get this queue's messages.
        if can_share_commits and self._flow["batch_size"] == "shared":
            self.source += ".exclusive"
            self._jms.declare_queue(self.source, exclusive_consumer=True)
        # The worker subscribes at its start, and again after a cut in its first call.
        self._planned_cuts = {"after_attach": 2, "after_subscribing": 3}.get(self._fault, 1)
        worker = self._create_worker(act)
        with worker:
            try:
                self._is_transacted = worker.health.transactional
                self._suffer_fault()
                is_settled = self._wait_until(lambda: len(busy_units) >= units, _MAX_PROBES)
                assert is_settled, f"{len(busy_units)} of {units} units are at work, with {worker.health}"
            finally:
                may_end.set()
            assert self._wait_until(lambda: worker.health), f"the worker has not recovered: {worker.health}"

    def _wait_until(self, condition, probes=0):
        """Return whether the condition comes to hold. Meanwhile, send up to `probes` new messages."""
        deadline = time.monotonic() + self._patience
        while not condition():
            if time.monotonic() > deadline:
                return False
            if probes:
                probes -= 1
                self._jms.send(self.source, f"probe {probes}")
            time.sleep(0.02)
        return True

    # The faults

    def _suffer_fault(self):
        """Send the first message, and return once the faults have stopped."""
        self._jms.send(self.source, _FIRST)
        has_ended = self._wait_until(lambda: self._cuts >= self._planned_cuts and self._is_repaired.is_set())
        assert has_ended, f"the program stood still after {self._cuts} of {self._planned_cuts} cuts"

    def _on_call(self):
        """Make or arrange a cut, if this is the first call of the listener or the handler, and a cut is still due."""
        if self._has_been_called or self._cuts >= self._planned_cuts:
            return
        self._has_been_called = True
        if self._fault == "in_handler":
            self._cut_in_call()
        elif self._fault == "in_commit" or "list_size" in self._flow:  # a list sends on another connection
            self._trigger = Trigger(UP, _DISCHARGE if self._is_transacted else _DISPOSITION)
        else:
            self._trigger = Trigger(UP, _FIRST.encode())

    def _cut_in_call(self):
        """Cut, and prepare what the reconnect will meet."""
        if self._fault == "after_attach":
            self._trigger = Trigger(DOWN, self.source.encode())
        elif self._fault == "after_subscribing":
            self._cuts_next_subscription = True
        elif self._fault in ("no_back_end", "silent_back_end"):
            self._is_repaired.clear()
            self._repair_soon()
        self._cut()

    def _cut(self):
        with self._lock:
            self._cuts += 1
        self.relay.cut()

    def _repair_soon(self):
        timer = threading.Timer(_OUTAGE_SECONDS, self._is_repaired.set)
        self.callback(timer.cancel)
        timer.start()

    def _relay(self, source, sink, direction):
        """Cut instead of passing on what the client writes, or just after passing on the broker's attach."""
        while data := source.recv(65536):
            trigger = self._trigger
            if trigger is not None and trigger.direction == direction and trigger.content in data:
                self._trigger = None
                if direction == UP:
                    return self._cut_in_call()
                sink.sendall(data)
                return self._cut()
            sink.sendall(data)
        sink.shutdown(socket.SHUT_WR)

    def _reach_unless_down(self, near):
        """Accept a connection as a proxy does. During an outage, close it at once or leave it waiting."""
        self._is_reconnecting.set()
        if self._fault == "no_back_end" and not self._is_repaired.is_set():
            return None
        self._is_repaired.wait(TIMEOUT)
        return self._reach(near)

    def _cut_after_create_consumer(self):
        """Have the client notice a loss before the caller of `create_consumer` can go on."""
        session_class = jmsish.Session if self._api is jmsish else jmsish.aio.Session
        create_consumer = session_class.create_consumer

        def cut(consumer):
            with self._lock:
                is_due = self._cuts_next_subscription
                self._cuts_next_subscription = False
            if is_due:
                self._is_repaired.clear()
                self._is_reconnecting.clear()
                self._cut()
                self._wait_until(lambda: consumer.is_closed or self._is_reconnecting.is_set())
                self._repair_soon()
            return consumer

        def create(*arguments, **options):
            return cut(create_consumer(*arguments, **options))

        async def create_async(*arguments, **options):
            return await asyncio.to_thread(cut, await create_consumer(*arguments, **options))

        replacement = create if self._api is jmsish else create_async
        self.enter_context(mock.patch.object(session_class, "create_consumer", replacement))
