"""Seeded batch jobs on every broker: a burst of messages, then at once a clean ending.

Afterwards nothing acknowledged returns, everything else returns once, and each send is there once.
`JMSISH_BURST_SEEDS` sets how many seeds run for each broker and ending.
"""

import json
import random
from collections import Counter
from dataclasses import asdict, replace

import pytest

import jmsish
from tests.interop.burst_jobs import Ledger, Plan, SessionJob, WorkerJob
from tests.interop.support import REAL_BROKERS, TIMEOUT, drain, fill, on_brokers, select_seeds
from tests.support.programs import run_program

SEEDS = select_seeds("JMSISH_BURST_SEEDS", quick=3, default=6)
ENDINGS = ["links", "session", "connection", "exit", "stop"]
APIS = ["threads", "asyncio"]
SIZES = [32, 33, 34, 100, 129, 199, 201, 257, 401, 999, 1001]
"""RabbitMQ holds back commands to a quorum queue after 32. Classic's pages hold 200. The default prefetch is 1,000."""
MAX_ROUND_TRIPS = 257
"""The largest burst for a job that waits for the broker, and perhaps its disk, at each message."""
LISTENERS = [
    {},
    {"concurrency": 4},
    {"batch_size": 50},
    {"batch_size": "auto"},
    {"batch_size": "shared", "concurrency": 4},
    {"list_size": 100},
]
MARKER = "marker"


def choose_plan(server, ending, seed):
    """Return the same plan for each broker, ending and seed."""
    queue_type = server.queue_type if server.name == "rabbitmq" else ""
    choose = random.Random(f"{server.name} {queue_type} {ending} {seed}").choice
    size = choose(SIZES)
    plan = Plan(
        api=choose(APIS),
        ending=ending,
        size=size,
        surplus=choose([0, 0, 1, 30, 1050]),
        prefetch=choose([None, None, 0, 1, 10, size]),
        order=choose(["forward", "reversed", "scattered"]),
    )
    return choose_worker(plan, choose) if ending == "stop" else choose_session(plan, server, choose)


def choose_session(plan, server, choose):
    consumers = choose([0, 1, 1, 2, 4])
    modes = ["DUPS_OK", "NONE", "CLIENT", "INDIVIDUAL", "INDIVIDUAL", "INDIVIDUAL"] if consumers else []
    mode = choose(["AUTO", *modes, *["TRANSACTED"] * 2 * server.transactions])
    sends = choose(["persistent"] if mode == "TRANSACTED" else ["persistent", "non-persistent", "callback"])
    plan = replace(plan, consumers=consumers, mode=mode, sends=choose([None, sends]) if consumers else sends)
    if mode in ("CLIENT", "INDIVIDUAL", "TRANSACTED"):
        plan = replace(plan, settles=choose(["all", "all", "half", "none"]), releases=choose([False, True]))
        if server.name == "classic":
            # Classic can pause a session that holds more messages than this.
            plan = replace(plan, size=min(plan.size, 1000))
    if mode == "NONE":
        # This mode may lose whatever is prefetched and not read.
        plan = replace(plan, surplus=0)
    if plan.prefetch in (0, 1) or (plan.sends == "persistent" and mode != "TRANSACTED"):
        plan = replace(plan, size=min(plan.size, MAX_ROUND_TRIPS))
    return plan


def choose_worker(plan, choose):
    plan = replace(plan, size=min(plan.size, MAX_ROUND_TRIPS), sends=choose([None, "persistent"]))
    if choose([False, False, True]):
        return overlap_handlers(plan, min(plan.size, 40))
    listener = choose(LISTENERS)
    if "list_size" in listener:
        # A list needs a prefetch of at least its size, and its handler can send only under the inbox.
        return replace(plan, listener=listener, prefetch=None, sends=None)
    return replace(plan, listener=listener)


def overlap_handlers(plan, count):
    """Have `count` handlers finish together. A prefetched message could wait for ever behind one of them."""
    return replace(plan, listener={"concurrency": count}, overlap=count, prefetch=0)


def read_queue(url, queue, expected):
    """Return all bodies in the queue. Once the expected ones have arrived, a marker shows where the queue ends."""
    bodies = []
    missing = set(expected)
    with jmsish.connect(url) as connection:
        session = connection.create_session()
        consumer = session.create_consumer(queue)
        # A broker may still be taking messages back from the job, and could put those behind an earlier marker.
        while missing:
            message = consumer.receive(TIMEOUT)
            assert message is not None, f"{len(missing)} messages are lost from {queue}: {sorted(missing)}"
            bodies.append(message.body)
            missing.discard(message.body)
        session.create_producer(queue).send(MARKER)
        while (message := consumer.receive(TIMEOUT)) is not None and message.body != MARKER:
            bodies.append(message.body)
        assert message is not None, f"the marker did not arrive in {queue}"
        return bodies + drain(consumer)


def find_excess(bodies, allowed):
    """Return the bodies that are not allowed, and each repeat of an allowed one."""
    return sorted((Counter(bodies) - Counter(set(allowed))).elements())


def run_and_check(server, plan):
    print(plan)
    source = server.create_queue().name
    target = server.create_queue().name if plan.sends else ""
    fill(server.url, source, plan.inputs)

    def check(ledger):
        unacknowledged = set(plan.inputs) - set(ledger.acknowledged)
        assert find_excess(ledger.received, plan.inputs) == [], "the job received these twice"
        returned = read_queue(server.url, source, unacknowledged)
        assert find_excess(returned, unacknowledged) == [], "these returned twice, or although they were acknowledged"
        if plan.sends:
            outputs = read_queue(server.url, target, ledger.sent)
            assert find_excess(outputs, ledger.sent) == [], "these arrived twice, or although they were not committed"
        if plan.sends == "callback" and plan.ending != "exit":
            assert ledger.confirmed == ledger.sent

    if plan.ending != "exit":
        job_class = WorkerJob if plan.ending == "stop" else SessionJob
        job_class(plan, server.url, source, target).run(check)
        return

    # The variable keeps the job from the garbage collector, which would close its connection before the exit.
    program = "from tests.interop.burst_jobs import run_without_close; job = run_without_close()"
    process = run_program(program, args=[server.url, source, target], stdin=json.dumps(asdict(plan)))
    ledger = Ledger(**json.loads(process.stdout))
    if "could not be flushed" not in process.stderr:
        check(ledger)
        return

    # An exit waits only two seconds, which a busy machine can exceed. After that warning, messages may repeat and
    # unconfirmed sends may be lost, but the rest must still be there.
    print(process.stderr)
    read_queue(server.url, source, set(plan.inputs) - set(ledger.acknowledged))
    if plan.sends:
        read_queue(server.url, target, ledger.confirmed)


@on_brokers(*REAL_BROKERS, "bundled")
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("ending", ENDINGS)
def test_burst_with_a_clean_ending_loses_and_repeats_nothing(server, ending, seed):
    run_and_check(server, choose_plan(server, ending, seed))


# RabbitMQ holds back outcomes while a quorum queue has 32 commands to confirm, and drops them if the session ends
# before its consumers have detached. Few seeds meet all the conditions for that, so the next two tests set them.


@on_brokers("rabbitmq:quorum")
@pytest.mark.parametrize("api", APIS)
@pytest.mark.parametrize("consumers", [1, 4])
@pytest.mark.parametrize("ending", ["session", "connection", "exit"])
def test_quick_acknowledgements_outlast_their_session(server, ending, consumers, api):
    plan = Plan(api, ending, size=100, prefetch=0, consumers=consumers, mode="INDIVIDUAL", order="scattered")
    run_and_check(server, plan)


@on_brokers("rabbitmq:quorum")
@pytest.mark.parametrize("api", APIS)
def test_acknowledgements_of_handlers_that_finish_together_outlast_the_stop(server, api):
    plan = Plan(api, "stop", size=200, order="scattered")
    run_and_check(server, overlap_handlers(plan, plan.size))
