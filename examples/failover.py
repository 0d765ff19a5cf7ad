"""Bill every order exactly once while the connection keeps failing.

A `failover:` connection restores its sessions after each failure. A rolled-back order is simply redelivered. If a
commit is in doubt, the worker looks for its last message to learn the outcome. Finally, the embedded broker restarts.

Usage: python examples/failover.py [amqp://host]
"""

from __future__ import annotations

import logging
import sys
import threading
import uuid
from collections import Counter

import jmsish
from jmsish.events import ConnectionEvent, ConnectionRestored
from jmsish.testing import cut

ORDERS = 30
SUFFIX = uuid.uuid4().hex[:8]
ORDER_QUEUE, BILL_QUEUE = jmsish.Queue(f"orders-{SUFFIX}"), jmsish.Queue(f"billed-{SUFFIX}")


def send_orders(url: str) -> None:
    with jmsish.connect(url) as connection:
        producer = connection.create_session().create_producer(ORDER_QUEUE)
        for number in range(ORDERS):
            producer.send(f"order {number}")


def was_committed(session: jmsish.Session, error: jmsish.TransactionInDoubtError) -> bool:
    """Look for the last message sent. This is reliable only while the queue has no consumers."""
    browser = session.create_browser(BILL_QUEUE)
    return any(message.jms_message_id == error.last_sent_id for message in browser)


def bill_orders(connection: jmsish.Connection) -> Counter[str]:
    """Bill all orders and count the outcomes of the commits."""
    session = connection.create_session(transacted=True)
    browser_session = connection.create_session()
    consumer, producer = session.create_consumer(ORDER_QUEUE), session.create_producer(BILL_QUEUE)
    outcomes: Counter[str] = Counter()
    for number in range(10_000):
        order = consumer.receive(timeout=2)
        if order is None:
            return outcomes
        producer.send(f"bill for {order.body}")
        if number % 7 == 3:
            cut(connection)  # simulates a network failure
        try:
            session.commit()
            outcomes["committed"] += 1
        except jmsish.TransactionRolledBackError:
            outcomes["rolled back"] += 1  # the order is redelivered
        except jmsish.TransactionInDoubtError as error:
            result = "committed" if was_committed(browser_session, error) else "rolled back"
            outcomes[f"in doubt ({result})"] += 1
    raise AssertionError("the queue never became empty")


def check(url: str) -> None:
    with jmsish.connect(url) as connection:
        session = connection.create_session()
        bills = [message.body for message in session.create_browser(BILL_QUEUE)]
        assert Counter(bills) == Counter(f"bill for order {number}" for number in range(ORDERS)), bills
        assert not list(session.create_browser(ORDER_QUEUE))
        for queue in (BILL_QUEUE, ORDER_QUEUE):
            consumer = session.create_consumer(queue)
            while consumer.receive_no_wait() is not None:
                pass


def restart(broker: jmsish.EmbeddedBroker) -> None:
    """Show that producers and consumers keep working after a broker restart."""
    with jmsish.connect(f"failover:({broker.url})", client_id="worker") as connection:
        restored = threading.Event()
        connection.event_listener = lambda event: restored.set() if isinstance(event, ConnectionRestored) else None
        session = connection.create_session()
        consumer, producer = session.create_consumer(ORDER_QUEUE), session.create_producer(ORDER_QUEUE)
        broker.stop()
        broker.start()
        assert restored.wait(10)
        producer.send("an order for the new broker")
        message = consumer.receive(timeout=10)
        assert message is not None
        print(f"after a restart of the broker: {message.body}")


def main() -> None:
    logging.basicConfig(stream=sys.stdout, level=logging.ERROR)
    url = sys.argv[1] if len(sys.argv) > 1 else None
    broker = None if url else jmsish.EmbeddedBroker()
    if broker is not None:
        broker.start()
        url = broker.url
    assert url is not None
    send_orders(url)
    events: Counter[str] = Counter()

    def count_event(event: ConnectionEvent) -> None:
        events[type(event).__name__] += 1

    with jmsish.connect(f"failover:({url})?failover.reconnectDelay=10") as connection:
        connection.event_listener = count_event
        outcomes = bill_orders(connection)
    check(url)
    print(f"{ORDERS} orders, each billed once; the connection broke {events['ConnectionInterrupted']} times")
    print("commits:", ", ".join(f"{count} {outcome}" for outcome, count in sorted(outcomes.items())))
    if broker is not None:
        restart(broker)
        broker.stop()


if __name__ == "__main__":
    main()
