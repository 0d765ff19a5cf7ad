"""The tables, in format 1. ``jmsish.contrib.django.models`` defines the same ones."""

from __future__ import annotations

from sqlalchemy import BigInteger, Column, Index, Integer, LargeBinary, MetaData, String, Table, Text, text

metadata = MetaData()
"""The tables of the outbox and inbox. Add it to Alembic's ``target_metadata``."""

_WAITING = text("error IS NULL")

outbox = Table(
    "jmsish_outbox",
    metadata,
    Column("id", BigInteger().with_variant(Integer, "sqlite"), primary_key=True),
    Column("message_id", Text, nullable=False),
    Column("destination", Text, nullable=False),
    Column("message", LargeBinary, nullable=False),
    Column("created_at", BigInteger, nullable=False),
    Column("error", Text),
    Index("jmsish_outbox_waiting", "id", postgresql_where=_WAITING, sqlite_where=_WAITING),
    # Otherwise SQLite reuses the IDs of deleted rows, and a slow relay could delete a row that it never sent.
    sqlite_autoincrement=True,
)

inbox = Table(
    "jmsish_inbox",
    metadata,
    Column("key", String(64), primary_key=True),
    Column("expires_at", BigInteger, nullable=False),
    Index("jmsish_inbox_expiry", "expires_at"),
)

state = Table(
    "jmsish_state",
    metadata,
    Column("id", Integer, primary_key=True, autoincrement=False),
    Column("format", Integer, nullable=False),
    Column("lease_owner", String(32), nullable=False),
    Column("lease_until", BigInteger, nullable=False),
)
