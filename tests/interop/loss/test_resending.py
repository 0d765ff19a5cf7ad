"""A failover while sends wait for the broker's session window."""

from queue import SimpleQueue
from urllib.parse import urlsplit

import jmsish
from tests.interop.support import TIMEOUT, drain_queue, on_brokers
from tests.support.jms.failover import FaultyProxy


@on_brokers("rabbitmq:classic")
def test_failed_reconnects_do_not_duplicate_unwritten_sends(server, queue, request):
    address, outcomes = urlsplit(server.url), SimpleQueue()
    proxy = FaultyProxy(address.hostname, address.port)
    request.addfinalizer(proxy.close)
    url = server.url.replace(f":{address.port}", f":{proxy.port}")
    count = 60  # These messages of 1 MB exceed RabbitMQ's default window of 400 frames.
    with jmsish.connect(f"failover:({url})", send_timeout=TIMEOUT) as connection:
        producer = connection.create_session().create_producer(queue)
        producer.send("first")  # This waits for credit.
        proxy.mute = True
        for number in range(count):
            producer.send(str(number).ljust(1_000_000), on_completion=lambda _, error: outcomes.put(error))
        proxy.refusing, proxy.to_refuse = True, 3
        proxy.cut()
        proxy.mute = proxy.refusing = False
        errors = [outcomes.get(timeout=TIMEOUT) for _ in range(count)]
    resent = [str(number) for number, error in enumerate(errors) if error is None]
    assert resent and all(error.outcome_unknown for error in errors if error)
    assert [body.rstrip() for body in drain_queue(server.url, queue, 1 + len(resent))] == ["first", *resent]
