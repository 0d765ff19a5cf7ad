"""Keeps a unit that is busy with a message group from stopping its whole queue on Artemis.

Artemis ties each group to one consumer, and stops at the first message whose consumer has no credit. A plain prefetch
is no remedy: Artemis would spend it on new groups too, and tie them to a busy unit while others are idle. So a busy
unit asks for a message only while another unit is waiting in vain. It asks with a drain, which leaves no credit behind,
and so gets just the message at which the queue has stopped.

If a burst of messages reaches the queue just before such a request, the request can catch the first message of a new
group. Artemis then ties that group to the busy unit for good, so after such a catch the unit asks only rarely.
"""

from __future__ import annotations

from collections import OrderedDict

from jmsish.client.consumer import ClientConsumer
from jmsish.client.held import HeldDeliveries, read_group
from jmsish.engine.delivery import Delivery

MAX_UNREAD = 32
_MAX_KNOWN_GROUPS = 1000
# After this many checks without a message, the queue is probably just quiet, so only every tenth check asks.
_EAGER_CHECKS = 10


class GroupReadAhead:
    """Fetches the messages that only one unit can take. The unit has the consumer to itself."""

    def __init__(self, consumer: ClientConsumer, held: HeldDeliveries) -> None:
        self._consumer = consumer
        self._held = held
        self._checks = 0
        self._groups: OrderedDict[str, None] = OrderedDict()  # the consumer's groups, least recently used first

    def on_grouped_message(self, group: str) -> None:
        """Record that Artemis has tied a group to this unit's consumer."""
        self._held.decline_if(self._declines)
        self._groups.pop(group, None)
        self._groups[group] = None
        if len(self._groups) > _MAX_KNOWN_GROUPS:
            self._groups.popitem(last=False)

    def make_room(self) -> None:
        """Ask for one more message, if the unit has groups and no credit, and has not read too far ahead."""
        consumer = self._consumer
        link, buffer = consumer.link, consumer.buffer
        if not self._groups or link is None or link.credit > 0 or not link.remote_attached:
            return
        if consumer.closing or consumer.drain.withholds_credit or len(buffer) >= MAX_UNREAD:
            return
        max_bytes = consumer.session.connection.options.prefetch_bytes
        if max_bytes and sum(len(each.payload) for each in buffer) >= max_bytes:
            return
        self._checks += 1
        if self._checks < _EAGER_CHECKS or self._checks % _EAGER_CHECKS == 0:
            consumer.drain.request(link)

    def _declines(self, delivery: Delivery) -> bool:
        """Return whether ``make_room`` has caught a message without a group, which an idle unit can take at once."""
        consumer = self._consumer
        self._checks = 0
        # The delivery answers a request of ``make_room`` if the link is draining, but no requeue or receive is waiting.
        is_extra = delivery.link.drain and not consumer.drain.withholds_credit and consumer.waiter is None
        if not is_extra:
            return False
        group = read_group(consumer, delivery)
        if group not in self._groups:  # the queue had not stopped at this unit, so ask only rarely from now on
            self._checks = _EAGER_CHECKS
        return group is None and not delivery.is_presettled
