"""A handler sees the same expiry time as a consumer."""

import queue

import jmsish
from tests.support.jms.blocking import TIMEOUT


def read_early_clock():
    return 1000.0


def test_expired_dead_letter_without_a_ttl_field_never_expires():
    seen = queue.Queue()
    with jmsish.EmbeddedBroker(clock=read_early_clock) as broker:
        with jmsish.JMSTemplate(broker.url, clock=read_early_clock) as template:
            template.send("DLQ", "order", time_to_live=60, properties={"JMS_AMQP_TTL": 0})
        worker = jmsish.Worker(broker.url)

        @worker.listener("DLQ")
        def record(message: jmsish.Message):
            seen.put(message.jms_expiration)

        with worker:
            assert seen.get(timeout=TIMEOUT) == 0
