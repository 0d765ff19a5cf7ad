"""Proton's Python API: `MessagingHandler` for streaming and transactions, and `BlockingConnection` for round trips.

Its messages lack the JMS headers and annotations, so they are smaller than those of the other clients.
"""

from __future__ import annotations

from collections import deque
from typing import Any

from proton import UNDESCRIBED, Array, Data, Message, symbol
from proton.handlers import MessagingHandler, TransactionHandler
from proton.reactor import Container, LinkOption
from proton.utils import BlockingConnection

from tests.bench.clients.protocol import BATCH, PREFETCH, TEXT, TIMEOUT, BaseProgram


class QueueNode(LinkOption):
    """Requests a queue, because Artemis would otherwise create a topic."""

    def apply(self, link: Any) -> None:
        node = link.target if link.is_sender else link.source
        node.capabilities.put_object(Array(UNDESCRIBED, Data.SYMBOL, symbol("queue")))  # type: ignore[arg-type]


class BaseHandler(MessagingHandler):
    """Runs one workload on its own connection."""

    def __init__(self, program: BaseProgram, queue: str, count: int, **options: Any) -> None:
        super().__init__(peer_close_is_error=True, **options)
        self.url, self.watch, self.check = program.url, program.watch, program.check
        self.queue, self.count = queue, count
        self.done = 0
        self.error: str | None = None

    def on_start(self, event: Any) -> None:
        self.container = event.container
        self.connection = event.container.connect(self.url, allowed_mechs="ANONYMOUS", reconnect=False)

    def on_transport_error(self, event: Any) -> None:
        self.fail(event.transport.condition)

    def on_connection_error(self, event: Any) -> None:
        self.fail(event.connection.remote_condition)

    def on_session_error(self, event: Any) -> None:
        self.fail(event.session.remote_condition)

    def on_link_error(self, event: Any) -> None:
        self.fail(event.link.remote_condition)

    def on_rejected(self, event: Any) -> None:
        self.fail(event.delivery.remote.condition)

    def fail(self, reason: object) -> None:
        self.error = self.error or str(reason)
        self.connection.close()

    def run(self) -> None:
        Container(self).run()
        if self.error is not None or self.done != self.count:
            raise SystemExit(f"proton: {self.done} of {self.count}: {self.error}")


class Sender(BaseHandler):
    sent = 0

    def on_connection_opened(self, event: Any) -> None:
        self.container.create_sender(self.connection, self.queue, options=QueueNode())

    def on_sendable(self, event: Any) -> None:
        if not self.sent:
            self.watch.start()
        sender = event.sender
        while self.sent < self.count and sender.credit:
            sender.send(Message(TEXT))
            self.sent += 1

    def on_accepted(self, event: Any) -> None:
        self.done += 1
        if self.done == self.count:
            self.watch.stop()
            self.connection.close()


class Receiver(BaseHandler):
    def on_connection_opened(self, event: Any) -> None:
        self.watch.start()
        self.container.create_receiver(self.connection, self.queue, options=QueueNode())

    def on_message(self, event: Any) -> None:
        if self.done < self.count:
            self.check(event.message)
            self.done += 1
            if self.done == self.count:
                event.receiver.close()

    def on_link_closed(self, event: Any) -> None:
        self.watch.stop()
        self.connection.close()


class TransactedWorker(BaseHandler, TransactionHandler):
    """Receives and sends `batch` messages per commit. If `tuned`, it prefetches and settles before the discharge."""

    output_suffix = ".out"

    def __init__(self, *arguments: Any, batch: int, tuned: bool) -> None:
        super().__init__(*arguments, prefetch=PREFETCH if tuned else 0, auto_accept=False)
        self.batch, self.tuned = batch, tuned
        self.receiver: Any = None
        self.inbox: deque[tuple[Message, Any]] = deque()
        self.transaction: Any = None
        self.sender: Any = None
        self.started = False

    def on_connection_opened(self, event: Any) -> None:
        self.sender = self.container.create_sender(
            self.connection, self.queue + self.output_suffix, options=QueueNode()
        )
        self.receiver = self.container.create_receiver(self.connection, self.queue, options=QueueNode())
        self.declare()

    def declare(self) -> None:
        self.transaction = None
        self.container.declare_transaction(self.connection, handler=self, settle_before_discharge=self.tuned)

    def on_transaction_declared(self, event: Any) -> None:
        if not self.started:
            self.started = True
            self.watch.start()
        self.transaction = event.transaction
        # The ID is a view of memory that Proton reuses.
        self.transaction.id = bytes(self.transaction.id)
        if not self.tuned:
            self.receiver.flow(self.batch)
        self.step()

    def on_message(self, event: Any) -> None:
        self.inbox.append((event.message, event.delivery))
        self.step()

    def on_sendable(self, event: Any) -> None:
        self.step()

    def step(self) -> None:
        transaction = self.transaction
        if transaction is None or len(self.inbox) < self.batch or self.sender.credit < self.batch:
            return
        for _ in range(self.batch):
            message, delivery = self.inbox.popleft()
            self.check(message)
            transaction.accept(delivery)
            transaction.send(self.sender, Message(TEXT))
        self.transaction = None
        transaction.commit()

    def on_transaction_committed(self, event: Any) -> None:
        self.done += 1
        if self.done < self.count:
            self.declare()
        else:
            self.watch.stop()
            self.connection.close()

    def on_transaction_declare_failed(self, event: Any) -> None:
        self.fail("declare failed")

    def on_transaction_commit_failed(self, event: Any) -> None:
        self.fail("commit failed")

    def on_transaction_aborted(self, event: Any) -> None:
        self.fail("aborted")


class RetryingWorker(TransactedWorker):
    """Rolls each message back once, and then replaces it in its own queue."""

    output_suffix = ""
    is_retry = False

    def step(self) -> None:
        if self.is_retry:
            super().step()
        elif self.transaction is not None and self.inbox:
            message, delivery = self.inbox.popleft()
            self.check(message)
            self.transaction.accept(delivery)
            self.transaction.abort()
            self.transaction = None

    def on_transaction_aborted(self, event: Any) -> None:
        self.is_retry = True
        self.declare()

    def on_transaction_committed(self, event: Any) -> None:
        self.is_retry = False
        super().on_transaction_committed(event)


class Program(BaseProgram):
    tuned = True

    def async_send(self, count: int, queue: str) -> None:
        Sender(self, queue, count).run()

    completion_send = async_send

    def receive(self, count: int, queue: str) -> None:
        Receiver(self, queue, count, prefetch=PREFETCH).run()

    def transacted(self, count: int, queue: str) -> None:
        TransactedWorker(self, queue, count, batch=BATCH, tuned=self.tuned).run()

    def transacted_single(self, count: int, queue: str) -> None:
        TransactedWorker(self, queue, count, batch=1, tuned=self.tuned).run()

    def transacted_retry(self, count: int, queue: str) -> None:
        RetryingWorker(self, queue, count, batch=1, tuned=self.tuned).run()

    def blocking(self) -> Any:
        return BlockingConnection(self.url, timeout=TIMEOUT, allowed_mechs="ANONYMOUS")

    def sync_send(self, count: int, queue: str) -> None:
        connection = self.blocking()
        sender = connection.create_sender(queue, options=QueueNode())
        for _ in self.watch.laps(count):
            sender.send(Message(self.text, durable=True, properties=self.properties))
        connection.close()

    def request_reply(self, count: int, queue: str) -> None:
        connection = self.blocking()
        sender = connection.create_sender(queue, options=QueueNode())
        receiver = connection.create_receiver(None, dynamic=True, credit=10)
        reply_to = receiver.link.remote_source.address
        for _ in self.watch.laps(count):
            sender.send(Message(TEXT, durable=True, reply_to=reply_to))
            self.check(receiver.receive(timeout=TIMEOUT))
            receiver.accept()
        connection.close()


if __name__ == "__main__":
    Program.serve()
