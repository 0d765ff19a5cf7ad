"""Finds out whether a queue exists, since attaching to a mistyped name would create it.

AMQP has no portable way to attach without creating a node, so only the bundled broker can be asked, and only by a user
who may use its management node.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from difflib import get_close_matches
from http import HTTPStatus

import jmsish
from jmsish.cli.errors import CommandError
from jmsish.cli.management import ManagementClient, ManagementError
from jmsish.cli.output import print_error


class QueueLookup:
    """Looks up the queues of one connection's broker."""

    def __init__(self, connection: jmsish.Connection) -> None:
        self._management: ManagementClient | None = None
        properties = connection.metadata.remote_properties
        if properties.get("product") == "jmsish" and "router-id" not in properties:
            with suppress(jmsish.JMSError):  # a user may be allowed to receive but not to use the management node
                self._management = ManagementClient(connection.create_session())

    def exists(self, name: str) -> bool | None:
        """Return whether the queue exists, or None if the broker cannot be asked."""
        if self._management is None:
            return None
        try:
            self._management.request("READ", "queue", name=name)
        except ManagementError as error:
            return False if error.status == HTTPStatus.NOT_FOUND else None
        except jmsish.JMSError:
            return None
        return True

    def check(self, name: str) -> None:
        """Raise `CommandError` if the queue is known not to exist."""
        if self.exists(name) is False:
            hint = self._suggest(name) or "`jmsish list` shows the existing queues"
            raise CommandError(f"no such queue: {name!r}; {hint}")

    @contextmanager
    def reporting_creation(self, destination: jmsish.Destination) -> Iterator[None]:
        """Tell the user if the block, which attaches to the destination, has created a queue."""
        was_missing = isinstance(destination, jmsish.Queue) and self.exists(destination.name) is False
        yield
        if was_missing and self.exists(destination.name):
            hint = self._suggest(destination.name)
            print_error(f"created the queue {destination.name!r}, which did not exist" + (hint and f"; {hint}"))

    def _suggest(self, name: str) -> str:
        assert self._management is not None
        names = [row["name"] for row in self._management.query("queue", "name") if row["name"] != name]
        matches = get_close_matches(name, names, n=1)
        return f"did you mean {matches[0]!r}?" if matches else ""
