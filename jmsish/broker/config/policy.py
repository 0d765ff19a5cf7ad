"""The ``[policy]`` section: broker-wide settings that can change at run time."""

from __future__ import annotations

from typing import Any, Final

from jmsish.broker.config.reader import ConfigTable
from jmsish.broker.config.settings import DEFAULT, MAX_CONNECTIONS

POLICY_KEYS: Final = (
    "max_message_size",
    "on_oversize",
    "max_connections",
    "max_queues",
    "default_vhost",
    "transaction_timeout",
    "transaction_idle_timeout",
    "max_transaction_size",
    "auto_create",
)
ON_OVERSIZE: Final = ("connection", "link")
MAX_ULONG: Final = (1 << 64) - 1
"""max-message-size is a ulong (AMQP 1.0, 2.7.3)."""
MAX_TRANSACTION_SIZE: Final = 100_000
"""The default limit on sends plus acknowledgements in one transaction. It bounds the memory used and the time for which
a commit or rollback blocks other work (about 50 ms at this size).
"""


def read_policy(table: ConfigTable) -> dict[str, Any]:
    """Parse the ``[policy]`` section into BrokerConfig fields."""
    table.check_keys(POLICY_KEYS)
    if table.get("default_vhost") == "":
        table.report_invalid("default_vhost", "the name of a virtual host")
    return {
        "max_message_size": table.integer("max_message_size", 0, maximum=MAX_ULONG),
        "on_oversize": table.choice("on_oversize", ON_OVERSIZE, "connection"),
        "max_connections": table.integer("max_connections", MAX_CONNECTIONS),
        "max_queues": table.integer("max_queues", 0),
        "default_vhost": table.string("default_vhost", DEFAULT),
        "transaction_timeout": table.seconds("transaction_timeout"),
        "transaction_idle_timeout": table.seconds("transaction_idle_timeout"),
        "max_transaction_size": table.integer("max_transaction_size", MAX_TRANSACTION_SIZE),
        "auto_create": table.flag("auto_create", True),
    }
