# Generated from jmsish/app/aio/worker/targets.py by python -m tests.support.generate_sync. Do not edit.
"""Checks or declares the queues that a listener's dead letters and delayed copies go to, before its first message."""

from __future__ import annotations

from operator import methodcaller

from jmsish.app.dead_letters import is_named_after_exchange, name_dead_letter_queue
from jmsish.app.reporting import Reporter
from jmsish.app.routing import Dispatcher, Listener
from jmsish.app.sync.worker.client import Client
from jmsish.app.sync.worker.committer import Committer
from jmsish.app.sync.worker.subscription import name_subscription
from jmsish.errors import JMSSecurityError


def prepare_targets(
    dispatcher: Dispatcher, client: Client, committer: Committer, reporter: Reporter, *, has_locks: bool
) -> None:
    """Raise if the broker cannot delay a retry, and declare the dead-letter queues where the client does that.

    ``has_locks`` means that the broker only locks a delivered message for a while, as Service Bus does.
    """
    listeners = dispatcher.listeners.values()
    if (queue := dispatcher.retry_queue) is not None:
        delays = [delay for listener in listeners for delay in listener.policy.requeue_delays]
        committer.check_requeue(queue, delays)
    # Declare the dead-letter queues in advance, because RabbitMQ can lose a queue in its first second.
    for listener in listeners:
        listener.subscription_on_broker = name_subscription(client, listener.settings.source)
        _declare_dead_letter_queue(listener, client, reporter)
    # Users of Service Bus may expect its built-in dead-letter queue to be used, so warn if ours is missing.
    if has_locks:
        for target in dict.fromkeys(listener.settings.dead_letter for listener in listeners):
            if (error := committer.check_target(target)) is not None:
                reporter.warn_of_dead_letter_queue(target, error)


def _declare_dead_letter_queue(listener: Listener, client: Client, reporter: Reporter) -> None:
    name_dead_letter_queue(listener, client.vendor)
    queue = listener.settings.dead_letter
    try:
        client.declare(methodcaller("prepare_target", queue))
    except JMSSecurityError as refusal:
        # A user who only reads from an exchange may have no permission for any queue but the listener's own.
        if not is_named_after_exchange(listener, client.vendor):
            raise
        reporter.warn_of_dead_letter_queue(queue, refusal)
