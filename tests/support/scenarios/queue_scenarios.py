"""A template's queue operations and their commands, on the bundled broker, Artemis, RabbitMQ and their emulations.

Subclasses supply these fixtures:

    url              the broker's TCP address
    product          "jmsish", "artemis" or "rabbitmq"
    list_nodes       a function that returns the names of all queues, and of Artemis's addresses
    list_clients     a function that returns the names that the broker's console shows for its connections
    restrict         a function that takes an operation, and returns a URL for a user who may not do it, and the name
                     of the missing permission
"""

import asyncio
import json
import re
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import asdict
from urllib.parse import urlsplit

import pytest

import jmsish
from jmsish import Queue, QueueInfo, Topic
from jmsish.cli.main import main
from tests.support.app import TIMEOUT, blocking_api, take_bodies, wait_for
from tests.support.relay import DOWN, Relay, reset

OPERATIONS = ("queue_info", "declare_queue", "purge_queue", "delete_queue")
REMOVAL = re.compile(rb"PURGE|DELETE|removeAllMessages|removeMessages|destroyQueue")
LOOKUP = re.compile(rb"READ|GET|listQueues")
SHORT = 0.05
"""A timeout that is meant to expire."""


class Trap(Relay):
    """Passes on the first request that matches a pattern, and loses its answer: by a cut, or else by holding it."""

    def __init__(self, url, pattern=None, *, cuts=True):
        self.pattern = pattern
        self.requests = 0
        self.sprung = threading.Event()
        self.is_open = threading.Event()
        """While this is clear, the broker's data is held."""
        self.is_open.set()
        self.before_passing = lambda: None
        self._cuts = cuts
        super().__init__(("127.0.0.1", urlsplit(url).port))

    def relay(self, source, sink, direction):
        while data := source.recv(65536):
            if direction == DOWN:
                if self._cuts and not self.is_open.is_set():
                    self.is_open.set()
                    return self.cut()
                self.is_open.wait()
            elif self.pattern is not None and self.pattern.search(data):
                self.requests += 1
                if self.requests == 1:
                    self.is_open.clear()
                    self.before_passing()
                    self.sprung.set()
            sink.sendall(data)
        # Not `cut`, because the client may have connected again before this thread sees the end.
        reset([source, sink])

    def close(self):
        self.is_open.set()
        super().close()


def count_endpoints(template):
    """Return the numbers of sessions and links that a template's connection has not seen the end of."""
    (resources,) = getattr(template, "_target", template)._by_scope.values()
    engine = resources.connection._connection._core.engine
    return len(engine.sessions), engine.remote_link_count


class QueueFixtures:
    @pytest.fixture(params=["sync", "aio"])
    def app(self, request):
        with blocking_api(request.param) as api:
            yield api

    @pytest.fixture
    def jms(self, app, url):
        with app.JMSTemplate(url, timeout=TIMEOUT) as template:
            yield template

    @pytest.fixture
    def other(self, url):
        """A second client, for preparing and checking."""
        with jmsish.JMSTemplate(url, timeout=TIMEOUT) as template:
            yield template

    @pytest.fixture
    def name(self):
        return f"q{uuid.uuid4().hex[:10]}"

    @pytest.fixture
    def session(self, url, name):
        with jmsish.connect(url, client_id=name, prefetch=0, declare=True) as connection:
            yield connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT)

    @pytest.fixture
    def fill(self, other):
        def fill(queue, count):
            other.declare_queue(queue)
            for number in range(count):
                other.send(queue, str(number))
            wait_for(lambda: other.queue_info(queue).available == count)

        return fill

    @pytest.fixture
    def own_nodes(self, list_nodes, name):
        return lambda: {each for each in list_nodes() if name in each}


class OperationScenarios(QueueFixtures):
    def test_missing_queue_is_not_created(self, jms, name, own_nodes):
        jms.ping()
        assert jms.queue_info(name) is None
        jms.delete_queue(Queue(name))
        with pytest.raises(jmsish.InvalidDestinationError, match=f"no queue '{name}'"):
            jms.purge_queue(name)
        assert own_nodes() == set()

    def test_life_of_a_queue(self, jms, name, product, own_nodes):
        unknown = None if product == "rabbitmq" else 0
        jms.declare_queue(name)
        assert jms.queue_info(name) == QueueInfo(0, unknown, unknown, 0)
        jms.send(name, "order")
        jms.declare_queue(Queue(name))
        assert jms.queue_info(f"queue://{name}").available == 1
        jms.delete_queue(name)
        assert (jms.queue_info(name), own_nodes()) == (None, set())
        jms.declare_queue(name)
        jms.send(name, "to the new queue")
        assert jms.purge_queue(name) == 1

    def test_purge_takes_delayed_messages_and_leaves_held_ones(self, url, jms, session, name, product, fill):
        fill(name, 5)
        has_delays = product != "rabbitmq"
        if has_delays:
            jms.send(name, "later", delivery_delay=600)
        consumer = session.create_consumer(name)
        assert [consumer.receive(TIMEOUT).body for _ in range(2)] == ["0", "1"]
        assert jms.queue_info(name) == (QueueInfo(3, 2, 1, 1) if has_delays else QueueInfo(3, None, None, 1))
        assert jms.purge_queue(name) == 3 + has_delays
        assert jms.queue_info(name) == (QueueInfo(0, 2, 0, 1) if has_delays else QueueInfo(0, None, None, 1))
        session.close()
        assert sorted(take_bodies(url, name, 2)) == ["0", "1"]

    def test_queue_with_a_consumer_is_not_deleted(self, jms, session, name, fill, monkeypatch):
        fill(name, 1)
        consumer = session.create_consumer(name)
        with monkeypatch.context() as patch, pytest.raises(jmsish.IllegalStateError, match="has a consumer"):
            patch.setattr("jmsish.client.vendors.rabbitmq.queues._IDLE_ATTEMPTS", 2)
            jms.delete_queue(name)
        assert consumer.receive(TIMEOUT).body == "0"
        session.close()
        jms.delete_queue(name)
        assert jms.queue_info(name) is None

    def test_send_after_a_delete_declares_the_queue_again(self, app, url, name):
        with app.JMSTemplate(url, timeout=TIMEOUT, declare=True) as jms:
            jms.send(name, "first")
            jms.delete_queue(name)
            jms.send(name, "second")
        assert take_bodies(url, name) == ["second"]

    def test_queue_prefix_applies(self, url, other, name, product, fill):
        fill(name, 1)
        fill(f"test.{name}", 2)
        prefix = "/queues/test." if product == "rabbitmq" else "test."
        with jmsish.JMSTemplate(url, timeout=TIMEOUT, queue_prefix=prefix) as jms:
            assert jms.purge_queue(name) == 2
        assert other.queue_info(name).available == 1

    def test_name_stays_text(self, other, name, product, fill, own_nodes):
        jms, neighbours = other, [name, f"{name}.a"]
        for neighbour in neighbours:
            fill(neighbour, 1)
        before = own_nodes()
        for form in (
            "N'", 'N", "x": "', "N\\", "N/messages", "x/../N", "/queues/N", "N?x=1", "N#x", "N.*", "N.#", "N*", "N ",
            "queue://N", "queue.N", "N%2Ea", "N%", "Né😀", "x::N", "N::N",
        ):  # fmt: skip
            queue = Queue(form.replace("N", name))
            is_qualified = (product, form) == ("artemis", "N::N")
            assert jms.queue_info(queue) == (jms.queue_info(name) if is_qualified else None), form
            with pytest.raises(jmsish.InvalidDestinationError):
                jms.purge_queue(queue)
            jms.delete_queue(queue)
            if product == "artemis" and "::" in form:
                with pytest.raises(jmsish.InvalidDestinationError, match="ADDRESS::QUEUE"):
                    jms.declare_queue(queue)
                continue
            jms.declare_queue(queue)
            assert own_nodes() - before == {queue.name}
            assert jms.purge_queue(queue) == 0, form
            jms.delete_queue(queue)
            assert own_nodes() == before
        assert [jms.queue_info(each).available for each in neighbours] == [1, 1]

    def test_queue_with_a_wildcard_in_its_name_gets_no_copies(self, other, name, fill):
        queues = [f"{name}'.*", f"{name}'.#", f"{name}'.a*"]
        for queue in queues:
            other.declare_queue(queue)
        fill(f"{name}'.ab", 2)
        assert [other.queue_info(queue).available for queue in queues] == [0, 0, 0]

    def test_topic_and_subscription_are_left_alone(self, url, other, session, name):
        session.create_durable_consumer(Topic(name), "audit").close()
        other.send(Topic(name), "news")
        for queue in (name, "audit", f"{name}.audit", f"{name}::{name}.audit", f"topic://{name}"):
            for operation in (other.purge_queue, other.delete_queue):
                with suppress(jmsish.InvalidDestinationError):
                    operation(queue)
        other.declare_queue(name)
        other.send(Topic(name), "more")
        assert other.purge_queue(name) == 0
        other.delete_queue(name)
        consumer = session.create_durable_consumer(Topic(name), "audit")
        assert [consumer.receive(TIMEOUT).body for _ in range(2)] == ["news", "more"]

    @pytest.mark.parametrize("operation", OPERATIONS[1:])
    def test_missing_permission_is_named(self, app, other, name, fill, restrict, operation):
        fill(name, 1)
        url, permission = restrict(operation)
        queue = f"{name}.new" if operation == "declare_queue" else name
        with app.JMSTemplate(url, timeout=TIMEOUT) as jms:
            for _ in range(2):
                with pytest.raises(jmsish.JMSSecurityError, match=permission):
                    getattr(jms, operation)(queue)
                jms.ping()
        assert (other.queue_info(name).available, other.queue_info(f"{name}.new")) == (1, None)

    def test_concurrent_callers_get_their_own_answers_and_leak_nothing(self, jms, name, fill, list_nodes):
        def work(number):
            jms.ping()
            jms.declare_queue(f"{name}.{number % 3}")
            jms.delete_queue(f"{name}.missing")
            return jms.queue_info(f"{name}.{number % 3}").available

        for number in range(3):
            fill(f"{name}.{number}", number)
        work(0)
        nodes = set(list_nodes())
        with ThreadPoolExecutor(70) as pool:  # more than RabbitMQ has channels
            assert list(pool.map(work, range(70))) == [number % 3 for number in range(70)]
        assert count_endpoints(jms) == (1, 2) and set(list_nodes()) <= nodes

    def test_closed_template_leaves_nothing(self, app, url, name, list_nodes):
        before = set(list_nodes())
        with app.JMSTemplate(url, timeout=TIMEOUT) as jms:
            jms.queue_info(name)
        wait_for(lambda: set(list_nodes()) <= before)

    def test_connection_name_is_shown_and_may_be_shared(self, url, other, name, list_clients):
        def subscribe(connection):
            return connection.create_session().create_shared_durable_consumer(Topic(name), name)

        with (
            jmsish.connect(url, connection_name=f"{name} é", declare=True) as first,
            jmsish.connect(f"{url}?jms.connection_name={name}%20%C3%A9"),
        ):
            wait_for(lambda: sum(each.startswith(f"{name} é") for each in list_clients()) == 2)
            assert first.client_id is None
            subscribe(first)
        other.send(Topic(name), "news")
        with jmsish.connect(url, connection_name="renamed", declare=True) as connection:
            assert subscribe(connection).receive(TIMEOUT).body == "news"


class FailureScenarios(QueueFixtures):
    @pytest.mark.parametrize("form", ["{}", "failover:({})"])
    @pytest.mark.parametrize("operation", ["purge_queue", "delete_queue"])
    def test_lost_answer_is_reported_and_not_repeated(self, app, url, name, fill, operation, form):
        fill(name, 1)
        with closing(Trap(url, REMOVAL)) as trap, app.JMSTemplate(form.format(trap.url), timeout=TIMEOUT) as jms:
            with pytest.raises(jmsish.ConnectionLostError, match="not repeated") as caught:
                getattr(jms, operation)(name)
            assert caught.value.outcome_unknown and type(caught.value) is jmsish.ConnectionLostError
            jms.ping()
            assert jms.queue_info(f"{name}.missing") is None and trap.requests == 1

    def test_lookup_is_repeated_after_a_failover(self, app, url, name, fill):
        fill(name, 1)
        with closing(Trap(url, LOOKUP)) as trap, app.JMSTemplate(f"failover:({trap.url})", timeout=TIMEOUT) as jms:
            assert (jms.queue_info(name).available, trap.requests) == (1, 2)

    def test_silent_broker_times_out_and_its_late_answers_are_ignored(self, app, url, name, fill):
        fill(name, 2)
        with closing(Trap(url, cuts=False)) as trap, app.JMSTemplate(trap.url, timeout=10 * TIMEOUT) as jms:
            jms.queue_info(name)
            trap.is_open.clear()
            with pytest.raises(jmsish.OperationTimeoutError) as caught:
                jms.queue_info(name, timeout=SHORT)
            assert not caught.value.outcome_unknown
            for _ in range(70):  # more than RabbitMQ has channels
                with pytest.raises(jmsish.OperationTimeoutError):
                    jms.ping(timeout=0.0001)
            trap.is_open.set()
            assert jms.queue_info(f"{name}.missing") is None
            jms.ping()
            assert count_endpoints(jms) == (1, 2)

    def test_cancelled_calls_leave_the_template_usable(self, url, name, fill):
        async def cancel(trap):
            async with jmsish.aio.JMSTemplate(trap.url, timeout=10 * TIMEOUT) as jms:
                calls = [asyncio.create_task(jms.purge_queue(name))]
                assert await asyncio.to_thread(trap.sprung.wait, TIMEOUT)
                calls += map(asyncio.create_task, (jms.delete_queue(name), jms.ping()))
                for _ in range(20):  # lets them start to wait
                    await asyncio.sleep(0)
                for call in reversed(calls):
                    call.cancel()
                await asyncio.wait(calls)  # while the broker is still silent
                assert all(call.cancelled() for call in calls)
                trap.is_open.set()
                await jms.ping()
                assert await jms.queue_info(name) is not None
                assert (trap.requests, count_endpoints(jms)) == (1, (1, 2))

        fill(name, 1)
        with closing(Trap(url, REMOVAL, cuts=False)) as trap:
            asyncio.run(cancel(trap))


class CommandScenarios(QueueFixtures):
    def test_commands_create_purge_and_delete_a_queue(self, url, other, name, fill, own_nodes, capsys):
        assert [main(["create", url, name]) for _ in range(2)] == [0, 1]
        assert "already exists" in capsys.readouterr().err
        fill(name, 2)
        assert main(["purge", url, name]) == 0
        assert capsys.readouterr() == (f"2 removed from queue://{name}\n", "")
        assert [main([verb, url, name]) for verb in ("delete", "delete", "purge")] == [0, 1, 1]
        assert capsys.readouterr().err.count("there is no queue") == 2
        assert own_nodes() == set()

    def test_list_command_gives_the_counts_of_queue_info(self, url, other, name, fill, own_nodes, capsys):
        fill(name, 2)
        assert main(["list", url, name, "--json"]) == 0
        counts = {key: count for key, count in asdict(other.queue_info(name)).items() if count is not None}
        assert json.loads(capsys.readouterr().out).items() >= {"name": name, "type": "queue", **counts}.items()
        assert main(["list", url, f"{name}.typo"]) == 0
        assert capsys.readouterr() == ("", f"jmsish: nothing matches '{name}.typo'\n")
        assert own_nodes() == {name}

    def test_purge_command_removes_no_more_than_its_flags_say(self, url, other, name, product, fill):
        fill(name, 2)
        for flags in (["--delayed"], ["--selector", "colour = 'red'"]):
            main(["purge", url, name, *flags])
            assert other.queue_info(name).available == 2
        if product != "rabbitmq":
            other.send(name, "later", delivery_delay=600)
            status = main(["purge", url, name])
            assert other.queue_info(name) == QueueInfo(2 if status else 0, 0, 1, 0)
