# Generated from jmsish/aio/worker/session.py by python -m tests.support.generate_sync. Do not edit.
"""Sends the output of a unit's messages, and commits both.

A received message is only *held* until the broker has accepted its sends (see ``jmsish.client.held``). A failed send or
commit therefore discards the sends and nothing else, and the unit can repeat them without calling the handler again.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from time import monotonic
from typing import Any

from jmsish.app.context import OutgoingMessage
from jmsish.app.job import Job
from jmsish.app.listener_state import ListenerState
from jmsish.app.policy import is_unwanted
from jmsish.client.errors import error_for_outcome
from jmsish.client.vendors import vendor_of
from jmsish.client.vendors.subscription_lookup import may_name_subscription
from jmsish.destination import Destination
from jmsish.errors import JMSError, OperationTimeoutError, TransactionRolledBackError, UnsupportedFeatureError
from jmsish.modes import DeliveryMode
from jmsish.sync.concurrency import Event
from jmsish.sync.pool import CachingSession
from jmsish.sync.worker.receiver import Abandoned, Receiver
from jmsish.sync.worker.sender import SharedSender, start_send

_STOP_POLL_SECONDS = 0.6  # the asyncio driver needs no timer for a wait this long that ends early
_BATCH_PATIENCE_SECONDS = 2.0  # giving up on a batch costs only a repeat of its sends


class CommitRefused(Abandoned):
    """The broker has refused the commit of a single message, and has taken that message back."""

    def __init__(self, job: Job, error: JMSError) -> None:
        self.job = job
        self.error = error


class WorkerSession:
    """A unit's transaction, or what stands in for it, from one subscription until it fails or the worker stops.

    Args:
        receiver: Where the messages come from. If its session is transacted, the sends use it too.
        state: The listener's state, which has its batch limit.
        sender: Makes the sends that are outside a transaction.
        stopping: Set when the worker stops.
        timeout: Seconds after which an unconfirmed send counts as blocked.
        on_blocked: Called now and then while a send is blocked. It returns whether the message has waited too long.
    """

    def __init__(
        self,
        receiver: Receiver,
        state: ListenerState,
        sender: SharedSender,
        stopping: Event,
        timeout: float,
        on_blocked: Callable[[Job, JMSError], bool],
    ) -> None:
        session = receiver.session
        self.core = session._core.connection
        self.consumer = receiver.consumer
        self._receiver = receiver
        self._held = receiver.held
        self._state = state
        self._sender = sender
        self._main = CachingSession(session)
        self._controller = session._core.controller
        self._driver = session._driver
        self._stopping = stopping
        self._timeout = self.core.options.send_timeout or timeout
        self._on_blocked = on_blocked
        self._max_messages = vendor_of(self.core.profile).max_transaction_messages if session.transacted else None
        self._sent: list[Job] = []  # those whose sends have all been started since the last commit
        self._pending: list[tuple[Job, OutgoingMessage, Future[Any]]] = []
        self._is_presettled = self._must_roll_back = self._is_abandoned = False

    def declare_target(self, destination: Destination) -> None:
        """Apply the ``declare`` option before it is needed. RabbitMQ can lose a queue in its first second."""
        if self.core.declarer is not None:
            self._driver.run(self.core.declare(lambda declarer: declarer.prepare_target(destination)))

    def check_requeue(self, queue: Destination, delays: Sequence[float]) -> None:
        """Raise ``UnsupportedFeatureError`` unless the broker takes delayed copies for the queue."""
        try:
            if self.core.declarer is not None:
                self._driver.run(self.core.declare(lambda declarer: declarer.prepare_retries(queue, delays)))
                return
            if (refusal := vendor_of(self.core.profile).requeue_refusal) is not None:
                raise UnsupportedFeatureError(refusal)
            if self._driver.run(may_name_subscription(self.core, queue)):
                raise UnsupportedFeatureError("its address is a topic, so Artemis would drop the copies")
            (self._main.producer(queue))._core.check_delay(queue)
        except UnsupportedFeatureError as error:
            raise UnsupportedFeatureError(f"cannot requeue to {queue}: {error}; use retry='hold'") from error

    def check(self, job: Job) -> None:
        """Raise ``Abandoned`` if the message can no longer be committed."""
        if self._is_abandoned or not self._held.holds(job.delivery):
            raise Abandoned

    # Sending

    def has_room_for(self, job: Job) -> bool:
        """Return whether a job fits into the open transaction, on a broker that limits its size."""
        limit = self._max_messages
        return limit is None or not self._sent or sum(1 + len(each.unsent) for each in (*self._sent, job)) <= limit

    def send(self, job: Job, *, pipelined: bool, careful: bool) -> None:
        """Start a job's sends. Whether or not this raises, ``commit`` must follow.

        Args:
            job: The job, whose handler has succeeded or which has a replacement.
            pipelined: Whether, without a transaction, a send may start before the last one is confirmed.
            careful: Whether to learn each send's outcome even if the commit alone would report a refusal.

        Raises:
            Abandoned: The message has gone back to the broker, so its output must not be sent.
        """
        if not self._held.holds(job.delivery):
            raise Abandoned
        controller = self._controller
        if controller is not None and careful and controller.presettles:
            controller.presettles, self._is_presettled = False, True
        try:
            for send in tuple(job.unsent):
                try:
                    if controller is None:
                        outcome = self._start_directly(job, send)
                    else:
                        producer = self._main.producer(send.destination)
                        outcome = start_send(producer, send, not controller.presettles)
                except Exception as error:
                    if not self._drop_unwanted(job, send, error):
                        raise
                    continue
                if outcome is not None:
                    self._pending.append((job, send, outcome))
                    if controller is None and not pipelined and (failure := self._confirm()):
                        raise failure
        except Exception as error:
            self._must_roll_back = True
            if controller is not None and self._sent and isinstance(error, OperationTimeoutError):
                self._state.halve_batch(len(self._sent) + 1, monotonic())
            raise
        self._sent.append(job)

    def _start_directly(self, job: Job, send: OutgoingMessage) -> Future[Any] | None:
        """Start a send outside a transaction. Return its outcome, or None if it is already confirmed."""
        if job.removal is None:  # a copy has its own delivery mode
            send.options["delivery_mode"] = DeliveryMode.PERSISTENT
        try:
            return self._sender.send(send)
        except JMSError as error:
            if not self._has_ended_session(error):
                raise
        if (failure := self._send_alone(job, send)) is not None:
            raise failure
        job.finish_send(send)
        return None

    def _has_ended_session(self, error: Exception | None) -> bool:
        """Return whether an error concerns the shared session, so that any unit's send may have caused it."""
        return self._controller is None and isinstance(error, JMSError) and error.scope == "session"

    def _send_alone(self, job: Job, send: OutgoingMessage) -> Exception | None:
        """Repeat a send on a session of its own, and return its error."""
        try:
            spare = self._sender.spare_sessions.acquire()
            try:
                outcome = start_send(spare.producer(send.destination), send)
                assert outcome is not None
                self._wait_for(job, send, outcome, is_batch=False)
                return self._read_outcome(send, outcome)
            finally:
                self._sender.spare_sessions.release(spare)
        except JMSError as error:
            return error

    def send_reply(self, job: Job, reply: OutgoingMessage) -> None:
        """Send a reply outside the transaction. A requester that has gone is no failure."""
        error: Exception | None
        for _ in range(2):
            try:
                outcome = self._sender.send(reply)
                self._wait_briefly(outcome, self._timeout)
                error = self._read_outcome(reply, outcome)
            except (JMSError, ValueError) as failure:
                error = failure
            if getattr(error, "scope", None) != "session":  # otherwise another unit's send may have caused it
                break
        if error is not None:
            _log_lost_reply(job, reply, error)

    def _drop_unwanted(self, job: Job, send: OutgoingMessage, error: Exception) -> bool:
        """Drop a failed send, and return True, if no one is there to want it. A dead letter is always wanted."""
        if send is job.backup:  # the application has not asked for it, so it must not hold up the listener
            text = "cannot keep a copy of %s in %s, so it is lost if %s has no subscriber: %s"
            job.log(logging.WARNING, text, job, send.destination, job.listener.settings.dead_letter, error)
            job.finish_send(send)
            return True
        if job.removal is not None or not is_unwanted(job.message, send.destination, error):
            return False
        job.finish_send(send)
        if send.destination.is_temporary or send.destination == job.message.jms_reply_to:
            _log_lost_reply(job, send, error)
        return True

    def _confirm(self, is_batch: bool = False) -> Exception | None:
        """Wait for the pending sends, and return the first error. Without a transaction, a confirmed send is done."""
        pending, self._pending = self._pending, []
        first: Exception | None = None
        has_given_up = False
        for job, send, outcome in pending:
            if not outcome.done() and not has_given_up:
                has_given_up = not self._wait_for(job, send, outcome, is_batch)
            error = self._read_outcome(send, outcome)
            if error is not None and self._has_ended_session(error) and self._held.holds(job.delivery):
                error = self._send_alone(job, send)
            if error is not None:
                self._must_roll_back = True
                if not self._drop_unwanted(job, send, error):
                    first = first or error
            elif self._controller is None:
                job.finish_send(send)
        return first

    def _read_outcome(self, send: OutgoingMessage, outcome: Future[Any]) -> Exception | None:
        """Return the error of a send. One that has no outcome yet is given up."""
        if not outcome.done():
            self._driver.call(self.core.abandon_send, outcome)
            return self._blocked_error(send)
        try:
            return error_for_outcome(outcome.result())
        except JMSError as error:
            return error

    def _wait_for(self, job: Job, send: OutgoingMessage, outcome: Future[Any], is_batch: bool) -> bool:
        """Wait for as long as the connection lives, because a second copy would arrive too. Return False to give up."""
        patience = min(self._timeout, _BATCH_PATIENCE_SECONDS) if is_batch else self._timeout
        blocked_at = monotonic() + patience
        while True:
            self._wait_briefly(outcome, min(patience, _STOP_POLL_SECONDS))
            if outcome.done():
                return True
            if monotonic() >= blocked_at:
                if is_batch:  # ActiveMQ Classic counts uncommitted sends, so a batch can fill the target by itself
                    self._state.halve_batch(len(self._sent), monotonic())
                    return False
                # Only a transaction can take a send back.
                if self._on_blocked(job, self._blocked_error(send)) and self._controller is not None:
                    return False
                self._is_abandoned |= self._stopping.is_set()
            if self._is_abandoned or not self._held.holds(job.delivery):
                self._is_abandoned = True
                return False

    def _wait_briefly(self, outcome: Future[Any], seconds: float) -> None:
        try:
            self._driver.wait(outcome, self._driver.time() + seconds)
        except OperationTimeoutError:
            pass
        except JMSError:
            self._is_abandoned |= not outcome.done()

    def _blocked_error(self, send: OutgoingMessage) -> JMSError:
        text = f"the broker has not confirmed a send to {send.destination}: it is full, or the broker is in alarm"
        return OperationTimeoutError(text, outcome_unknown=self._controller is None)

    # Committing

    def commit(self, requests_next: bool = False) -> Exception | None:
        """Commit or acknowledge the jobs whose sends succeed, and mark them. In a transaction, that is all or none.

        Return the error if it is certain to belong to a job, which is so only if that job was sent alone.

        Args:
            requests_next: Whether to ask for one more message together with the commit, which saves a round trip.
        """
        # A job whose last send raised is not in _sent, but its earlier sends may be pending.
        is_alone = len(self._sent) == 1 and (not self._pending or self._pending[-1][0] is self._sent[0])
        is_batch = self._controller is not None and bool(self._sent) and not is_alone
        error = self._confirm(is_batch) if self._pending else None
        jobs, self._sent = self._sent, []
        must_roll_back, self._must_roll_back = self._must_roll_back, False
        if self._controller is None:
            if (jobs := [job for job in jobs if not job.unsent]) and self._receiver.acknowledge(jobs):
                for job in jobs:
                    job.record_commit(is_confirmed=False)
        elif must_roll_back:
            if not self._is_abandoned:
                self._main.session.rollback()
        elif jobs:
            if requests_next:
                self._receiver.request_one()
            error = self._commit_transaction(jobs)
        if self._is_presettled:
            assert self._controller is not None
            self._controller.presettles, self._is_presettled = True, False
        return error if is_alone else None

    def _commit_transaction(self, jobs: list[Job]) -> JMSError | None:
        session, controller = self._main.session, self._controller
        assert controller is not None
        deliveries = [job.delivery for job in jobs]
        is_careful = not controller.presettles
        if not self._driver.call(self._held.accept, deliveries):
            reason = controller.loss or controller.rollback_reason
            self.check(jobs[0])
            session.rollback()
            self._driver.run(session._core.wait_for_transaction())
            return reason if is_careful else None
        try:
            if self.core.telemetry is not None:
                session.commit()  # this adds the span; its checks and its wait for sends are not needed here
            else:
                self._driver.run(session._core.commit())
        except TransactionRolledBackError as error:
            self._driver.call(self._held.restore, deliveries)
            if self._held.holds(deliveries[0]):
                return error if is_careful else None
            if not self._held.has_link(deliveries[0]):
                raise
            # The broker has refused the commit and taken the messages back, so the same one must not follow.
            if len(jobs) == 1:
                raise CommitRefused(jobs[0], error) from error
            self._state.halve_batch(len(jobs), monotonic())
            raise
        for job in jobs:
            job.record_commit(is_confirmed=True)
        self._main.trim()
        return None

    def close(self, unfinished: Sequence[Job]) -> bool:
        """Release the unfinished messages and close. Return False if the broker did not respond in time."""
        for _, _, outcome in self._pending:
            self._driver.call(self.core.abandon_send, outcome)
        return self._receiver.close([job.delivery for job in unfinished])


def _log_lost_reply(job: Job, reply: OutgoingMessage, error: Exception) -> None:
    job.log(logging.WARNING, "could not reply to %s; the requester may have disconnected: %s", reply.destination, error)
