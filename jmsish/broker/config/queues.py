"""The ``[queues]`` section: queues declared at startup."""

from __future__ import annotations

from jmsish.broker.common.names import check_queue_name
from jmsish.broker.config.reader import ConfigTable
from jmsish.broker.config.settings import QueueSettings


def read_queues(config: ConfigTable) -> tuple[dict[str, QueueSettings], frozenset[str]]:
    """Parse the ``[queues]`` section. Also return the names of the queues that are explicitly not durable."""
    queues = {}
    non_durable = set()
    for name, table in config.subtables("queues").items():
        with table.errors.collect():
            check_queue_name(name, table.location)
        valid = {}
        for key, value in table.values.items():
            with table.errors.collect():
                QueueSettings.from_mapping({key: value}, table.location)  # one at a time, to report every error
                valid[key] = value
        with table.errors.collect():
            queues[name] = QueueSettings.from_mapping(valid, table.location)
        if table.get("durable") is False:
            non_durable.add(name)
    return queues, frozenset(non_durable)
