"""Counts queues for `jmsish list` where the bundled broker's management node is out of reach."""

from __future__ import annotations

import jmsish
from jmsish._api.deadline import Deadline
from jmsish.cli.errors import CommandError
from jmsish.cli.management import RESPONSE_SECONDS
from jmsish.client.operations import Procedure
from jmsish.client.queue_admin import QueueAdmin, QueueInfo
from jmsish.client.vendors.artemis.admin import ArtemisAdmin

_WILDCARDS = frozenset("*?[")


def count_queues(connection: jmsish.Connection, pattern: str | None, obstacle: str) -> dict[str, QueueInfo]:
    """Return the counts of the queue that a pattern without wildcards names, or else those of all queues.

    ``obstacle`` says why the management node cannot be used.

    Raises:
        CommandError: The broker cannot be asked for these counts.
    """

    def count(admin: QueueAdmin) -> Procedure[dict[str, QueueInfo] | None]:
        if pattern and _WILDCARDS.isdisjoint(pattern):
            info = yield from admin.describe(admin.resolve(jmsish.Queue(pattern)))
            return {} if info is None else {pattern: info}
        if not isinstance(admin, ArtemisAdmin):
            return None
        queues = yield from admin.list_queues("", "")
        return {queue.name: queue.info for queue in queues if queue.address != admin.reply_address}

    core = connection._core
    procedure = Deadline(core, RESPONSE_SECONDS).bound(core.administration.run("count the queues", count))
    try:
        counts = connection._driver.run(procedure)
    except jmsish.UnsupportedFeatureError as error:
        raise CommandError(
            f"counting queues needs Artemis, RabbitMQ 4 or the bundled broker's management node, but {obstacle}; "
            "use the broker's own console, or see a queue's messages with `jmsish browse URL QUEUE`"
        ) from error
    if counts is None:
        raise CommandError(
            f"listing queues needs Artemis or the bundled broker's management node, but {obstacle}; "
            "to count one queue, give its name without wildcards: `jmsish list URL QUEUE`"
        )
    return counts
