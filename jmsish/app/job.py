"""A message in a worker's hands, from its receipt until it is committed or returned to the broker."""

from __future__ import annotations

from jmsish.app.context import ListenerContext, OutgoingMessage
from jmsish.app.policy import Failure, Progress
from jmsish.app.routing import Route
from jmsish.engine.delivery import Delivery
from jmsish.message import Message


class Job(Progress):
    """A received message, its listener, and what must be sent before it can be committed."""

    context: ListenerContext | None = None
    """The context of the latest attempt."""
    failure: Failure | None = None
    """What went wrong last, until the policy has decided what to do about it."""
    replacement: list[OutgoingMessage] | None = None
    """The dead letter or delayed copy to send for ``removal``, instead of ``sends``."""
    reply: OutgoingMessage | None = None
    """A reply that waits for the commit, so that a requester that has gone cannot fail the transaction."""
    reported: str | None = None
    """The pause that was logged last, so that each is logged once."""
    is_committed = False

    def __init__(self, message: Message, delivery: Delivery, route: Route) -> None:
        self.message = message
        self.delivery = delivery
        self.route = route

    @property
    def unsent(self) -> list[OutgoingMessage]:
        unsent = self.sends if self.replacement is None else self.replacement
        assert unsent is not None
        return unsent

    def new_context(self) -> ListenerContext:
        context = self.context = ListenerContext(self.message, self.attempts + 1)
        source = self.route.settings.source
        context.destination, context.subscription = source.destination, source.subscription
        return context

    def __str__(self) -> str:
        return f"message {self.message.jms_message_id} from {self.route.settings.source.destination}"
