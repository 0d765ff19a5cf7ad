"""The relay's queries, in Django's ORM. Import this module only after the applications have been loaded."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from django.db import IntegrityError, connections, reset_queries
from django.db.models import Count, Min, Q, Sum
from django.db.models.functions import Length

from jmsish.contrib.django.models import InboxRecord, OutboxMessage, OutboxState
from jmsish.contrib.storage import FORMAT, Backlog, Row, State, is_contiguous


def select_state(database: str) -> State | None:
    row = OutboxState.objects.using(database).values_list("format", "lease_until").first()
    return None if row is None else State(*row)


class ModelStorage:
    """Implements ``jmsish.contrib.storage.Storage`` on one of the project's databases."""

    def __init__(self, database: str) -> None:
        self._database = database
        self._outbox = OutboxMessage.objects.using(database)
        self._waiting = self._outbox.filter(error__isnull=True).order_by("id")
        self._state = OutboxState.objects.using(database)

    def has_tables(self) -> bool:
        names = connections[self._database].introspection.table_names()
        return all(model._meta.db_table in names for model in (OutboxMessage, InboxRecord, OutboxState))

    def read_state(self) -> State:
        reset_queries()  # with DEBUG, Django records queries until a request ends
        if (found := select_state(self._database)) is not None:
            return found
        with suppress(IntegrityError):  # another relay was first
            self._state.create(id=1, format=FORMAT, lease_owner="", lease_until=0)
        return State()

    def take_lease(self, owner: str, until: int, others_from: int, others_to: int) -> bool:
        is_free = Q(lease_owner=owner) | ~Q(lease_until__range=(others_from, others_to))
        return bool(self._state.filter(is_free).update(lease_owner=owner, lease_until=until))

    def release_lease(self, owner: str) -> None:
        self._state.filter(lease_owner=owner).update(lease_owner="", lease_until=0)

    def read_size(self, limit: int) -> int | None:
        size: int | None = self._waiting.values(size=Length("message"))[:limit].aggregate(total=Sum("size"))["total"]
        return size

    def read_rows(self, limit: int) -> Sequence[Row]:
        return list(map(Row._make, self._waiting.values_list(*Row._fields)[:limit]))

    def delete_rows(self, ids: Sequence[int]) -> None:
        selection = Q(id__range=(ids[0], ids[-1])) if is_contiguous(ids) else Q(id__in=ids)
        self._outbox.filter(selection).delete()

    def set_aside(self, row_id: int, error: str) -> None:
        self._outbox.filter(id=row_id).update(error=error)

    def read_backlog(self) -> Backlog:
        oldest = Min("created_at", filter=Q(error__isnull=True))
        return Backlog(**self._outbox.aggregate(rows=Count("*"), set_aside=Count("error"), oldest=oldest))

    def expire_inbox(self, now: int, limit: int) -> int:
        expired = InboxRecord.objects.using(self._database).filter(expires_at__lt=now)
        keys = list(expired.order_by("expires_at").values_list("key", flat=True)[:limit])
        expired.filter(key__in=keys).delete()
        return len(keys)

    def disconnect(self) -> None:
        connections[self._database].close()
