"""A close notices the end of a large message whose outcome arrived before it was written."""

from __future__ import annotations

import jmsish
from jmsish.testing import RouterNetwork
from tests.support.router.raw import TIMEOUT


def test_session_closes_after_a_half_written_message_is_released() -> None:
    errors: list[jmsish.JMSError | None] = []
    orders = jmsish.Queue("orders")
    with (
        RouterNetwork("INT.A") as network,
        jmsish.connect(network["INT.A"].url, prefetch=0) as worker,
        jmsish.connect(network["INT.A"].url, close_timeout=TIMEOUT) as shop,
    ):
        consumer = worker.create_session().create_consumer(orders)
        session = shop.create_session()
        session.create_producer(orders).send(bytes(8_000_000), on_completion=lambda _, error: errors.append(error))
        consumer.close()
        session.close()
    assert [type(error) for error in errors] == [jmsish.SendRejectedError]
