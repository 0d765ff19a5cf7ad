"""Session programs whose own code fails, on each broker's default queues and on its emulation."""

import threading
import time
import uuid

import pytest

import jmsish
from jmsish.client import listener_backoff
from tests.interop.support import RABBITMQ, TIMEOUT, drain_queue, extended, fill, on_brokers, wait_until
from tests.support.failing_sessions import PROGRAMS, Broker, Program, Run, check_accounts, finish
from tests.support.jms.api import AioApi, SyncApi
from tests.support.jms.steps import MODES

DEFAULTS = {
    "artemis": (10, "DLQ"),
    "classic-defaults": (None, "ActiveMQ.DLQ"),
    "rabbitmq:quorum": (21, None),
    "rabbitmq:classic": (None, None),
}
"""The delivery limit and the dead-letter queue."""
SAMPLE = (
    Program("listener", "auto", "raise"),
    Program("listener", "transacted", "rollback", 3),
    Program("loop", "individual", "recover"),
)
LISTENERS = (("auto", "raise"), ("client", "recover"), ("transacted", "rollback"))


def on_programs(programs, servers=DEFAULTS, sample=SAMPLE):
    """Run a test with each program that each broker supports. All but the sample are slow."""
    cells = [
        pytest.param(name, program, id=f"{name}-{program}", marks=[] if program in sample else pytest.mark.extended)
        for name in servers
        for program in programs
        if not (name in RABBITMQ and program.mode == "transacted")
    ]
    return pytest.mark.parametrize(("server", "program"), cells, indirect=["server"])


@pytest.fixture(params=["sync", *extended("aio")])
def api(request):
    return {"sync": SyncApi, "aio": AioApi}[request.param]("vm")


@pytest.fixture
def real(request, server):
    return Broker(server.url, server.create_queue, *DEFAULTS[request.node.callspec.params["server"]])


@pytest.fixture
def emulated(server, real):
    def create_queue():
        name = f"plain.{uuid.uuid4().hex}"
        if server.name != "rabbitmq":
            return name
        if server.queue_type == "quorum":
            broker.declare_queue(name)  # A template would switch the delivery limit off.
        else:
            with jmsish.JMSTemplate(broker.url) as jms:
                jms.declare_queue(name, arguments={"x-queue-type": "classic"})
        return name

    with jmsish.EmbeddedBroker(profile=server.profile) as broker:
        yield real._replace(url=broker.url, create_queue=create_queue)


@on_programs(PROGRAMS, sample=(*SAMPLE, Program("listener", "client", "raise")))
async def test_every_message_is_accounted_for(api, real, emulated, program, caplog, monkeypatch):
    monkeypatch.setattr(listener_backoff, "_MAX_DELAY", listener_backoff._FIRST_DELAY)
    assert await check_accounts(api, real, program, caplog) == await check_accounts(api, emulated, program, caplog)


@on_programs(
    [Program("listener", *each, sessions) for each in LISTENERS for sessions in (1, 3)],
    servers=["artemis", "rabbitmq:quorum"],
    sample=(),
)
async def test_outage_of_five_seconds_leaves_the_backlog(api, server, real, program):
    names = [f"m{number}" for number in range(100)]
    run = Run(api, real, program, names, lambda name: True)
    await run.start()
    end = time.monotonic() + 5
    while time.monotonic() < end:  # The outage.
        await api.pause()
    await run.stop()
    queued = run.take_queued()
    dead = run.take_dead(len(names) - len(queued))
    print(f"{len(run.failed)} attempts, {len(names) - len(queued)} left the queue")
    assert sorted(queued + dead) == sorted(names)
    assert len(dead) <= 8


@on_programs([Program("listener", *each) for each in LISTENERS])
async def test_bad_message_does_not_stop_another_queue(api, real, emulated, program, monkeypatch):
    monkeypatch.setattr(listener_backoff, "_FIRST_DELAY", 3600)
    monkeypatch.setattr(listener_backoff, "_MAX_DELAY", 3600)
    names = [f"m{number}" for number in range(10)]
    for broker in (real, emulated):
        failing = Run(api, broker, program, ["bad"], lambda name: True)
        healthy = Run(api, broker, program, [], lambda name: False)
        connection = await listen_in_one_session(api, failing, healthy)
        await failing.wait_until(lambda run=failing: len(run.failed) >= 4)
        fill(broker.url, healthy.queue, names)
        await healthy.wait_until(lambda run=healthy: len(run.handled) == len(names))
        await connection.close()
        assert healthy.handled == names
        assert failing.failed == ["bad"] * 4
        assert failing.take_queued() == ["bad"]


@on_programs([Program("listener", *each) for each in LISTENERS])
async def test_second_listener_does_not_overtake_the_failed_message(api, real, emulated, program):
    async def check(broker):
        names = [f"m{number}" for number in range(10)]
        run = Run(api, broker, program, names, lambda name: name == "m2" and len(run.failed) < 7)
        connection = await listen_in_one_session(api, run, run)
        await run.wait_until(lambda: len(run.handled) == len(names))
        await connection.close()
        assert run.handled == names

    await check(real)
    await check(emulated)


@on_programs([Program("listener", mode, "raise") for mode in ("client", "transacted")], sample=PROGRAMS)
async def test_batch_of_a_listener_that_raises_is_processed_once(api, real, program):
    """The listener keeps its batch in CLIENT mode. In a transaction, the sends of the failed batch are undone."""
    names, source, target = ["m1", "m2", "m3", "m4"], real.create_queue(), real.create_queue()
    fill(real.url, source, names)
    connection = await api.connect(real.url, start=False)
    session = await connection.create_session(**MODES[program.mode])
    producer, log = await session.create_producer(target), api.log()
    failures = [LookupError("no such customer")]

    async def listener(message):
        if message.body == "m2" and failures:
            if session.transacted:
                await producer.send("half of the work")
            raise failures.pop()
        await producer.send(message.body)
        if message.body == "m4":
            await finish(session, message)
            log.add("finished")

    (await session.create_consumer(source)).listener = listener
    await connection.start()
    await log.wait_for("finished")
    await connection.close()
    assert drain_queue(real.url, target) == names
    assert drain_queue(real.url, source) == []


@on_brokers("classic-defaults")
@pytest.mark.parametrize("mode", ["client", "transacted"])
def test_failure_of_a_listener_whose_session_is_closing_is_counted(server, mode):
    queue, is_running = server.create_queue(), threading.Event()
    fill(server.url, queue, ["m1"])

    def fail_during_the_close(message):
        is_running.set()
        wait_until(lambda: session._core.closing, "the close")
        raise LookupError("no such customer")

    with jmsish.connect(server.url) as connection:
        session = connection.create_session(**MODES[mode])
        session.create_consumer(queue).listener = fail_during_the_close
        assert is_running.wait(TIMEOUT)
        session.close()
        assert connection.create_session().create_consumer(queue).receive(TIMEOUT).delivery_count == 2


async def listen_in_one_session(api, first, second):
    connection = await api.connect(first.broker.url, start=False)
    session = await connection.create_session(**MODES[first.program.mode])
    await first.listen(session)
    await second.listen(session)
    await connection.start()
    return connection


@on_brokers("artemis")
async def test_large_message_without_a_delivery_count_is_delayed(api, real, caplog):
    program = Program("listener", "transacted", "rollback")
    run = Run(api, real, program, ["large"], lambda name: len(run.failed) < 5, padding=200_000)
    await run.start()
    await run.wait_until(lambda: run.handled)
    await run.stop()
    assert "delaying further retries" in caplog.text


@on_brokers(*RABBITMQ)
class TestMaxRedeliveriesInASharedUrl:
    @pytest.fixture(autouse=True)
    def dead_letter(self, server):
        self.server = server
        self.url = f"{server.url}?jms.redeliveryPolicy.maxRedeliveries=2"
        self.dead = server.create_queue().name
        self.work = self.create_queue(self.dead)
        fill(self.url, self.work, ["order"])
        self.fail_until_refused(self.work)

    def create_queue(self, dead, **options):
        name = f"work.{uuid.uuid4().hex}"
        self.server.declare_queue(name, dead_letter_exchange="", dead_letter_routing_key=dead, **options)
        return name

    def fail_until_refused(self, queue):
        with jmsish.connect(self.url) as connection:
            session = connection.create_session(**MODES["client"])
            consumer = session.create_consumer(queue)
            for _ in range(3):
                assert consumer.receive(TIMEOUT).body == "order"
                session.recover()
            assert consumer.receive_no_wait() is None

    def test_dead_letter_can_be_read_repeatedly(self):
        for _ in range(5):
            with jmsish.connect(self.url) as connection:
                consumer = connection.create_session(**MODES["client"]).create_consumer(self.dead)
                assert consumer.receive(TIMEOUT).body == "order"
        assert drain_queue(self.url, self.dead, 1) == ["order"]

    @pytest.mark.parametrize("route", ["back", "elsewhere", "delayed"])
    def test_replayed_message_stays_limited(self, route):
        queue = self.create_queue(self.dead) if route == "elsewhere" else self.work
        target = self.create_queue(queue, message_ttl=1) if route == "delayed" else queue
        with jmsish.connect(self.url) as connection:
            session = connection.create_session()
            session.create_producer(target).send(session.create_consumer(self.dead).receive(TIMEOUT))
        self.fail_until_refused(queue)
        assert drain_queue(self.url, self.dead, 1) == ["order"]

    def test_new_message_from_a_waiting_queue_stays_limited(self):
        fill(self.url, self.create_queue(self.work, message_ttl=1), ["order"])
        self.fail_until_refused(self.work)
        assert drain_queue(self.url, self.dead, 2) == ["order", "order"]
