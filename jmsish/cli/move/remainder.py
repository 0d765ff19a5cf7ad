"""Finds out what a finished `jmsish move` has left on its source, where the broker can tell.

A consumer sees no delayed message, and none that another consumer holds or has the sole right to. Artemis and ActiveMQ
Classic also apply its selector only to the messages that they have in memory.
"""

from __future__ import annotations

from contextlib import suppress

import jmsish
from jmsish.cli.move.client import count_messages, create_browser, is_direct
from jmsish.cli.move.source import MoveFilter

_BROWSABLE = ("jmsish", "artemis", "activemq")  # another broker might take a browser for a consumer
_COUNT_SECONDS = 5.0  # short, because the move has succeeded, and a renamed management address never answers


def describe_remainder(connection: jmsish.Connection, move_filter: MoveFilter, selector: str | None) -> list[str]:
    """Return remarks on the messages that are left. The move's own consumer must be closed."""
    source = move_filter.queue
    selector = (selector or "").strip() or None
    remarks = []
    has_browsed = False
    if connection.metadata.profile.name in _BROWSABLE and is_direct(connection):
        with suppress(jmsish.JMSError):  # a remark is not worth an error, as for a user who may not browse
            remarks.append(_browse(connection, move_filter, selector))
            has_browsed = True
    if (info := count_messages(connection, source, _COUNT_SECONDS)) is not None:
        counts = {"delayed": info.delayed, "held by other consumers": info.acquired}
        if not has_browsed and selector is None:
            counts["ready"] = info.available
        if states := ", ".join(f"{count} {state}" for state, count in counts.items() if count):
            matching = "" if selector is None else ", and may match"
            remarks.append(f"messages remain on {source}{matching}: {states}")
    return [remark for remark in remarks if remark is not None]


def _browse(connection: jmsish.Connection, move_filter: MoveFilter, selector: str | None) -> str | None:
    """Look for a message that the move should have taken. One that has come back after its move is meant to stay."""
    source = move_filter.queue
    with connection.create_session() as session, create_browser(session, source, selector) as browser:
        if not all(map(move_filter.has_moved, browser)):
            kind = "messages" if selector is None else "matching messages"
            return f"{kind} remain on {source}, which the broker did not deliver to this command"
    return None
