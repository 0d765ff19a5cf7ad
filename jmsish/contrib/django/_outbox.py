"""The outbox and inbox of a Django project. Models are imported on use: Django loads this module before them."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from django.db import IntegrityError, transaction
from typing_extensions import Unpack

from jmsish._api.arguments import Body
from jmsish.app.context import ListenerContext, SendOptions
from jmsish.contrib.django.conf import read_settings
from jmsish.contrib.inbox import Attempt, Inbox, database_down
from jmsish.contrib.relay import Relay, RelayOptions
from jmsish.contrib.rows import create_row
from jmsish.contrib.storage import State
from jmsish.destination import Destination


class _Repeat(Exception):
    """Leaves the transaction of a message that has been handled."""


class ModelInbox(Inbox):
    """The inbox middleware. The handler runs inside ``transaction.atomic``."""

    def __call__(self, context: ListenerContext, call_next: Callable[[], object]) -> object:
        settings, has_claimed = read_settings(), False
        with self._attempt(context, settings.inbox_retention) as attempt:
            try:
                with transaction.atomic(settings.database):
                    self._claim(settings.database, attempt)
                    has_claimed = True
                    return self._store_sends(settings.database, attempt, call_next())
            except _Repeat:
                attempt.log_repeat()
                return None
            except Exception as error:
                if has_claimed:
                    raise
                raise database_down(error) from error  # a missing table, for example: no message can have caused it

    def _claim(self, database: str, attempt: Attempt) -> None:
        from jmsish.contrib.django.models import InboxRecord
        from jmsish.contrib.django.storage import select_state

        try:
            InboxRecord.objects.using(database).create(**attempt.record)
        except IntegrityError:
            raise _Repeat from None
        self._check_state(lambda: select_state(database) or State())

    @staticmethod
    def _store_sends(database: str, attempt: Attempt, result: object) -> object:
        from jmsish.contrib.django.models import OutboxMessage

        rows, result = attempt.take_sends(result)
        messages = OutboxMessage.objects.using(database)
        # If the handler swallowed a database error, atomic() would roll back in silence and the message would be
        # acknowledged. In such a transaction, any query raises.
        if rows:
            messages.bulk_create([OutboxMessage(**row) for row in rows])
        else:
            messages.filter(id=0).exists()
        return result


class Outbox:
    """Sends messages if and only if a database transaction commits.

    Attributes:
        inbox: Worker middleware that applies each message once; see :class:`~jmsish.contrib.Inbox`.
    """

    def __init__(self) -> None:
        self.inbox = ModelInbox()

    def send(
        self, destination: Destination | str, body: Body = ..., *, json: object = ..., **options: Unpack[SendOptions]
    ) -> None:
        """Store a message in the current ``transaction.atomic`` block. A relay sends it once that has committed.

        Args:
            destination: A destination, a queue name or ``"topic://NAME"``.
            body: A message or a body, as for ``MessageProducer.send``.
            json: A JSON value, dataclass or pydantic model to send instead of ``body``.
            **options: As for ``JMSTemplate.send``. A time to live or a delay counts from this call.

        Raises:
            MessageFormatError: The body or a property has an unsupported type.
            ValueError: An option is out of range, or the destination is temporary.
        """
        from jmsish.contrib.django.models import OutboxMessage

        OutboxMessage.objects.using(read_settings().database).create(**create_row(destination, body, json, options))

    def relay(self, **options: Unpack[RelayOptions]) -> Relay:
        """Create a relay, which sends the committed rows while it runs.

        Args:
            **options: Settings that replace those in ``JMSISH``; see :class:`~jmsish.contrib.RelayOptions`.

        Raises:
            ValueError: An option is invalid.
        """
        from jmsish.contrib.django.storage import ModelStorage

        settings = read_settings()
        merged: dict[str, Any] = {**settings.options, **settings.relay, **options}
        return Relay(partial(ModelStorage, settings.database), settings.url, **merged)


outbox = Outbox()
"""The outbox in the database that the ``JMSISH`` setting names."""
