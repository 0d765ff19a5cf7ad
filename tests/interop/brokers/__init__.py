"""Launchers that run real brokers as child processes on the loopback interface.

Example:
    with Artemis(folder) as server:
        queue = server.create_queue()
        connection = jmsish.connect(server.url)
"""

from tests.interop.brokers.artemis import Artemis, artemis_pair
from tests.interop.brokers.base import CAPACITY, Server
from tests.interop.brokers.broker_j import BrokerJ, DefaultBrokerJ
from tests.interop.brokers.bundled import Bundled
from tests.interop.brokers.classic import Classic, DefaultClassic, SchedulingClassic
from tests.interop.brokers.rabbitmq import RabbitMQ, RabbitMQ3, rabbitmq_cluster

__all__ = [
    "CAPACITY", "SERVERS", "Artemis", "BrokerJ", "Bundled", "Classic", "DefaultClassic", "RabbitMQ", "RabbitMQ3",
    "Server", "artemis_pair", "rabbitmq_cluster",
]  # fmt: skip

SERVERS = {
    server.name: server
    for server in (
        Artemis,
        BrokerJ,
        DefaultBrokerJ,
        Classic,
        DefaultClassic,
        SchedulingClassic,
        RabbitMQ,
        RabbitMQ3,
        Bundled,
    )
}
