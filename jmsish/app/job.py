"""A message in a worker's hands, from its receipt until it is committed or returned to the broker."""

from __future__ import annotations

import logging
from collections.abc import Hashable
from contextvars import Context, copy_context
from functools import partial
from time import monotonic

from jmsish.app.bookkeeping import read_original_topic
from jmsish.app.context import ListenerContext, OutgoingMessage, current_context
from jmsish.app.dead_letters import (
    create_dead_letter,
    create_error_reply,
    create_retry,
    default_dead_letter_queue,
    read_retry,
)
from jmsish.app.handlers import create_reply
from jmsish.app.listener_state import ListenerState, Outage
from jmsish.app.log_fields import create_log_fields
from jmsish.app.policy import Action, Cause, Decision, Failure, Progress, classify_send, summarize_error
from jmsish.app.routing import Dispatcher, Listener
from jmsish.client.connection import ClientConnection
from jmsish.client.links import MandatoryTopic
from jmsish.client.vendors import Vendor, vendor_of
from jmsish.client.vendors.rabbitmq_returns import count_clean_returns, has_returns
from jmsish.codec.message import delivery_count_of
from jmsish.codec.message.sections import bare_offset
from jmsish.destination import Queue
from jmsish.engine.delivery import Delivery
from jmsish.errors import JMSError
from jmsish.message import Message

_log = logging.getLogger("jmsish.app")

_ASSUMED_AGE_MILLISECONDS = 3_600_000  # of a message without a timestamp
# A broker delivers to a lost consumer until it notices the loss too. Without heartbeats, that can take many minutes.
_HALF_OPEN_MILLISECONDS = 1_200_000


class Job(Progress):
    """A received message, its listener, and what must be sent before it can be committed.

    The unit reports what happened by calling these methods, and the policy decides what follows.
    """

    context: ListenerContext | None = None
    """The context of the latest attempt."""
    variables: Context | None = None
    """The context variables of the latest attempt."""
    failure: Failure | None = None
    """What went wrong last, until the policy has decided what to do about it."""
    replacement: list[OutgoingMessage] | None = None
    """The dead letter or delayed copy to send for ``removal``, instead of ``sends``."""
    is_committed = False
    backup: OutgoingMessage | None = None
    """A second dead letter in ``replacement``, for a queue, if a topic could drop the first one unnoticed."""
    _reply: OutgoingMessage | None = None
    _reported: str | None = None
    _key: Hashable = None
    """Set if the listener remembers this message."""
    _earlier_removal: Decision | None = None

    def __init__(
        self,
        message: Message,
        delivery: Delivery,
        listener: Listener,
        connection: ClientConnection,
        state: ListenerState,
    ) -> None:
        self.message = message
        self.delivery = delivery
        self.listener = listener
        self._connection = connection
        self._state = state
        self._loss_count = state.loss_count
        self.has_history = message.delivery_count != 1 or has_returns(message)
        """Whether the message has been delivered before, or is unreadable."""
        if self.has_history:
            self._read_counts()
        if self.has_history or state.has_progress:  # even without a count, because Artemis misses some deliveries
            self._recall()

    # History

    def _read_counts(self) -> None:
        """Divide the broker's count into what this process can account for, and crashes."""
        message, connection, payload = self.message, self._connection, self.delivery.payload
        self.deliveries = message.delivery_count
        if not self.deliveries:
            return
        counts_clean_stops = self._has_counting_subscription
        if connection.profile.counts_releases:
            # RabbitMQ flags a message after any return, but only a quorum queue counts, and only the failed ones.
            counted, clean = delivery_count_of(payload), count_clean_returns(payload)
            self.returns, counts_clean_stops = counted + clean, not counted
            if clean:
                self.deliveries = counted + 1
        sent_at = message.jms_timestamp
        if sent_at:
            own_losses = self._state.count_losses(sent_at - _HALF_OPEN_MILLISECONDS)
        else:
            own_losses = self._state.count_losses(connection.wall_milliseconds() - _ASSUMED_AGE_MILLISECONDS)
        self.crashes = max(self.deliveries - 1 - own_losses, 0)
        self.attempts = 0 if counts_clean_stops else self.crashes
        # If the message does kill processes, their replacements will be younger than it, and have no such doubt.
        is_younger_than_listener = sent_at > (self._state.subscribed_at or sent_at)
        self.is_doubtful = counts_clean_stops or is_younger_than_listener

    @property
    def _has_counting_subscription(self) -> bool:
        subscription = self.delivery.link.context.subscription
        is_durable = subscription is not None and subscription.durable
        return is_durable and vendor_of(self._connection.profile).counts_subscription_stops

    def _recall(self) -> None:
        """Take over what the listener knows, if it has handled this message before."""
        if self.message.jms_message_id is None and not self.has_history:  # it may only have the same content
            return
        key = self._identify()
        if (known := self._state.recall(key, self.has_history)) is not None:
            self._key, self.crashes, self.attempts = key, known.crashes, known.attempts
            self.pauses, self.paused_at = known.pauses, known.paused_at
            self._earlier_removal, self.has_history = known.removal, True

    def remember(self, with_removal: bool = False) -> None:
        """Have the listener keep the progress so far, in case the message goes back to the broker."""
        kept = Progress()
        kept.crashes, kept.attempts, kept.pauses, kept.paused_at = (
            self.crashes, self.attempts, self.pauses, self.paused_at
        )  # fmt: skip
        kept.removal = self.removal if with_removal else None
        self._key = self._identify()
        self._state.remember(self._key, kept, self._loss_count)

    def _identify(self) -> Hashable:
        if (message_id := self.message.jms_message_id) is not None:
            return message_id
        payload = self.delivery.payload  # a redelivery leaves the bare message unchanged (AMQP 1.0 Part 3, 3.2)
        return hash(payload[bare_offset(payload) :] if self.deliveries else payload)

    @property
    def group(self) -> str | None:
        """The message's ``JMSXGroupID``."""
        return self.message._read_group()

    @property
    def wear(self) -> int:
        """How often the message is known to have gone back to the broker."""
        return max(self.returns, self.deliveries - 1)

    @property
    def is_suspect(self) -> bool:
        # No other process can have had the messages of a private queue.
        return (
            self.crashes > 0
            and self.listener.policy.is_suspect(self)
            and self.listener.settings.source.outlives_consumer
        )

    def admit(self, dispatcher: Dispatcher) -> float:
        """Restore what a copy says about its original, and return the seconds until the message is due.

        If no handler may see it, this prepares its dead letter.
        """
        message, settings, now = self.message, self.listener.settings, self._connection.wall_milliseconds()
        retry = None if dispatcher.retry_queue is None else read_retry(message, dispatcher.retry_queue)
        if retry is not None:  # a remembered number already includes the copy's
            self.attempts = max(self.attempts, retry.attempts) if self._key else self.attempts + retry.attempts
        if topic := read_original_topic(message, settings.source.destination, dispatcher.retry_queue):
            message.jms_destination = topic
        elif retry is not None and self._connection.declarer is not None:  # it was addressed to a delay queue
            message.jms_destination = dispatcher.retry_queue
        if retry is not None:  # ActiveMQ Classic ignores a copy's delay by default, and otherwise extends its expiry
            message.jms_expiration = retry.expiration
        decision = self._earlier_removal or settings.policy.admit(
            self,
            unknown_type=None if settings.type in (None, message.jms_type) else message,
            has_expired=retry is not None and 0 < retry.expiration <= now,
        )
        if decision is not None:
            self._remove(decision)
        elif retry is not None and retry.due > now:
            return min((retry.due - now) / 1000, settings.policy.longest_requeue_delay)  # the clock may be wrong
        return 0.0

    def check_expiry(self) -> bool:
        """Return whether the message has expired, and if so, prepare its dead letter."""
        if has_expired := 0 < self.message.jms_expiration <= self._connection.wall_milliseconds():
            self._remove(Decision(Action.DEAD_LETTER, JMSError("expired before the next attempt"), is_final=True))
        return has_expired

    # Attempts

    @property
    def needs_handler(self) -> bool:
        return self.sends is None and self.removal is None

    def create_context(self) -> ListenerContext:
        context, source = ListenerContext(self.message, self.attempts + 1), self.listener.settings.source
        context.destination, context.subscription = source.destination, source.subscription
        context._listener = self.listener.facts
        return context

    def begin_attempt(self) -> tuple[ListenerContext, Context]:
        """Return the context and the context variables for a call of the handler."""
        context, listener = self.create_context(), self.listener
        self.context = context
        if listener.settings.time_limit is not None:
            context.deadline = monotonic() + listener.settings.time_limit
        variables = self.variables = copy_context()
        variables.run(current_context.set, context)
        return context, variables

    def end_attempt(self, context: ListenerContext) -> None:
        context._closed = True
        if context._variables is not None:
            self.variables, context._variables = context._variables, None

    def record_result(self, context: ListenerContext, result: object) -> None:
        """Take over the sends and the reply of a handler that has succeeded."""
        reply = None if result is None else create_reply(context, result)
        self.sends, self._reply = context.sent[:], None
        if reply is not None and reply.destination.is_temporary:
            self._reply = reply
        elif reply is not None:
            self.sends.append(reply)

    @property
    def is_repeat(self) -> bool:
        """Whether the inbox has skipped the message."""
        return self.context is not None and self.context._outcome is not None and self.context._outcome.is_repeat

    def record_handler_error(self, error: Exception) -> None:
        is_undecodable = self.context is not None and error is self.context._decode_error
        self.failure = Failure(Cause.PERMANENT, error) if is_undecodable else self.listener.policy.classify(error)

    def find_outage(self, error: Exception) -> Outage | None:
        """Return the wait that a handler's exception demands of the whole listener, if any."""
        _, reported, retry_after = self.listener.policy.classify(error)
        return None if retry_after is None else Outage(monotonic() + retry_after, summarize_error(reported))

    def record_send_error(self, error: Exception) -> None:
        self.failure = classify_send(error)

    # Sends

    @property
    def unsent(self) -> list[OutgoingMessage]:
        unsent = self.sends if self.replacement is None else self.replacement
        assert unsent is not None
        return unsent

    def finish_send(self, send: OutgoingMessage) -> None:
        """Record a send that the broker has confirmed outside a transaction, or that nobody is there to want."""
        unsent = self.unsent
        del unsent[next(index for index, each in enumerate(unsent) if each is send)]

    def record_commit(self, is_confirmed: bool) -> None:
        self.is_committed = True
        if self._key is not None:
            self._state.forget(self._key, is_confirmed)

    @property
    def reply(self) -> OutgoingMessage | None:
        """A reply that waits for the commit, so that a requester that has gone cannot fail the transaction."""
        if self.removal is None:
            return self._reply
        is_reported = self.removal.action is Action.DEAD_LETTER and self.listener.settings.reply_errors
        return create_error_reply(self.message, self.removal.error) if is_reported else None

    # Failures

    def decide(self, is_transacted: bool) -> Decision:
        """Have the policy decide about ``failure``, and prepare for the next try."""
        failure, self.failure = self.failure, None
        assert failure is not None
        if failure.cause is Cause.FAILED and self.removal is None and is_transacted:
            self.sends = None  # the refused sends were rolled back, and the next attempt may choose others
        expiration = self.message.jms_expiration
        expires_in = (expiration - self._connection.wall_milliseconds()) / 1000 if expiration else None
        decision = self.listener.policy.decide(self, failure, monotonic(), expires_in)
        if decision.action in (Action.DEAD_LETTER, Action.REQUEUE):
            self._remove(decision)
        elif self.removal is not None and not self.removal.is_final:  # it is still here, so it gets another chance
            self.removal = self.replacement = None
        if decision.action is Action.RETRY:
            self._reported = None
        self.remember()
        return decision

    def gives_up_on_send(self) -> bool:
        """Return whether to stop waiting for a send that the broker has not confirmed in time."""
        gives_up = self.listener.policy.gives_up_on_send(self, monotonic())
        self.remember()  # that has started the clock of the pause
        return gives_up

    def _remove(self, decision: Decision) -> None:
        """Replace the sends with a dead letter or a delayed copy."""
        message, connection, queue = self.message, self._connection, self.listener.facts.retry_queue
        vendor = vendor_of(connection.profile)
        if decision.action is Action.REQUEUE:
            assert queue is not None
            delay, delay_queue = decision.delay, None
            if connection.declarer is not None:  # each delay takes a queue, so it has no random part
                delay = self.listener.policy.delay(self.attempts)
                delay_queue = connection.declarer.route_retry(queue, delay)
            now = connection.wall_milliseconds()
            copies = [create_retry(message, queue, self.attempts, delay, now, vendor, delay_queue)]
        else:
            copies = self._create_dead_letters(decision, vendor)
        self.removal, self.replacement = decision, copies

    def _create_dead_letters(self, decision: Decision, vendor: Vendor) -> list[OutgoingMessage]:
        """Return the sends that store a dead letter. A topic stores it only if it has a subscription."""
        create = partial(create_dead_letter, self.message, self.listener, decision, self.attempts, vendor)
        letter, source = create(), self.listener.settings.source
        if not letter.destination.is_topic or letter.destination.is_temporary:
            return [letter]
        if not vendor.discards_unheard:
            return [letter._replace(destination=MandatoryTopic(letter.destination.name))]
        try:
            queue = default_dead_letter_queue(source.destination, source.subscription)
        except ValueError:  # the source is a pattern
            queue = Queue(f"{letter.destination.name}.dead")
        self.backup = create()._replace(destination=queue)
        return [letter, self.backup]

    # Reporting

    def begin_pause(self, situation: str) -> bool:
        """Record what the message waits for. Return False if that has been reported already."""
        is_new, self._reported = situation != self._reported, situation
        return is_new

    def capture_variables(self) -> None:
        """Keep the current context variables, such as the sender's baggage, if no handler has seen the message."""
        if self.variables is None:
            self.variables = copy_context()

    def copy_variables(self) -> Context:
        """Return the latest attempt's context variables, as a copy from which nothing leaks."""
        return copy_context() if self.variables is None else self.variables.copy()

    def log(self, level: int, text: str, *arguments: object, error: BaseException | None = None) -> None:
        """Log a record about this message, in the context variables of its attempt."""
        attempt = self.attempts if self.context is None else self.context.attempt
        fields = create_log_fields(self.listener.name, self.listener.settings.source.destination, self.message, attempt)
        self.copy_variables().run(_log.log, level, text, *arguments, exc_info=error, extra=fields)

    def __str__(self) -> str:
        return f"message {self.message.jms_message_id} from {self.listener.settings.source.destination}"
