# Generated from jmsish/app/aio/worker/subscriber.py by python -m tests.support.generate_sync. Do not edit.
"""Subscribes the units of a listener to their source."""

from __future__ import annotations

import logging
from functools import partial

from jmsish.app.batching import count_extra_waiting, limit_held_redeliveries
from jmsish.app.flapping import FlappingBackoff
from jmsish.app.job import Job, examine
from jmsish.app.oversize import OversizeBackoff
from jmsish.app.routing import Dispatcher, Source
from jmsish.app.shared_consumer import Distributor, Redelivery
from jmsish.app.sync.concurrency import Lock
from jmsish.app.sync.worker.client import Client, close_session
from jmsish.app.sync.worker.receiver import DistributedReceiver, Receiver
from jmsish.app.sync.worker.shared_commit import SharedCommitReceiver
from jmsish.app.sync.worker.shared_transaction import SharedTransaction
from jmsish.app.sync.worker.subscription import protect_backlog
from jmsish.client.errors import copy_error
from jmsish.engine.delivery import Delivery
from jmsish.errors import JMSError, ResourceAllocationError, UnsupportedFeatureError
from jmsish.modes import AcknowledgeMode
from jmsish.profiles.profile import SHARED
from jmsish.sync.consumer import MessageConsumer
from jmsish.sync.session import Session

_log = logging.getLogger("jmsish.app")


class TooFewSessions(ResourceAllocationError):
    """The broker's limit on sessions leaves a listener without any."""


class SurplusUnit(Exception):
    """A unit cannot have a consumer of its own: the broker has no session left, or would copy every message to it."""


class Subscriber:
    """Opens the receivers for the units that read one source.

    The first unit subscribes while the others wait. It learns whether the broker has transactions, and checks a durable
    subscription. Each further unit then opens a session of its own, or joins the distributor of the first consumer.

    Args:
        dispatcher: The listeners.
        source: What to consume: the dispatcher's source, or the retry queue of its subscription.
        lock: The same for all subscribers of the source, because that check uses the subscription's link name.
        has_peers: Whether other processes run the same listeners.
        timeout: The worker's ``timeout``, in seconds.
    """

    def __init__(self, dispatcher: Dispatcher, source: Source, lock: Lock, has_peers: bool, timeout: float) -> None:
        self.dispatcher = dispatcher
        self.source = source
        self.transacted = False
        self.sole_unit: int | None = None
        """The index of the only unit that may subscribe, if each further consumer would get every message again."""
        self.oversize_backoff = OversizeBackoff()
        self.flapping_backoff = FlappingBackoff()
        self._flow = dispatcher.flow
        self._lock = lock
        self._has_peers = has_peers
        self._timeout = timeout
        self._selector = source.selector
        self._first: Receiver | None = None
        """The receiver of the unit that subscribed first. It owns the consumer that a distributor divides."""
        self._distributor: Distributor | None = None
        self._commits: SharedTransaction | None = None
        self._error: JMSError | None = None
        """The latest failure of a first subscription."""

    @property
    def reads_retries(self) -> bool:
        """Whether the source is a subscription's retry queue."""
        return self.source != self.dispatcher.source

    @property
    def is_committing(self) -> bool:
        """Whether any message awaits a shared commit, or the reply and the observers after such a commit."""
        return (commits := self._commits) is not None and bool(commits.queue.tickets)

    def list_handed_over(self) -> list[Job]:
        """Return the unfinished messages that no unit has in hand."""
        return [] if (commits := self._commits) is None else commits.list_jobs()

    @property
    def has_shared_commit(self) -> bool:
        return self._commits is not None

    def stop(self) -> None:
        """Tell the shared transaction that the worker stops. All units may be in long calls, and would tell it late."""
        if (commits := self._commits) is not None:
            commits.stop()

    def shares_commits(self, client: Client) -> bool:
        """Return whether the broker allows a shared commit, and the listener's settings or its groups need one."""
        is_needed = self._flow.batch_size == "shared" or client.vendor.ignores_groups
        return is_needed and self._flow.concurrency > 1 and client.shares_commits

    def open(self, client: Client, index: int, has_session: bool) -> Receiver:
        """Subscribe one unit, without prefetch.

        If the first subscription fails while this unit waits for the lock, this unit raises the same error.

        Raises:
            SurplusUnit: The unit needs a session of its own, and ``has_session`` is false or another is the sole unit.
        """
        earlier_error = self._error
        self._lock.acquire()
        try:
            if self._error is not None and self._error is not earlier_error:
                raise copy_error(self._error)
            receiver = self._open_first_or_join(client, index, has_session)
        finally:
            self._lock.release()
        return receiver or self._subscribe(client, is_first=False)

    def _open_first_or_join(self, client: Client, index: int, has_session: bool) -> Receiver | None:
        """Make the first subscription, or join its distributor.

        Return None if the unit needs a session of its own, which it can open after releasing the lock.
        """
        shares_commits = self.shares_commits(client)
        if (self.transacted and not has_session) or self.sole_unit not in (None, index):
            raise SurplusUnit
        first = self._first
        # Transacted units have a session each, so once the first has subscribed, the others need not wait in line.
        if self.transacted and not shares_commits and first is not None and not first.consumer.is_closed:
            return None
        # Subscribe if there is no distributor yet, or if the present distributor has closed.
        while first is None or self._distributor is None or not first.join(self._distributor):
            self._distributor = self._commits = None
            try:
                first = self._first = self._subscribe(client, is_first=True)
            except JMSError as error:
                self._error = copy_error(error)
                raise
            if self.transacted and not has_session:  # only this subscription has shown that units need sessions
                close_session(first.session)
                raise SurplusUnit
            if (self.transacted and not shares_commits) or self._flow.concurrency == 1:
                if first.reads_exchange:
                    self.sole_unit = index
                return first
            self._distributor = first.create_distributor(
                count_extra_waiting(self._flow), partial(self._inspect, client, first)
            )
            if self._distributor.is_closed:
                close_session(first.session)
        if not self.transacted:
            return DistributedReceiver(first, self._distributor)
        if self._commits is None:
            timeout = client.options.send_timeout or self._timeout
            receiver = DistributedReceiver(first, self._distributor)
            self._commits = SharedTransaction(client, receiver, self.dispatcher, timeout)
        return SharedCommitReceiver(first, self._distributor, self._commits)

    def _inspect(self, client: Client, receiver: Receiver, delivery: Delivery) -> Redelivery:
        """Judge a redelivery for the distributor, as soon as it arrives. Its unit judges it again later."""
        message = delivery.context
        listener = self.dispatcher.find_listener(message)
        history, _ = examine(message, delivery, listener, client.core, self.dispatcher.state)
        max_held = limit_held_redeliveries(history, is_grouped=message._read_group() is not None)
        is_exclusive = history.is_suspect or receiver.returned.must_fetch_before(delivery, history)
        return Redelivery(max_held, is_exclusive, history.is_near_deletion)

    def _subscribe(self, client: Client, is_first: bool) -> Receiver:
        source = self.source
        state = self.dispatcher.state
        session = self._create_session(client)
        try:
            self._check_concurrency(client)
            if is_first and source.durable:
                self._selector = protect_backlog(client, source)
            if self._first is not None:
                self._first.pass_on_position(session)
            receiver = Receiver.create(session, self._create_consumer(session), self.dispatcher, source)
            if receiver.reads_stream:
                self._require_one_consumer("a stream")
            elif source.is_fully_qualified and receiver.is_private:
                self._require_one_consumer("an ordinary topic on this broker")
            elif receiver.reads_exchange and not self.dispatcher.default_listener.reads_exchange:
                self._on_exchange(client)
        except BaseException:
            close_session(session)
            raise
        state.subscribed_at = state.subscribed_at or client.core.wall_milliseconds()
        return receiver

    def _check_concurrency(self, client: Client) -> None:
        """Refuse to give each unit a consumer of a subscription that allows only one."""
        shares_consumer = not self.transacted or self.shares_commits(client)
        if self._flow.concurrency == 1 or self.source.is_divisible or shares_consumer:
            return
        remedies = ["concurrency=1"]
        if client.profile.has(SHARED):
            remedies.insert(0, "shared=True")
        if client.shares_commits:
            remedies.insert(0, "batch_size='shared'")
        raise UnsupportedFeatureError(
            f"on this broker, concurrency={self._flow.concurrency} takes several consumers, but the unshared "
            f"subscription {self.source.subscription!r} allows only one: use {' or '.join(remedies)}"
        )

    def _on_exchange(self, client: Client) -> None:
        """Record that the destination is an exchange, and warn of the settings that a topic would refuse."""
        for listener in self.dispatcher.listeners.values():
            listener.reads_exchange = True
        exchange = self.source.destination
        cure = f"listen to 'topic://{exchange.name}' with subscription=NAME and shared=True"
        if self._flow.concurrency > 1 and self.transacted and not self.shares_commits(client):
            text = "%s is an exchange, where each consumer gets every message, so one unit runs, not concurrency=%d: %s"
            _log.warning(text, exchange, self._flow.concurrency, cure)
        if self._has_peers:
            _log.warning("%s is an exchange, so each process gets every message: run one, or %s", exchange, cure)
        if self.dispatcher.retry_queue == exchange:
            text = "%s is an exchange, so the copies of retry='requeue' reach every subscriber: use retry='hold', or %s"
            _log.warning(text, exchange, cure)

    def _require_one_consumer(self, kind: str) -> None:
        if self._flow.concurrency > 1 or self._has_peers:
            advice = "concurrency=1 and one process" if self._has_peers else "concurrency=1"
            raise UnsupportedFeatureError(
                f"{self.source.destination} is {kind}, where each consumer gets every message: use {advice}"
            )

    def _create_session(self, client: Client) -> Session:
        """Create a transacted session if the broker allows that, and otherwise a session that acknowledges."""
        trades_transactions_for_order = client.vendor.ignores_groups and not client.vendor.shares_commits
        if self._flow.concurrency > 1 and trades_transactions_for_order and not self.transacted:
            return client.connection.create_session(acknowledge_mode=AcknowledgeMode.INDIVIDUAL)
        try:
            session = client.connection.create_session(transacted=True)
        except UnsupportedFeatureError:
            if self.transacted:  # never weaken the guarantee of a running worker
                raise
            mode = AcknowledgeMode.CLIENT if self._flow.concurrency == 1 else AcknowledgeMode.INDIVIDUAL
            return client.connection.create_session(acknowledge_mode=mode)
        self.transacted = True
        return session

    def _create_consumer(self, session: Session) -> MessageConsumer:
        source = self.source
        if source.subscription is None:
            return session.create_consumer(source.destination, self._selector, prefetch=0)
        create = session.create_shared_durable_consumer if source.durable else session.create_shared_consumer
        if not source.shared:
            create = session.create_durable_consumer
        return create(session.create_topic(source.destination.name), source.subscription, self._selector, prefetch=0)
