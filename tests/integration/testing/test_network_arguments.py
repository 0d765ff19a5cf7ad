"""The arguments of a router network reach each of its routers."""

from queue import SimpleQueue

import jmsish
from jmsish.testing import RouterNetwork


def test_multicast_prefixes_may_come_from_an_iterator():
    with RouterNetwork("INT.A-INT.B", multicast=iter(["news."])) as network:
        with jmsish.connect(network["INT.B"].url) as connection:
            received = SimpleQueue()
            for _ in range(2):
                connection.create_session().create_consumer("news.eu").listener = received.put
            connection.create_session().create_producer("news.eu").send("report")
            assert [received.get(timeout=5).text for _ in range(2)] == ["report", "report"]
