"""Accounts for every message of a random pair of listeners under a fault. JMSISH_SEEDS sets the number of systems."""

import os
import random
from collections import Counter

import pytest

from jmsish.broker.emulation.products import EMULATIONS

CONFIG = {"queues": {name: {} for name in ("orders", "orders.dead", "accepted", "accepted.dead", "invoices")}}


@pytest.mark.parametrize("seed", range(int(os.environ.get("JMSISH_SEEDS", "6"))))
def test_only_the_guilty_message_is_dead_lettered(api, seed, production, tmp_path):
    choose = random.Random(seed).choice
    fault = choose(["before_commit", "after_commit", "duplicate"])
    options = {
        "concurrency": choose([1, 3]),
        "batch_size": choose([1, 4, "auto"]),
        "prefetch": choose([None, 0, 20]),
        "max_deliveries": choose([1, 2, 8]),
    }
    orders = {str(number) for number in range(6)}
    guilty = choose([set(), {"1"}])
    properties = choose([{}, {"JMSXGroupID": "customer"}])
    calls = []

    def accept(message, context):
        assert message.body not in guilty
        calls.append(message.body)
        context.send("accepted", message.body)

    def bill(message, context):
        context.send("invoices", message.body)

    workers = [api.Worker(choose([production, f"failover:({production})"])) for _ in range(choose([1, 2]))]
    for worker in workers:
        worker.listener("orders", max_attempts=2, **options)(accept)
        worker.listener("accepted")(bill)

    profile = choose([None, "rabbitmq", *(name for name in EMULATIONS if name != "ibmmq")])  # runs no worker
    with api.Harness(fault=fault, profile=profile, store=choose([None, None, tmp_path]), config=CONFIG) as harness:
        harness.start(*workers)
        for order in sorted(orders):
            harness.send("orders", order, properties=properties)
        harness.advance(50 if guilty else 0, raise_errors=not guilty)

        invoices = Counter(message.body for message in harness.broker.queue("invoices").messages())
        assert invoices == Counter(message.body for message in harness.sent("invoices"))
        assert set(invoices) == orders - guilty
        assert {message.body for message in harness.sent("orders.dead")} == guilty
        assert {queue.name for queue in harness.broker.queues() if queue.depth} <= {"invoices", "orders.dead"}
        if workers[0].health.transactional:
            assert set(invoices.values()) == {2 if fault == "duplicate" else 1}
        if fault != "after_commit":
            assert min(Counter(calls).values()) >= 2
