"""Request and reply over a temporary queue.

The server copies each request's message ID to the reply's correlation ID. `JMSTemplate.request` and `Worker` implement
this pattern for you.

Usage: python examples/request_reply.py [amqp://host]
"""

from __future__ import annotations

import sys
import threading
import uuid

import jmsish

RATES = {"EUR": 1.0, "CHF": 1.04, "GBP": 1.17, "USD": 0.92}
MAX_ATTEMPTS = 3


class RateServer(threading.Thread):
    """Replies to requests until it receives "stop". Dead-letters a request that it cannot answer."""

    def __init__(self, url: str, queue: str) -> None:
        super().__init__(name="rate server", daemon=True)
        self.url = url
        self.queue = queue
        self.answered = 0

    def run(self) -> None:
        with jmsish.connect(self.url) as connection:
            # The default mode would acknowledge a request before it is answered.
            session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.INDIVIDUAL)
            producer = session.create_producer()  # anonymous: each send names its destination
            for request in session.create_consumer(self.queue, prefetch=0):
                if request.body == "stop":
                    request.acknowledge()
                    return
                try:
                    if request.delivery_count > MAX_ATTEMPTS:
                        producer.send(request, destination=f"{self.queue}.dead", message_id=request.jms_message_id)
                    else:
                        self.reply(session, producer, request)
                    request.acknowledge()
                except Exception as error:
                    print(f"  failed: {error!r}")
                    session.recover()

    def reply(self, session: jmsish.Session, replies: jmsish.MessageProducer, request: jmsish.Message) -> None:
        currency = str(request.body)
        rate = RATES.get(currency)
        response = session.create_map_message({"currency": currency, "known": rate is not None, "rate": rate or 0.0})
        response.jms_correlation_id = request.jms_message_id
        replies.send(response, destination=request.jms_reply_to)
        self.answered += 1


def request_rates(session: jmsish.Session, queue: jmsish.Queue, currencies: list[str]) -> dict[str, jmsish.Message]:
    """Send all requests, then match the replies by correlation ID."""
    inbox = session.create_temporary_queue()
    producer = session.create_producer(queue)
    waiting = {}
    for currency in currencies:
        request = session.create_text_message(currency)
        request.jms_reply_to = inbox
        producer.send(request)
        waiting[request.jms_message_id] = currency
    responses = {}
    with session.create_consumer(inbox) as consumer:
        while waiting:
            reply = consumer.receive(timeout=5)
            assert reply is not None, f"no reply for {sorted(waiting.values())}"
            # A server that fails after its send replies twice.
            if reply.jms_correlation_id in waiting:
                responses[waiting.pop(reply.jms_correlation_id)] = reply
    inbox.delete()
    return responses


def demonstrate(url: str) -> None:
    name = f"rates-{uuid.uuid4().hex[:8]}"
    server = RateServer(url, name)
    server.start()
    with jmsish.connect(url) as connection, connection.create_session() as session:
        queue = session.create_queue(name)
        responses = request_rates(session, queue, ["CHF", "GBP", "XXX"])
        for currency, reply in responses.items():
            print(f"  {currency}: {reply.body['rate'] if reply.body['known'] else 'unknown'}")
        session.create_producer(queue).send("stop")
        server.join(5)
    assert not server.is_alive()
    assert responses["CHF"].body["rate"] == 1.04 and not responses["XXX"].body["known"]
    print(f"{server.answered} requests answered")


def main() -> None:
    if len(sys.argv) > 1:
        demonstrate(sys.argv[1])
    else:
        with jmsish.EmbeddedBroker() as broker:
            demonstrate(broker.url)


if __name__ == "__main__":
    main()
