"""Confirmed sends, for commands whose exit status promises that the broker has the message."""

from __future__ import annotations

from queue import Empty, SimpleQueue
from typing import Any

import jmsish
from jmsish.cli.errors import CommandError


def send_confirmed(
    producer: jmsish.MessageProducer, message: jmsish.Message, timeout: float | None, **options: Any
) -> None:
    """Send a message and wait up to ``timeout`` seconds for the broker to accept it.

    A plain `send` of a non-persistent message returns before the broker has responded.
    """
    outcome: SimpleQueue[BaseException | None] = SimpleQueue()
    producer.send(message, on_completion=lambda _, error: outcome.put(error), **options)
    try:
        error = outcome.get(timeout=timeout)
    except Empty:
        raise CommandError(f"the broker did not confirm a message within {timeout:g} s; it may still arrive") from None
    if error is not None:
        raise error
