"""Decides what a worker does about a failure, according to whose fault it is.

    Cause         Examples                                             Action
    FAILED        the handler raised, the broker refused a send        RETRY or REQUEUE; at last DEAD_LETTER
    PERMANENT     DeadLetter, dead_letter_on, an undecodable body      DEAD_LETTER
    UNAVAILABLE   pause_on, a full or blocked target                   PAUSE; after max_pause DEAD_LETTER

Only the first two count as an attempt.
"""

from __future__ import annotations

import random
from dataclasses import dataclass
from enum import Enum, auto
from typing import TYPE_CHECKING, NamedTuple

from jmsish._api.arguments import check_integer
from jmsish.client.errors import is_target_full, is_unroutable
from jmsish.codec.conditions import MESSAGE_SIZE_EXCEEDED
from jmsish.destination import Destination
from jmsish.errors import (
    ConnectionLostError,
    DeadLetter,
    InvalidDestinationError,
    JMSError,
    JMSSecurityError,
    MessageFormatError,
    OperationTimeoutError,
    TransactionRolledBackError,
    UnsupportedFeatureError,
)
from jmsish.message import Message

if TYPE_CHECKING:
    from jmsish.app.context import OutgoingMessage

_MIN_PAUSE_DELAY = 0.01
_MAX_PAUSE_DELAY = 5.0  # short, so that work resumes soon after an outage
_MIN_EXTRA_ATTEMPT_DELAY = 0.1
_MAX_JITTER = 1.25
_SUSPECT_DELIVERIES = 3  # a single redelivery is normal after a restart or a lost connection


class DependencyDown(Exception):
    """Raised by jmsish's own middleware to pause the listener. Its ``__cause__`` is the dependency's error."""


class TimeLimitExceeded(TimeoutError):
    """A coroutine was cancelled at its ``time_limit``."""


class Cause(Enum):
    FAILED = auto()
    PERMANENT = auto()
    UNAVAILABLE = auto()


class Action(Enum):
    RETRY = auto()
    PAUSE = auto()
    REQUEUE = auto()
    DEAD_LETTER = auto()


class Failure(NamedTuple):
    cause: Cause
    error: Exception


class Decision(NamedTuple):
    action: Action
    error: Exception
    delay: float = 0.0
    note: str = ""
    """Why a message is dead-lettered although it has attempts left."""
    is_final: bool = False
    """Whether the handler must not see the message again, even if its dead letter is refused."""


class Progress:
    """What has happened to a message so far. The defaults are class attributes, which keeps a new one cheap."""

    attempts = 0
    """The number of failed attempts."""
    pauses = 0
    paused_at: float | None = None
    """When the current pause began, in monotonic seconds."""
    sends: list[OutgoingMessage] | None = None
    """The handler's sends that are not confirmed yet, or None if the handler has to run."""
    removal: Decision | None = None
    """The decision to requeue or dead-letter the message, while it is being carried out."""


@dataclass(frozen=True)
class RetryPolicy:
    """The failure settings of a listener. Durations are in seconds."""

    max_attempts: int
    max_deliveries: int
    backoff: float
    max_backoff: float
    max_pause: float | None = None
    requeues: bool = False
    dead_letter_on: tuple[type[Exception], ...] = ()
    pause_on: tuple[type[Exception], ...] = ()

    def __post_init__(self) -> None:
        check_integer(self.max_attempts, "max_attempts", 1)
        check_integer(self.max_deliveries, "max_deliveries", 1)
        if both := set(self.dead_letter_on) & set(self.pause_on):
            raise ValueError(f"{both.pop().__name__} is in both dead_letter_on and pause_on: remove it from one")

    def delay(self, failures: int) -> float:
        """Return the wait after a number of failed attempts."""
        return min(self.backoff * 2.0 ** min(failures - 1, 64), max(self.backoff, self.max_backoff))

    @property
    def longest_requeue_delay(self) -> float:
        return self.delay(self.max_attempts) * _MAX_JITTER

    def is_suspect(self, message: Message) -> bool:
        """Return whether a message has been delivered so often that it may be what kills the process."""
        count = message.delivery_count
        return count > 1 and count >= min(_SUSPECT_DELIVERIES, self.max_deliveries)

    def check_deliveries(self, message: Message) -> JMSError | None:
        """Return the reason why a delivery must not reach the handler, or None."""
        count = message.delivery_count
        if not count:  # see MessageConsumer.include_unreadable
            return MessageFormatError("malformed message; the body is its raw AMQP")
        if count > self.max_deliveries:
            return JMSError(f"delivered {count - 1} times without a commit; it may crash the worker")
        return None

    def classify(self, error: Exception) -> Failure:
        """Find the cause of a handler's exception. The most specific class in the listener's settings decides."""
        if isinstance(error, DependencyDown):
            return Failure(Cause.UNAVAILABLE, error.__cause__ if isinstance(error.__cause__, Exception) else error)
        if isinstance(error, TimeLimitExceeded):
            return Failure(Cause.FAILED, error)
        for cls in type(error).__mro__:
            if cls is DeadLetter or cls in self.dead_letter_on:
                return Failure(Cause.PERMANENT, error)
            if cls in self.pause_on:
                return Failure(Cause.UNAVAILABLE, error)
            if cls.__name__ == "ExceptionGroup":  # from a task group; the class is a built-in only from Python 3.11
                members = [self.classify(member) for member in getattr(error, "exceptions", ())]
                if members and all(member.cause is members[0].cause is not Cause.FAILED for member in members):
                    return members[0]
        return Failure(Cause.FAILED, error)

    def decide(self, progress: Progress, failure: Failure, now: float, expires_in: float | None) -> Decision:
        """Record a failure in ``progress``, and return what to do next.

        Args:
            progress: The message's history.
            failure: What went wrong: with the handler, its sends, or the message's dead letter or delayed copy.
            now: The monotonic time.
            expires_in: The time until the message expires, or None if it does not.
        """
        cause, error = failure
        if progress.removal is not None:
            if progress.removal.action is Action.REQUEUE:
                return progress.removal._replace(action=Action.RETRY)
            delay = self._next_pause(progress)
            if not progress.removal.is_final and progress.attempts:  # another attempt follows, so keep its backoff
                delay = max(delay, self.delay(progress.attempts), min(_MIN_EXTRA_ATTEMPT_DELAY, self.max_backoff))
            return Decision(Action.PAUSE, error, delay)
        if cause is Cause.UNAVAILABLE:
            if self.pause_has_ended(progress, now):
                return Decision(Action.DEAD_LETTER, error, note=f"paused for max_pause, {self.max_pause:g} s")
            decision = Decision(Action.PAUSE, error, self._next_pause(progress))
        else:
            progress.attempts += 1
            progress.pauses, progress.paused_at = 0, None
            if cause is Cause.PERMANENT or progress.attempts >= self.max_attempts:
                return Decision(Action.DEAD_LETTER, error, is_final=cause is Cause.PERMANENT)
            decision = Decision(Action.RETRY, error, self.delay(progress.attempts))
            if self.requeues:
                decision = Decision(Action.REQUEUE, error, decision.delay * random.uniform(1, _MAX_JITTER))
        # Expiry does not undo the work of a handler that has succeeded.
        needs_handler = progress.sends is None or decision.action is Action.REQUEUE
        if needs_handler and expires_in is not None and expires_in <= decision.delay:
            return Decision(Action.DEAD_LETTER, error, note="expired before the next attempt", is_final=True)
        return decision

    def pause_has_ended(self, progress: Progress, now: float) -> bool:
        """Start the pause's clock if it is not running, and return whether it has reached ``max_pause``."""
        if progress.paused_at is None:
            progress.paused_at = now
        return self.max_pause is not None and now - progress.paused_at >= self.max_pause

    def _next_pause(self, progress: Progress) -> float:
        progress.pauses += 1
        delay = max(self.backoff, _MIN_PAUSE_DELAY) * 2.0 ** min(progress.pauses - 1, 64)
        return min(delay, max(self.max_backoff, _MIN_PAUSE_DELAY), _MAX_PAUSE_DELAY)


def classify_send(error: Exception) -> Failure:
    """Find the cause of a failed send or commit. Only an outright refusal of a send is the message's fault."""
    is_unavailable = isinstance(error, JMSError) and (
        is_target_full(error)
        or isinstance(error, (OperationTimeoutError, TransactionRolledBackError))
        or (isinstance(error, ConnectionLostError) and error.condition is None)
    )
    return Failure(Cause.UNAVAILABLE if is_unavailable else Cause.FAILED, error)


def is_unwanted(request: Message, destination: Destination, error: Exception) -> bool:
    """Return whether a handler's send failed only because its topic has no subscriber, or the requester has gone."""
    if not isinstance(error, JMSError):
        return False
    if destination.is_temporary:  # brokers report a deleted one in many ways
        is_unsendable = isinstance(error, (MessageFormatError, UnsupportedFeatureError, JMSSecurityError))
        if is_unsendable or error.condition in (MESSAGE_SIZE_EXCEEDED, "amqp:not-implemented"):
            return False
        return classify_send(error).cause is Cause.FAILED
    if destination == request.jms_reply_to:
        return is_unroutable(error) or isinstance(error, InvalidDestinationError)
    return is_unroutable(error) and (destination.is_topic or destination.name.startswith("/exchanges/"))


def error_type(error: BaseException) -> str:
    """Return the name of an exception's class, or of its public base if the class is internal to jmsish."""
    for cls in type(error).__mro__:
        if not cls.__module__.startswith("jmsish.") or cls.__module__ == JMSError.__module__:
            break
    return cls.__name__


def error_text(error: BaseException) -> str:
    """Return an exception's text, or nothing if the application's ``__str__`` fails."""
    try:
        return str(error)
    except Exception:
        return ""
