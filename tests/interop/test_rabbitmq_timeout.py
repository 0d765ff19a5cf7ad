"""The consumer timeout, which a quorum queue has for AMQP 1.0 from RabbitMQ 4.3 on."""

import uuid
from contextlib import ExitStack, suppress
from queue import Empty, SimpleQueue

import pytest

import jmsish
from jmsish.codec.states import Released
from tests.interop.brokers import rabbitmq_release
from tests.interop.support import TIMEOUT, drain, fill, on_brokers

pytestmark = [on_brokers("rabbitmq:quorum"), pytest.mark.extended]

SECONDS = 1


class Holder(ExitStack):
    """Receives the first of two messages from a new queue, and does not acknowledge it."""

    def __init__(self, server, arguments, **options):
        super().__init__()
        queue = f"timed.{uuid.uuid4().hex}"
        server.declare_queue(queue, **arguments)
        fill(server.url, queue, ["first", "second"])
        connection = self.enter_context(jmsish.connect(server.url, **options))
        self.errors = SimpleQueue()
        connection.exception_listener = self.errors.put
        session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.INDIVIDUAL)
        self.consumer = session.create_consumer(queue)
        self.message = self.consumer.receive(TIMEOUT)
        (self.delivery,) = session._core.deliveries.delivered.values()

    def wait_for_timeout(self):
        """Return whether the broker has taken the message back."""
        with suppress(Empty):
            error = self.errors.get(timeout=TIMEOUT if rabbitmq_release.HAS_CONSUMER_TIMEOUT else 3 * SECONDS)
            return "took back a message" in str(error)
        return False


@pytest.mark.parametrize(
    ("arguments", "option"), [({"consumer_timeout": SECONDS * 1000}, None), ({}, SECONDS)], ids=["queue", "option"]
)
def test_timeout_releases_the_message_without_settling_it(server, arguments, option):
    with Holder(server, arguments, rabbitmq_consumer_timeout=option) as holder:
        assert holder.wait_for_timeout() == rabbitmq_release.HAS_CONSUMER_TIMEOUT
        assert isinstance(holder.delivery.remote_state, Released) == rabbitmq_release.HAS_CONSUMER_TIMEOUT
        assert not holder.delivery.remote_settled
        # The client answers with accepted, which resumes the consumer and leaves the message in the queue.
        holder.message.acknowledge()
        expected = ["first", "second"] if rabbitmq_release.HAS_CONSUMER_TIMEOUT else ["second"]
        assert drain(holder.consumer, len(expected)) == expected


def test_default_overrides_the_queues_timeout(server):
    arguments = {"consumer_timeout": SECONDS * 1000}
    with Holder(server, arguments) as holder, Holder(server, arguments, rabbitmq_consumer_timeout=2 * SECONDS) as later:
        later.wait_for_timeout()
        assert holder.errors.empty()
        holder.message.acknowledge()
        assert drain(holder.consumer, 1) == ["second"]
