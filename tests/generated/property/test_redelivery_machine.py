"""Random sends, receives, commits, rollbacks, closes and disconnects, checked against a model of JMS.

The real client and broker run in memory on a virtual clock. After each step, a round trip flushes every connection
and the queues are compared with the model. A `Wiretap` checks settlement and credit on every frame.
"""

from __future__ import annotations

import contextlib
import sys
from typing import Any
from unittest import mock

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

import jmsish
from jmsish import AcknowledgeMode
from jmsish.drivers.vm_registry import connect_vm
from jmsish.testing import VirtualClock
from tests.generated.property.redelivery_model import (
    DEAD,
    LIMIT,
    LIMITED,
    ConnectionModel,
    ConsumerModel,
    MessageModel,
    Model,
    SessionModel,
)
from tests.generated.property.wiretap import Wiretap
from tests.support.effort import slow_examples
from tests.support.jms.cut import cut_in_memory

QUEUES = ["plain", LIMITED]
MODES: dict[str, dict[str, Any]] = {
    "transacted": {"transacted": True},
    "client": {"acknowledge_mode": AcknowledgeMode.CLIENT},
    "individual": {"acknowledge_mode": AcknowledgeMode.INDIVIDUAL},
    "auto": {"acknowledge_mode": AcknowledgeMode.AUTO},
    "dups_ok": {"acknowledge_mode": AcknowledgeMode.DUPS_OK},
}
PREFETCH = [1000, 3, 1, 0]
MAX_CONNECTIONS = 3
index = st.integers(min_value=0, max_value=63)


@pytest.fixture(autouse=True)
def no_acknowledgement_timer(monkeypatch):
    """The DUPS_OK timer runs in real time, so it could change a queue while an invariant reads it."""
    monkeypatch.setattr("jmsish.client.delivery_tracker.LAZY_SECONDS", 3600.0)


class Redelivery(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.clock = VirtualClock()
        self.broker = jmsish.EmbeddedBroker(clock=self.clock)
        self.broker.start()
        for name in QUEUES:
            self.broker.declare_queue(name, max_delivery_attempts=LIMIT if name == LIMITED else 0, dead_letter=DEAD)
        self.model = Model()
        self.taps: list[Wiretap] = []

    def tapped_connection(self) -> ConnectionModel:
        """Open a connection with a wiretap."""

        def tapped(name: str) -> Any:
            self.taps.append(Wiretap(connect_vm(name)))
            return self.taps[-1]

        with mock.patch("jmsish.sync.connecting.connect_vm", tapped):
            return ConnectionModel(jmsish.connect(self.broker.url, clock=self.clock))

    # --- Opening

    @initialize(
        modes=st.lists(st.sampled_from(list(MODES)), min_size=1, max_size=4),
        queue=st.sampled_from(QUEUES),
        count=st.integers(1, 4),
        prefetch=st.sampled_from(PREFETCH),
    )
    def set_up(self, modes: list[str], queue: str, count: int, prefetch: int) -> None:
        """One connection, some sessions, messages, and a consumer in each session."""
        self.connect()
        for mode in modes:
            self.open_session(0, mode)
            self.open_consumer(len(self.model.sessions) - 1, queue, prefetch, None)
        for _ in range(3):
            self.send(0, queue, count, 4, 0, None, "red")
        self.commit(0)

    @precondition(lambda self: len(self.model.connections) < MAX_CONNECTIONS)
    @rule()
    def connect(self) -> None:
        self.model.connections.append(self.tapped_connection())
        self.open_session(len(self.model.connections) - 1, "transacted")

    @precondition(lambda self: self.model.connections and len(self.model.sessions) < 2 * MAX_CONNECTIONS)
    @rule(which=index, mode=st.sampled_from(list(MODES)))
    def open_session(self, which: int, mode: str) -> None:
        connection = self.model.connections[which % len(self.model.connections)]
        connection.sessions.append(SessionModel(connection.real.create_session(**MODES[mode]), connection, mode))

    @precondition(lambda self: self.model.sessions and len(self.model.consumers) < 2 * MAX_CONNECTIONS)
    @rule(
        which=index,
        queue=st.sampled_from(QUEUES),
        prefetch=st.sampled_from(PREFETCH),
        colour=st.sampled_from([None, None, "red", "blue"]),
    )
    def open_consumer(self, which: int, queue: str, prefetch: int, colour: str | None) -> None:
        session = self.model.sessions[which % len(self.model.sessions)]
        selector = f"colour = '{colour}'" if colour else None
        real_consumer = session.real.create_consumer(session.real.create_queue(queue), selector, prefetch=prefetch)
        session.consumers.append(ConsumerModel(real_consumer, session, queue, colour))
        self.model.note_requeue()  # The session's other consumers release their prefetched messages.

    # --- Sending and receiving

    @precondition(lambda self: self.model.sessions)
    @rule(
        which=index,
        queue=st.sampled_from(QUEUES),
        count=st.integers(1, 4),
        priority=st.sampled_from([4, 4, 4, 9, 0]),
        lifetime=st.sampled_from([0, 0, 0, 0, 30]),
        group=st.sampled_from([None, None, None, "a", "b"]),
        colour=st.sampled_from(["red", "blue"]),
    )
    def send(
        self, which: int, queue: str, count: int, priority: int, lifetime: int, group: str | None, colour: str
    ) -> None:
        session = self.model.sessions[which % len(self.model.sessions)]
        producer = session.real.create_producer(session.real.create_queue(queue))
        for _ in range(count):
            # No expiry on the limited queue: JMS does not define whether expiry or the limit applies first.
            seconds = 0 if queue == LIMITED else lifetime
            expires = self.clock() + seconds if seconds else None
            message = self.model.send(session, queue, priority, expires, group, colour)
            properties = {"colour": colour, **({"JMSXGroupID": group} if group else {})}
            producer.send(message.body, priority=priority, time_to_live=seconds, properties=properties)
        producer.close()

    @precondition(lambda self: self.model.consumers)
    @rule(which=index, count=st.integers(1, 5))
    def receive(self, which: int, count: int) -> None:
        consumer = self.model.consumers[which % len(self.model.consumers)]
        for _ in range(count):
            message = consumer.real.receive_no_wait()
            if message is None:
                if consumer.session.connection.started:
                    self.check_nothing_available(consumer)
                return
            assert consumer.session.connection.started, "a stopped connection delivered"
            self.model.receive(consumer, message, self.clock())

    def check_nothing_available(self, consumer: ConsumerModel) -> None:
        """Check that an empty receive was justified. Grouped messages may belong to another consumer."""
        for message in self.broker.queue(consumer.queue).messages():
            sent = self.model.messages[message.body]
            expired = sent.expires is not None and sent.expires <= self.clock()
            assert expired or sent.group is not None or not consumer.matches(sent), f"{sent} was ready"

    @precondition(lambda self: self.model.consumers)
    @rule(which=index, first=st.integers(1, 3), then=st.integers(0, 3), succeed=st.booleans())
    def work(self, which: int, first: int, then: int, succeed: bool) -> None:
        """Receive, then acknowledge or roll back, then receive again."""
        session = self.model.consumers[which % len(self.model.consumers)].session
        self.receive(which, first)
        if not succeed:
            self.roll_back(self.model.sessions.index(session))
        elif session.mode == "transacted":
            session.real.commit()
            self.model.commit(session)
        elif session.held:
            self.model.acknowledge(session, len(session.held) - 1).acknowledge()
        self.receive(which, then)

    @precondition(
        lambda self: any(session.held and session.mode in ("client", "individual") for session in self.model.sessions)
    )
    @rule(which=index, message=index)
    def acknowledge(self, which: int, message: int) -> None:
        sessions = [
            session for session in self.model.sessions if session.held and session.mode in ("client", "individual")
        ]
        session = sessions[which % len(sessions)]
        self.model.acknowledge(session, message % len(session.held)).acknowledge()

    @precondition(lambda self: any(session.mode == "transacted" for session in self.model.sessions))
    @rule(which=index)
    def commit(self, which: int) -> None:
        sessions = [session for session in self.model.sessions if session.mode == "transacted"]
        session = sessions[which % len(sessions)]
        session.real.commit()
        self.model.commit(session)

    @precondition(lambda self: self.model.sessions)
    @rule(which=index)
    def roll_back(self, which: int) -> None:
        session = self.model.sessions[which % len(self.model.sessions)]
        if session.mode == "transacted":
            session.real.rollback()
        else:
            session.real.recover()
        self.model.roll_back(session)

    @precondition(lambda self: self.model.connections)
    @rule(which=index, restart=st.booleans())
    def stop(self, which: int, restart: bool) -> None:
        """Stop a connection, check that it delivers nothing, and optionally restart it."""
        connection = self.model.connections[which % len(self.model.connections)]
        connection.started = False
        connection.real.stop()
        for consumer in [consumer for session in connection.sessions for consumer in session.consumers]:
            assert consumer.real.receive_no_wait() is None
        if restart:
            self.start(which)

    @precondition(lambda self: any(not connection.started for connection in self.model.connections))
    @rule(which=index)
    def start(self, which: int) -> None:
        stopped = [connection for connection in self.model.connections if not connection.started]
        connection = stopped[which % len(stopped)]
        connection.started = True
        connection.real.start()

    @rule(seconds=st.sampled_from([1, 31]))
    def advance_time(self, seconds: int) -> None:
        self.clock.advance(seconds)

    # --- Closing

    @precondition(lambda self: self.model.consumers)
    @rule(which=index)
    def close_consumer(self, which: int) -> None:
        consumer = self.model.consumers[which % len(self.model.consumers)]
        consumer.real.close()
        consumer.session.consumers.remove(consumer)
        self.model.note_requeue()

    @precondition(lambda self: len(self.model.sessions) > 1)
    @rule(which=index)
    def close_session(self, which: int) -> None:
        session = self.model.sessions[which % len(self.model.sessions)]
        session.real.close()
        session.connection.sessions.remove(session)
        self.model.roll_back(session)

    @precondition(lambda self: len(self.model.connections) > 1)
    @rule(which=index)
    def close_connection(self, which: int) -> None:
        connection = self.model.connections[which % len(self.model.connections)]
        connection.real.close()
        self.model.connections.remove(connection)
        for session in connection.sessions:
            self.model.roll_back(session)

    @precondition(lambda self: len(self.model.connections) > 1)
    @rule(which=index, receive=st.integers(0, 3), consumer=index)
    def cut(self, which: int, receive: int, consumer: int) -> None:
        """Drop a connection right after some receives, whose acknowledgements may not have been sent."""
        connection = self.model.connections[which % len(self.model.connections)]
        consumers = [consumer for session in connection.sessions for consumer in session.consumers]
        if consumers and connection.started:
            self.receive(self.model.consumers.index(consumers[consumer % len(consumers)]), receive)
        cut_in_memory(connection.real)
        in_doubt = self.model.cut(connection)
        connection.real.close()
        self.resolve(in_doubt)

    def resolve(self, in_doubt: list[MessageModel]) -> None:
        """Inspect the broker to resolve lost acknowledgements and uncertain dead-lettering."""
        contents = {queue: set(self.bodies(queue)) for queue in (*QUEUES, DEAD)}
        for message in in_doubt:
            if message.body in contents[message.queue]:
                message.requeue(attempts=(0, 0))
        for message in self.model.messages.values():
            if message.state == "queued" and message.may_be_dead:
                if message.body in contents[DEAD]:
                    message.state = "dead"
                    message.min_attempts = LIMIT
                else:
                    message.max_attempts = LIMIT - 1

    # --- Invariants

    def bodies(self, queue: str) -> list[Any]:
        try:
            return [message.body for message in self.broker.queue(queue).messages(acquired=True)]
        except jmsish.InvalidDestinationError:
            return []

    @invariant()
    def queues_match_model(self) -> None:
        for connection in self.model.connections:
            connection.real.create_session().close()
        self.resolve([])
        for session in self.model.sessions:
            if not session.lazy:
                session.unconfirmed.clear()
        for queue in QUEUES:
            required, actual = self.model.required(queue, self.clock()), self.bodies(queue)
            assert [body for body in actual if body in set(required)] == required, f"{queue} is {actual}"
            assert set(actual) - set(required) <= self.model.tolerated(queue), (
                f"{queue} is {actual}, should be {required}"
            )
            assert len(actual) == len(set(actual)), f"{queue} has duplicates: {actual}"
            view = self.broker.queue(queue)
            assert view.depth == view.available + view.acquired == len(actual)
            held = sum(message.queue == queue for session in self.model.sessions for message, _ in session.held)
            assert held <= view.acquired
        dead = self.bodies(DEAD)
        assert set(dead) == self.model.dead() and len(dead) == len(set(dead)), f"dead letters are {dead}"
        assert [problem for tap in self.taps for problem in tap.problems] == []

    def teardown(self) -> None:
        try:
            if sys.exc_info()[0] is not None:
                return  # Do not mask an earlier failure, or an example that Hypothesis abandoned.
            for connection in list(self.model.connections):
                connection.real.close()
                self.model.connections.remove(connection)
                for session in connection.sessions:
                    self.model.roll_back(session)
            self.queues_match_model()
            self.read_to_the_end()
        finally:
            for connection in self.model.connections:
                with contextlib.suppress(jmsish.JMSError):
                    connection.real.close()
            self.broker.stop()

    def read_to_the_end(self) -> None:
        """Drain the queues with one consumer each, checking order and delivery counts."""
        connection = self.tapped_connection()
        self.model.connections.append(connection)
        session = SessionModel(connection.real.create_session(transacted=True), connection, "transacted")
        connection.sessions.append(session)
        for queue in QUEUES:
            consumer = ConsumerModel(session.real.create_consumer(session.real.create_queue(queue)), session, queue)
            session.consumers.append(consumer)
            expected, received = self.model.required(queue, self.clock()), []
            while (message := consumer.real.receive_no_wait()) is not None:
                self.model.receive(consumer, message, self.clock())
                received.append(message.body)
            assert received == expected
        session.real.commit()
        self.model.commit(session)
        for queue in QUEUES:
            assert self.bodies(queue) == []
        connection.real.close()
        assert not list(self.broker.transactions())


TestRedelivery = Redelivery.TestCase
TestRedelivery.settings = settings(settings.default, stateful_step_count=40, max_examples=slow_examples(100))
# Can take minutes on a busy machine or with JMSISH_HYPOTHESIS=explore.
pytestmark = pytest.mark.timeout(900)
