"""Decides whether a consumer without prefetch may look ahead for a returned message on Artemis.

Such a consumer releases the other messages that it fetches, and a queue's `redelivery-delay` would delay them. No frame
tells of that setting, so the consumer tests for it: at a recover, it fetches one message at once.

    That fetch brings    The consumer looks ahead                         It tests again
    a returned message   yes, since the queue has no delay                no
    nothing              not until the next return, since all are away    at the next recover
    another message      not until a returned message has come by itself  after that

A look ahead that ends without a returned message counts as the last row, even after the first. Otherwise the consumer
would go on searching for messages that its competitors have taken.

The other message may also have overtaken the returned one, on a queue without a delay. While it *suspects* a delay, a
consumer therefore still looks ahead if a browser finds a returned message first, or if it can keep what it fetches. It
keeps that for one search in vain only, because the next recover releases whatever is still unread.
"""

from __future__ import annotations

from collections.abc import Iterable

from jmsish.client.consumer import ClientConsumer


class DelayEvidence:
    """What the consumers of one session have seen of a redelivery delay."""

    def __init__(self) -> None:
        self._undelayed: dict[ClientConsumer, bool] = {}
        """The consumers of the first row, and whether each has since delivered a returned message."""
        self._found_empty: set[ClientConsumer] = set()
        self._missed: dict[ClientConsumer, int | None] = {}
        """The consumers of the last row, each with the delivery that it has kept instead of a returned one, if any."""
        self._searched: set[ClientConsumer] = set()
        """Those among them whose look ahead has since ended without a returned message."""

    def must_test(self, consumer: ClientConsumer) -> bool:
        return not (consumer.prefetch or consumer.closing or consumer in self._undelayed or consumer in self._missed)

    def is_suspected(self, consumer: ClientConsumer) -> bool:
        return consumer in self._missed

    def may_keep_fetched(self, consumer: ClientConsumer) -> bool:
        return consumer in self._missed and consumer not in self._searched

    def allows_long_search(self, consumer: ClientConsumer) -> bool:
        """Return whether the consumer's returned messages come back: neither a delay nor a competitor takes them."""
        return self._undelayed.get(consumer, False)

    def allows_look_ahead(self, consumer: ClientConsumer, max_stranded: int) -> bool:
        if consumer in self._found_empty:
            return False
        # After a drain that has just found the queue empty, a fetch meets no backlog.
        return consumer not in self._missed or max_stranded > 0

    def on_returned(self, consumers: Iterable[ClientConsumer]) -> None:
        self._found_empty.difference_update(consumers)

    def on_tested(self, consumer: ClientConsumer, has_come_back: bool) -> None:
        """Record the result of a fetch that has directly followed a return. Its messages are still in the buffer."""
        if has_come_back:
            self._undelayed.setdefault(consumer, False)
            self._end_suspicion(consumer)
        elif consumer.buffer:
            self.on_missed(consumer)
        else:
            self._found_empty.add(consumer)

    def on_missed(self, consumer: ClientConsumer, kept_id: int | None = None) -> None:
        self._undelayed.pop(consumer, None)
        self._missed[consumer] = kept_id

    def on_searched_in_vain(self, consumer: ClientConsumer) -> None:
        if consumer in self._missed:
            self._searched.add(consumer)

    def on_redelivered(self, consumer: ClientConsumer, delivery_id: int) -> None:
        if consumer in self._undelayed:
            self._undelayed[consumer] = True
        # The kept delivery is awaited too, but has never been back to the broker.
        if self._missed.get(consumer) != delivery_id:
            self._end_suspicion(consumer)

    def forget(self, consumer: ClientConsumer) -> None:
        self._undelayed.pop(consumer, None)
        self._found_empty.discard(consumer)
        self._end_suspicion(consumer)

    def _end_suspicion(self, consumer: ClientConsumer) -> None:
        self._missed.pop(consumer, None)
        self._searched.discard(consumer)
