"""Selects the listeners for ``--only``, and refuses those that several processes cannot divide between them."""

from __future__ import annotations

from collections.abc import Sequence

import jmsish
from jmsish.cli.errors import UsageError
from jmsish.cli.parsing import parse_destination

_REFUSAL = "--processes cannot be above 1"


def list_destinations(worker: jmsish.Worker) -> list[jmsish.Destination]:
    return list(dict.fromkeys(dispatcher.source.destination for dispatcher in worker._create_dispatchers()))


def select_listeners(worker: jmsish.Worker, names: Sequence[str]) -> None:
    """Leave out the listeners on other destinations.

    Those on one destination stay together. A listener that ran without its neighbours of other types would dead-letter
    their messages.
    """
    known, selected = list_destinations(worker), [parse_destination(name) for name in names]
    for destination in selected:
        if destination not in known:
            choices = ", ".join(map(str, known)) or "nothing"
            raise UsageError(f"invalid --only: no listener is on {destination}; the worker listens on {choices}")
    worker._only = selected


def check_divisible(worker: jmsish.Worker, relays: Sequence[object]) -> None:
    """Raise ``UsageError`` if a second process would repeat messages or could not connect."""
    for each in (worker, *relays):
        if client_id := getattr(each, "_client_id", None):
            raise UsageError(
                f"{_REFUSAL} with the client ID {client_id!r}, which only one connection can have: run one process, "
                "or use shared subscriptions without a client ID"
            )
    if any(broker.scheme == "vm" for broker in worker._settings.target.alternatives):
        raise UsageError(f"{_REFUSAL} with a vm:// URL, which reaches a broker only in the same process: use amqp://")
    for dispatcher in worker._create_dispatchers():
        source = dispatcher.source
        if not source.is_divisible:
            raise UsageError(
                f"{_REFUSAL}, because {next(iter(dispatcher.listeners.values())).name} would get each message of "
                f"{source.destination} in every process: pass subscription=NAME and shared=True, or leave the "
                "topic out with --only"
            )
