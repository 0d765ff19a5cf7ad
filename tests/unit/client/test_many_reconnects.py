"""Repeated reconnects do not leak memory."""

from __future__ import annotations

import gc
import logging

from jmsish.client.commit import commit
from jmsish.client.receive import receive
from jmsish.modes import AcknowledgeMode
from tests.support.client.cutting import CuttingRig
from tests.support.client.rig import decode, encode


def test_memory_is_flat_over_a_thousand_reconnects() -> None:
    logging.disable(logging.CRITICAL)  # Captured log records would look like a leak.
    try:
        rig = CuttingRig()
        rig.core.notifier.event_listener = None
        temporary = rig.run(rig.core.temporary.create(topic=False))
        replies = rig.consumer(rig.session(), temporary)
        transacted = rig.session(AcknowledgeMode.TRANSACTED)
        consumer, producer = rig.consumer(transacted), rig.producer(transacted)
        alive: list[int] = []
        for number in range(1000):
            rig.core.now += 60
            rig.cut()
            rig.pump()
            assert not rig.core.offline
            if number % 250 == 249:
                rig.run(producer.send(encode("m"), None))
                rig.run(commit(transacted))
                assert decode(rig.run(receive(consumer, None))) == "m"
                rig.run(commit(transacted))
                gc.collect()
                alive.append(len(gc.get_objects()))
    finally:
        logging.disable(logging.NOTSET)
    assert alive[3] - alive[1] < 200, f"objects alive after each 250: {alive}"
    assert replies.destination in rig.core.temporary.nodes and len(rig.core.temporary.aliases) <= 16
    assert rig.core.temporary.current(temporary) == replies.destination
