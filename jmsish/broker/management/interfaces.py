"""The parts of a broker and its connections that management uses. The ``server`` package implements them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Protocol

from jmsish.broker.common.memory_budget import MemoryBudget
from jmsish.broker.common.scheduler import JobScheduler
from jmsish.broker.exchanges.freeze import FreezeManager
from jmsish.broker.links.interfaces import AddressSubject
from jmsish.broker.management.views import ExchangeView, QueueView, ViewableConnection
from jmsish.broker.nodes.registry import NodeRegistry
from jmsish.broker.queues.queue import Queue
from jmsish.broker.security.admission import Denials
from jmsish.broker.store_records import StoreStatistics
from jmsish.codec.states import AmqpError
lazy from jmsish.broker.management.leases import Leases
lazy from jmsish.broker.management.node import ManagementNode
lazy from jmsish.broker.management.query import QueryRunner


class ManagedConnection(AddressSubject, ViewableConnection, Protocol):
    """A connection that sends management requests or is the subject of one."""

    reply_queues: dict[str, Queue]
    ended: bool
    leases: Leases
    number: int

    def hold_output(self) -> None: ...
    def begin_waiting(self) -> None: ...
    def end_waiting(self) -> None: ...
    def close(self, error: AmqpError | None) -> None: ...


class ManagedBroker(Protocol):
    """A broker whose queues, exchanges and connections can be managed."""

    name: str
    denials: Denials
    freezes: FreezeManager
    jobs: JobScheduler
    management: ManagementNode
    memory: MemoryBudget
    nodes: NodeRegistry
    queries: QueryRunner
    store_statistics: StoreStatistics | None

    @property
    def store_version(self) -> int: ...
    def memory_used(self) -> int: ...
    def next_number(self) -> int: ...
    def opened_connections(self) -> Sequence[ManagedConnection]: ...
    def queue(self, name: str) -> QueueView: ...
    def queues(self) -> list[QueueView]: ...
    def declare_queue(self, name: str, **settings: Any) -> QueueView: ...
    def delete_queue(self, name: str) -> None: ...
    def declare_exchange(self, name: str, type: str, **settings: Any) -> ExchangeView: ...
    def delete_exchange(self, name: str) -> None: ...
    def redirect(self, source: str, target: str) -> None: ...
    def end_redirect(self, source: str) -> int: ...
