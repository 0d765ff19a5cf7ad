"""Keeps a command with ``--count`` from fetching messages that it would only return."""

from __future__ import annotations

import jmsish


def limit_prefetch(consumer: jmsish.MessageConsumer, wanted: int) -> None:
    """Before a receive, keep a consumer from prefetching beyond the ``wanted`` messages, if that would reorder them.

    A quorum queue of RabbitMQ puts the surplus behind all messages that were returned earlier, as by `jmsish browse`.
    """
    core = consumer._core
    if core.prefetch >= wanted and core.redelivery.second_return_reorders:
        # The receive asks for its own message, and then refills the buffer.
        consumer._session._driver.call(core.credit.set_prefetch, wanted - 1)
