"""The ``[queues]`` section: queues declared at startup."""

from __future__ import annotations

from jmsish.broker.common.names import check_queue_name
from jmsish.broker.config.errors import Table
from jmsish.broker.config.settings import QueueSettings


def read_queues(config: Table) -> dict[str, QueueSettings]:
    """Parse the ``[queues]`` section."""
    queues = {}
    for name, table in config.tables_of("queues").items():
        with table.faults.caught():
            check_queue_name(name, table.where)
        valid = {}
        for key, value in table.table.items():
            with table.faults.caught():
                QueueSettings.from_mapping({key: value}, table.where)  # one at a time, to report every error
                valid[key] = value
        with table.faults.caught():
            queues[name] = QueueSettings.from_mapping(valid, table.where)
    return queues
