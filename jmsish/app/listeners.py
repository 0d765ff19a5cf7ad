"""The settings of a worker's listener, and its retry policy."""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass

from jmsish._api.arguments import check_integer
from jmsish.destination import Destination
from jmsish.errors import JMSError, MessageFormatError
from jmsish.message import Message

_MAX_REMEMBERED_ROLLBACKS = 1000


class RetryPolicy:
    """Computes retry delays, and carries a message's attempt count across a rollback."""

    def __init__(self, max_attempts: int, max_deliveries: int, backoff: float, max_backoff: float) -> None:
        self.max_attempts = check_integer(max_attempts, "max_attempts", 1)
        self.max_deliveries = check_integer(max_deliveries, "max_deliveries", 1)
        self._backoff = backoff
        self._max_backoff = max(backoff, max_backoff)
        self.rollbacks: OrderedDict[str, tuple[int, Exception]] = OrderedDict()
        """The attempts and last error of each rolled-back message, by message ID."""

    def delay(self, failures: int) -> float:
        """Return the seconds to wait after a number of failed attempts."""
        return min(self._backoff * 2.0 ** min(failures - 1, 64), self._max_backoff)

    def record_rollback(self, message: Message, attempts: int, error: Exception) -> None:
        if message.jms_message_id is not None:
            self.rollbacks[message.jms_message_id] = (attempts, error.with_traceback(None))
            if len(self.rollbacks) > _MAX_REMEMBERED_ROLLBACKS:  # the oldest was probably redelivered elsewhere
                self.rollbacks.popitem(last=False)

    def history(self, message: Message) -> tuple[int, Exception | None]:
        """Return the number of earlier attempts for a new delivery, and the last error if this process saw it."""
        attempts = max(message.delivery_count - 1, 0)
        if rollback := self.rollbacks.pop(message.jms_message_id or "", None):
            return max(attempts, rollback[0]), rollback[1]
        return attempts, None

    def check_deliveries(self, message: Message) -> JMSError | None:
        """Return the reason why a delivery must not reach the handler, or None."""
        count = message.delivery_count
        if not count:  # see MessageConsumer.include_unreadable
            return MessageFormatError("malformed message; the body is its raw AMQP")
        if count > self.max_deliveries:
            return JMSError(
                f"delivered {count - 1} times without a commit; it, or a message before it, may crash the worker"
            )
        return None


@dataclass(frozen=True)
class ListenerSettings:
    """The validated arguments of ``Worker.listener``."""

    destination: Destination
    dead_letter: Destination
    retry: RetryPolicy
    concurrency: int
    batch_size: int
    prefetch: int
    selector: str | None
    subscription: str | None
    durable: bool
    shared: bool

    def __post_init__(self) -> None:
        check_integer(self.concurrency, "concurrency", 1, 1000)
        check_integer(self.batch_size, "batch_size", 1, 0xFFFF)
        check_integer(self.prefetch, "prefetch", 0, 0xFFFF)
        if self.dead_letter == self.destination:
            raise ValueError(f"dead_letter must differ from the listener's destination, {self.destination}")
        if bool(self.subscription) != bool(self.durable or self.shared):
            raise ValueError("subscription=NAME must be used together with durable=True, shared=True or both")
        if self.subscription and not self.destination.is_topic:
            raise ValueError(f"a subscription requires a topic, not {self.destination}: use 'topic://NAME'")
        if self.destination.is_topic and self.concurrency > 1 and not self.shared:
            raise ValueError(
                f"concurrency={self.concurrency} on {self.destination} requires a shared subscription: "
                "pass subscription=NAME and shared=True"
            )
