"""Finds out whether a queue exists, since attaching to a mistyped name would create it.

AMQP has no portable way to attach without creating a node, so only the bundled broker can be asked, and only by a user
who may use its management node.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from difflib import get_close_matches
from http import HTTPStatus

import jmsish
from jmsish.cli.errors import CommandError
from jmsish.cli.management import ManagementClient, ManagementError, entity_name, find_obstacle
from jmsish.cli.output import print_error


class QueueLookup:
    """Looks up the queues of one connection's broker."""

    def __init__(self, connection: jmsish.Connection) -> None:
        self._connection = connection
        properties = connection.metadata.remote_properties
        is_bundled = properties.get("product") == "jmsish" and "router-id" not in properties
        self._can_ask = is_bundled and find_obstacle(connection) is None

    def exists(self, name: str) -> bool | None:
        """Return whether the queue exists, or None if the broker cannot be asked."""
        if not self._can_ask:
            return None
        try:
            with self._management() as management:
                management.request("READ", "queue", name=name)
        except ManagementError as error:
            return False if error.status == HTTPStatus.NOT_FOUND else None
        except jmsish.JMSError:  # a user may be allowed to receive but not to use the management node
            self._can_ask = False
            return None
        return True

    def check(self, name: str) -> None:
        """Raise `CommandError` if the queue is known not to exist."""
        if self.exists(name) is False:
            raise self.missing_error(name)

    def missing_error(self, name: str) -> CommandError:
        hint = self.suggest(name) or "`jmsish list` shows the existing queues"
        return CommandError(f"no such queue: {name!r}; {hint}")

    def is_dead_letter_queue(self, name: str) -> bool:
        """Return whether dead or expired messages go to this name, by default or by some queue's settings."""
        if name == "DLQ" or name.endswith(".dead"):
            return True
        with self._management() as management:
            return any(name in row.values() for row in management.query("queue", "dead_letter", "expiry_address"))

    def subscriptions(self, topic: str) -> list[tuple[str, str, str | None]] | None:
        """Return the queue, name and client ID of each named subscription to a topic, or None if that is unknown."""
        if not self._can_ask:
            return None
        try:
            with self._management() as management:
                rows = management.query("subscription")
        except ManagementError, jmsish.JMSError:
            return None
        topic = entity_name(self._connection, "topic", topic)
        # The broker reports a topic's shortest address, without `amq.topic/` or an exchange's default key.
        addresses = (topic, topic.removeprefix("amq.topic/"), topic.removesuffix("/#"))
        return [
            (row["identity"], row["name"], row["client_id"])
            for row in rows
            if row["topic"] in addresses and (row["durable"] or row["shared"])
        ]

    @contextmanager
    def reporting_creation(self, destination: jmsish.Destination) -> Iterator[None]:
        """Tell the user if the block, which attaches to the destination, has created a queue."""
        was_missing = isinstance(destination, jmsish.Queue) and self.exists(destination.name) is False
        yield
        if was_missing and self.exists(destination.name):
            hint = self.suggest(destination.name)
            print_error(f"created the queue {destination.name!r}, which did not exist" + (hint and f"; {hint}"))

    def suggest(self, name: str) -> str:
        """Return a question that names a similar queue, or an empty string."""
        with self._management() as management:
            names = [row["name"] for row in management.query("queue", "name") if row["name"] != name]
        matches = get_close_matches(name, names, n=1)
        return f"did you mean {matches[0]!r}?" if matches else ""

    @contextmanager
    def _management(self) -> Iterator[ManagementClient]:
        """Use a session only briefly, since the user's policy may allow no more than the command itself needs."""
        with self._connection.create_session() as session:
            yield ManagementClient(session)
