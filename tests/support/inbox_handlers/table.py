"""How a handler is entered into the table."""

from collections.abc import Callable
from typing import NamedTuple

POSTGRESQL = ("postgresql",)
MYSQL = ("mysql",)
SQLITE = ("sqlite",)
SERVERS = POSTGRESQL + MYSQL


class Case(NamedTuple):
    handler: Callable
    """Takes a `Call`, and returns what it has read."""
    vendors: tuple[str, ...]
    outbox: str = "home"
    """The schema whose outbox must get the handler's sends."""
    may_repeat: bool = False
    """Whether the inbox may roll back the first call and make it again."""
    exception: tuple[str, str] | None = None
    """If the result differs: the words with which the manual lists that, and a pattern for the difference."""


CASES = {}


def case(vendors=SERVERS + SQLITE, **options):
    def register(handler):
        assert handler.__name__ not in CASES
        CASES[handler.__name__] = Case(handler, vendors, **options)
        return handler

    return register


class Call:
    """One call of a handler. Each library adds `sql`, `savepoint`, `on_commit`, `driver` and `store`.

    Attributes:
        n: The number of the message, which is also a free ID in `items`.
        seen: What the handler's hooks have observed.
    """

    def __init__(self, database, n, context=None):
        self.database = database
        self.n = n
        self.seen = []
        self.sends = 0
        self._context = context

    def insert(self, name="new", offset=0):
        self.sql(f"INSERT INTO items VALUES ({self.n + offset}, '{name}', 0)")

    def send(self, ways=("context", "outbox")):
        """Send a message in each way. In a plain transaction, only count the rows that this should store."""
        self.sends += len(ways)
        if self._context is not None:
            for way in ways:
                send = self._context.send if way == "context" else self.store
                send("invoices", way)

    def run_on_driver(self, statement):
        cursor = self.driver.cursor()
        cursor.execute(statement.format(**self.database.quoted))
        cursor.close()
