# Generated from jmsish/app/aio/worker/lifecycle.py by python -m tests.support.generate_sync. Do not edit.
"""Subscribes a unit, and subscribes it again whenever its consumer ends, until the worker stops."""

from __future__ import annotations

from jmsish._util.time import monotonic
from jmsish.app.sync.concurrency import Event
from jmsish.app.sync.worker.client import Client
from jmsish.app.sync.worker.committer import Committer
from jmsish.app.sync.worker.receiver import Abandoned, Receiver
from jmsish.app.sync.worker.subscriber import SurplusUnit, TooFewSessions
from jmsish.app.sync.worker.subscription import BacklogAtRisk
from jmsish.app.sync.worker.targets import prepare_targets
from jmsish.app.sync.worker.unit import CHECK_SECONDS, Unit, WorkerServices
from jmsish.errors import InvalidSelectorError, JMSError, JMSSecurityError, UnsupportedFeatureError

_MIN_RECOVERY_DELAY = 0.1
_MAX_RECOVERY_DELAY = 5.0

# At startup, these errors mean that the configuration is wrong, so trying again would not help.
_CONFIGURATION_ERRORS = (JMSSecurityError, InvalidSelectorError, UnsupportedFeatureError, BacklogAtRisk, TooFewSessions)


class UnitLifecycle:
    """Gives one unit its receivers, one after another, and decides how long to wait between them."""

    def __init__(self, services: WorkerServices, unit: Unit) -> None:
        self.unit = unit
        self.started = Event()
        """Set once the first attempt to subscribe has succeeded or failed."""
        self.is_surplus = False
        """Whether the unit has ended because it cannot have a session and a consumer of its own."""
        self.close_timed_out = False
        self._services = services
        self._is_stopping = services.stopping.is_set
        self._now = services.clock.now
        self._subscriber = unit.subscriber
        self._state = unit.subscriber.dispatcher.state
        self._reporter = unit.reporter
        self._has_subscribed = False
        self._has_lost_consumer = False
        self._recovery_delay = _MIN_RECOVERY_DELAY

    def run(self) -> None:
        """Process messages until the worker stops."""
        with self.unit.open_runner():
            while not self._is_stopping():
                try:
                    self._wait_while_flapping()
                    self._wait_for_oversized_message()
                    self._consume()
                except Abandoned:
                    pass
                except SurplusUnit:
                    self.is_surplus = True
                    break
                except JMSError as error:
                    if isinstance(error, _CONFIGURATION_ERRORS) and not self._has_subscribed:
                        raise
                    if self._is_stopping():
                        break
                    self._wait_after(error)
        self._reporter.resume()

    def _wait_after(self, error: JMSError) -> None:
        """Report a failure of the consumer or its session, and wait longer for each failure in a row."""
        is_first = not self._reporter.problem
        delay = _MIN_RECOVERY_DELAY if is_first else min(2 * self._recovery_delay, _MAX_RECOVERY_DELAY)
        self._recovery_delay = delay
        self._reporter.on_consumer_error(error, self._state.loss_count if self._has_lost_consumer else None)
        self.started.set()
        self._services.stopping.wait(self._services.clock.to_reconnect_delay(delay, is_first))

    def _wait_while_flapping(self) -> None:
        """Delay the next subscription until the listener's other units make theirs, if connections keep dying young."""
        remaining = self._subscriber.flapping_backoff.until - monotonic()
        if remaining > 0 and (seconds := self._services.clock.to_reconnect_delay(remaining, is_first=True)):
            self._reporter.on_waiting_while_flapping()
            self._services.stopping.wait(seconds)
            self.unit.check_wanted(needs_consumer=False)

    def _wait_for_oversized_message(self) -> None:
        """Delay the next subscription after a message above ``max_message_size`` has ended a consumer."""
        while (until := self._subscriber.oversize_backoff.until) > self._now():
            self._reporter.on_waiting_for_oversized_message()
            self.started.set()
            self.unit.sleep(until, ends_with_consumer=False)

    def _consume(self) -> None:
        """Subscribe, and process messages until a stop or the consumer's end. Then release the unfinished messages."""
        unit = self.unit
        self._has_lost_consumer = False
        subscribed_at = self._now()
        client = Client.when_online(self._services.connection.get())
        receiver = self._subscriber.open(client, unit.index, self._services.has_session(unit, client))
        committer = unit.begin(client, receiver)
        opened_at = monotonic()
        try:
            self._prepare(client, receiver, committer)
            while not self._is_stopping():
                try:
                    unit.process_next()
                except (Abandoned, JMSError) as error:
                    self._start_over(receiver, committer, error)
            unit.process_last()
        finally:
            self._has_lost_consumer = receiver.consumer.is_closed
            # A transient source misses what is published during a wait, so its unit does not back off.
            if receiver.has_lost_connection and not receiver.has_transient_source:
                self._subscriber.flapping_backoff.on_lost_connection(opened_at, monotonic())
            has_oversized_message = receiver.has_oversized_message
            self.close_timed_out = not receiver.close(unit.end())
            if has_oversized_message and not self._is_stopping():
                self._on_oversized_message(client, receiver, subscribed_at)

    def _start_over(self, receiver: Receiver, committer: Committer, error: Exception) -> None:
        """Have the messages in hand come again without a close, which can delete the backlog. Otherwise raise."""
        while not self._is_stopping() and receiver.stays_open_after(error):
            self.unit.end_work()
            try:
                committer.start_over()
            except JMSError as failure:
                error = failure
                self._wait_after(failure)
                continue
            if unfinished := self.unit.take_unfinished():
                receiver.returned.on_loss()
                receiver.put_back(unfinished)
            if isinstance(error, JMSError):
                self._wait_after(error)
            self._reporter.resume()
            return
        raise error

    def _on_oversized_message(self, client: Client, receiver: Receiver, subscribed_at: float) -> None:
        """Delay the next subscription, if it would only bring a message that cannot be read nearer to its deletion."""
        if not self.unit.on_oversized_message():
            return
        # Any other subscription has ended together with the message, and would miss what is published during a wait.
        if receiver.has_transient_source or receiver.dead_letters_soon():
            return
        seconds = self._subscriber.oversize_backoff.on_oversized_message(subscribed_at, self._now())
        if seconds is not None:
            self._reporter.on_oversized_message(client.options.max_message_size, seconds)

    def _prepare(self, client: Client, receiver: Receiver, committer: Committer) -> None:
        """Do what must precede the first message of a subscription, and report that the unit has started."""
        subscriber = self._subscriber
        if not self._has_subscribed:
            self._prepare_listener(client, receiver, committer)
        if self.unit.index == (subscriber.sole_unit or 0) and not subscriber.reads_retries:
            self._reporter.on_listening()
            if not self._has_subscribed:
                self._services.check_retry_queue(subscriber, client)
        # A stall counts as a crash. So the first message may be a suspect, as it may be when the process starts.
        if self._state.stalled_at:
            self._services.isolation.doubt(subscriber)
        self._has_subscribed = True
        self._reporter.resume()
        self.started.set()

    def _prepare_listener(self, client: Client, receiver: Receiver, committer: Committer) -> None:
        """Check the session limit, and prepare the queues for dead letters and delayed copies.

        The first unit of a listener to get here does the work. The lock keeps the other units from handling a message
        before that.
        """
        services = self._services
        while not services.preparation_lock.acquire(CHECK_SECONDS):
            self.unit.check_wanted()
        try:
            if self._state.has_targets:
                return
            services.check_sessions(client, self._subscriber.transacted)
            if not self._subscriber.transacted:
                services.sender.open()  # even a dead letter needs this session
                self._reporter.warn_of_duplicates(client.vendor)
            dispatcher = self._subscriber.dispatcher
            prepare_targets(dispatcher, client, committer, self._reporter, has_locks=receiver.held.has_locks)
            self._state.has_targets = True
        finally:
            services.preparation_lock.release()
