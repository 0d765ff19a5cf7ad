"""Queue dispatch with selectors, groups, priorities and delays, checked against a model.

Each delivery must be the consumer's first eligible message by priority and then sequence. After each step, no
consumer with credit may have an eligible message waiting, and the queue's contents must match the model.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from unittest import mock

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from jmsish.broker.queues import dispatch as consumers
from jmsish.broker.queues.entries import Entry
from jmsish.broker.queues.queue import Arrival, History
from tests.support.broker.queue_rig import FakeConsumer, QueueRig

COLOURS = ["red", "blue"]
READY, HELD, DELAYED, GONE = "ready", "held", "delayed", "gone"
picks = st.integers(0, 1000)


@dataclass(eq=False)
class MessageModel:
    """The model of a message."""

    body: str
    priority: int
    sequence: int
    group: str | None
    last: bool
    expires: float
    state: str = READY
    due: float = 0.0
    holder: FakeConsumer | None = None
    count: int = 0
    excluded: set[int] = field(default_factory=set)

    @property
    def key(self) -> tuple[int, int]:
        return (-self.priority, self.sequence)


class GroupOwners:
    """The consumer that owns each group, and the session that holds its messages."""

    def __init__(self) -> None:
        self.owner: dict[str, FakeConsumer] = {}
        self.session: dict[str, object] = {}


class Dispatch(RuleBasedStateMachine):
    @initialize(
        window=st.sampled_from([0, 0, 1, 2]),
        delay=st.sampled_from([0.0, 10.0]),
        scan_budget=st.integers(1, 6),
        sticky=st.sampled_from([True, True, False]),
    )
    def begin(self, window: int, delay: float, scan_budget: int, sticky: bool) -> None:
        self.window, self.delay, self.sticky = window, delay, sticky
        self.budget_patch = mock.patch.object(consumers, "SCAN_BUDGET", scan_budget)
        self.budget_patch.start()
        self.harness = QueueRig(group_window=window, redelivery_delay=delay, sticky_groups=sticky)
        self.messages: dict[str, MessageModel] = {}
        self.consumers: list[FakeConsumer] = []
        self.owners = GroupOwners()
        self.sessions = [object(), object()]
        self.sequence = 0
        self.orphaned: list[tuple[FakeConsumer, Entry]] = []
        """Deliveries still held by detached consumers."""
        for kind in ("", "red", ""):
            self.attach(kind, 0, None)
            self.flow(len(self.consumers) - 1, 2, False)

    def teardown(self) -> None:
        if hasattr(self, "budget_patch"):
            self.budget_patch.stop()

    # --- The model

    @property
    def now(self) -> float:
        return self.harness.host.now()

    def _matches(self, consumer: FakeConsumer, message: MessageModel) -> bool:
        return consumer.selects is None or consumer.selects(message.body.encode(), message.count)

    def _held(self, group: str) -> list[MessageModel]:
        return [item for item in self.messages.values() if item.group == group and item.state == HELD]

    def _admits(self, consumer: FakeConsumer, group: str) -> bool:
        held = self._held(group)
        if any(item.group == group and item.state == DELAYED for item in self.messages.values()):
            return False
        if self.window and len(held) >= self.window:
            return False
        owner = self.owners.owner.get(group)
        if owner is not None:
            return owner is consumer
        return not held or self.owners.session[group] is consumer.session

    def _next_for(self, consumer: FakeConsumer) -> MessageModel | None:
        """Return the message that the consumer must receive next."""
        possible = [
            message
            for message in self.messages.values()
            if message.state == READY
            and consumer.id not in message.excluded
            and self._matches(consumer, message)
            and (message.group is None or self._admits(consumer, message.group))
        ]
        return min(possible, key=lambda item: item.key, default=None)

    def _on_delivery(self, consumer: FakeConsumer, entry: Entry) -> None:
        message = self.messages[entry.payload.decode()]
        assert message.state == READY, f"{message} was delivered"
        assert message is self._next_for(consumer), f"{message} was delivered instead of {self._next_for(consumer)}"
        assert (0 if entry.history is None else entry.history.count) == message.count
        message.state, message.holder = HELD, consumer
        if message.group is not None:
            group = message.group
            self.owners.session[group] = consumer.session
            if group not in self.owners.owner:
                self.owners.owner[group] = consumer
            if message.last and self.owners.owner[group] is consumer:
                del self.owners.owner[group]

    def _step(self) -> None:
        self.harness.run()

    # --- Rules

    @rule(
        colour=st.sampled_from(COLOURS),
        priority=st.sampled_from([4, 4, 4, 9, 0]),
        group=st.sampled_from([None, None, "a", "a", "b"]),
        last=st.sampled_from([False] * 7 + [True]),
        ttl=st.sampled_from([0, 0, 0, 15]),
        number=st.integers(1, 4),
    )
    def send(self, colour: str, priority: int, group: str | None, last: bool, ttl: int, number: int) -> None:
        for _ in range(number):
            self.sequence += 1
            body = f"{colour}{self.sequence}"
            expires = self.now + ttl if ttl else 0.0
            last_of = last and group is not None
            self.messages[body] = MessageModel(body, priority, self.sequence, group, last_of, expires)
            history = History(0, expires) if expires else None
            if group is None and history is None:
                self.harness.queue.append(body.encode(), priority)
            else:
                named = None if group is None else (group, last_of)
                self.harness.queue.add(Arrival(body.encode(), priority, history, 0.0, named))
        self._step()

    @precondition(lambda self: len(self.consumers) < 5)
    @rule(kind=st.sampled_from(["", "", "red", "blue", "again"]), priority=st.sampled_from([0, 0, 5]), session=picks)
    def attach(self, kind: str, priority: int, session: int | None) -> None:
        selects = None
        if kind == "again":
            selects = lambda payload, count: count > 0  # noqa: E731
        elif kind:
            selects = lambda payload, count: payload.startswith(kind.encode())  # noqa: E731
        shared_session = None if session is None or session % 3 == 0 else self.sessions[session % 2]
        consumer = FakeConsumer(self.harness.queue, session=shared_session, selects=selects, priority=priority)
        consumer.on_delivery = self._on_delivery
        self.consumers.append(consumer)

    @precondition(lambda self: self.consumers)
    @rule(pick=picks, credit=st.integers(1, 4), drain=st.booleans())
    def flow(self, pick: int, credit: int, drain: bool) -> None:
        consumer = self.consumers[pick % len(self.consumers)]
        responses = consumer.drains
        consumer.flow(credit, drain=drain)
        self._step()
        if drain:
            assert consumer.drains == responses + 1

    def _holdings(self) -> list[tuple[FakeConsumer, Entry]]:
        return [(consumer, entry) for consumer in self.consumers for entry in consumer.held] + self.orphaned

    @rule(
        pick=picks,
        number=st.integers(1, 3),
        how=st.sampled_from(["accept", "release", "fail", "fail", "undeliverable"]),
    )
    def settle(self, pick: int, number: int, how: str) -> None:
        """Settle a few deliveries, of one or more consumers, in a single step."""
        holdings = self._holdings()
        for offset in range(min(number, len(holdings))):
            consumer, entry = holdings.pop((pick + offset * 7) % len(holdings))
            if (consumer, entry) in self.orphaned:
                self.orphaned.remove((consumer, entry))
                consumer.held.append(entry)
            body = entry.payload.decode()
            group = self.messages[body].group
            self._settle(consumer, body, how)
            if group is not None and not self.sticky and not self._held(group):
                self.owners.owner.pop(group, None)
        self._step()

    def _settle(self, consumer: FakeConsumer, body: str, how: str) -> None:
        message = self.messages[body]
        message.holder = None
        if how == "accept":
            message.state = GONE
            consumer.accept(body)
            return
        message.state = READY
        if how == "undeliverable":
            message.excluded.add(consumer.id)
            # The message leaves its group, because the excluded consumer may be the group's owner.
        if how != "release":
            message.count += 1
            if self.delay:
                message.state, message.due = DELAYED, self.now + self.delay
        if message.expires and message.expires <= self.now:
            message.state = GONE
        if how == "release":
            consumer.release(body)
        else:
            consumer.fail(body, undeliverable=how == "undeliverable")
        if message.excluded and message.state == READY:
            message.group = None

    @precondition(lambda self: len(self.consumers) > 1)
    @rule(pick=picks)
    def leave(self, pick: int) -> None:
        consumer = self.consumers.pop(pick % len(self.consumers))
        self.orphaned += [(consumer, entry) for entry in consumer.held]
        consumer.held = []
        for group, owner in list(self.owners.owner.items()):
            if owner is consumer:
                del self.owners.owner[group]
        consumer.leave()
        self._step()

    @rule(seconds=st.sampled_from([3, 11, 16]))
    def advance_time(self, seconds: int) -> None:
        now = self.now + seconds
        for message in self.messages.values():
            if message.state in (READY, DELAYED) and message.expires and message.expires <= now:
                message.state = GONE
            elif message.state == DELAYED and message.due <= now:
                message.state = READY
                if message.excluded:
                    message.group = None
        self.harness.host.advance(seconds)

    # --- Invariants

    @invariant()
    def queue_matches_model(self) -> None:
        queue = self.harness.queue
        ready = sorted((item for item in self.messages.values() if item.state == READY), key=lambda item: item.key)
        assert [payload.decode() for payload, _ in queue.messages(False)] == [item.body for item in ready]
        held = [item.body for item in self.messages.values() if item.state == HELD]
        assert sorted(entry.payload.decode() for _, entry in self._holdings()) == sorted(held)
        waiting = sum(item.state == DELAYED for item in self.messages.values())
        assert (queue.available, queue.acquired) == (len(ready), len(held))
        assert queue.depth == len(ready) + len(held) + waiting
        special = sum(bool(item.group or item.excluded) for item in ready)
        assert queue.restrictions == special + sum(consumer.search is not None for consumer in self.consumers)
        assert queue.waiting_consumers == sum(consumer.in_rotation for consumer in self.consumers)

    @invariant()
    def no_consumer_is_starved(self) -> None:
        for consumer in self.consumers:
            if consumer.credit:
                assert self._next_for(consumer) is None, f"{self._next_for(consumer)} was not delivered to {consumer}"


TestDispatch = Dispatch.TestCase
TestDispatch.settings = settings(settings.default, stateful_step_count=40)
# Can take minutes on a busy machine or with JMSISH_HYPOTHESIS=explore.
pytestmark = pytest.mark.timeout(900)
