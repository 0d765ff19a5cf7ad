"""A worker blames only a guilty message, and a reconnect forgets nothing. These run on any broker.

A subclass provides the fixtures `site` and `app`.
"""

import asyncio
import json
import socket
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Annotated
from urllib.parse import urlsplit

import pydantic
import pytest

import jmsish
from tests.support.app import TIMEOUT, blocking_api, take, take_bodies, wait_for
from tests.support.relay import DOWN, UP, Relay
from tests.support.worker_time import WorkerTime


def wait_until_heard(worker):
    """Wait until a worker is idle, and the broker has its last acknowledgements and credit."""
    supervisor, resolve = worker._supervisor, getattr(worker, "_resolve", None)

    async def read_idle():
        return supervisor.read_idle()

    wait_for(lambda: resolve(read_idle()) if resolve else supervisor.read_idle())
    creating = supervisor.connection._connection.create_session()  # a round trip, behind those frames
    if resolve:
        resolve(creating)


class Site(ExitStack):
    """A broker with three queues, and a relay whose connections can be cut."""

    def __init__(self, url, source, target, dead):
        super().__init__()
        self.url, self.source, self.target, self.dead = url, source, target, dead
        address = urlsplit(url)
        self.relay = self.enter_context(closing(Relay((address.hostname, address.port))))
        self.relay_url = url.replace(f":{address.port}", f":{self.relay.port}")

    def send(self, *bodies, group=None):
        with jmsish.JMSTemplate(self.url) as jms:
            for body in bodies:
                jms.send(self.source, body, properties=None if group is None else {"JMSXGroupID": group})

    def listen(self, worker, **options):
        return worker.listener(
            self.source, **{"backoff": 0.01, "max_backoff": 0.01, "dead_letter": self.dead} | options
        )

    def fail_deliveries(self, times, count=1, queue=None):
        """Raise the delivery counts as other processes do when they crash."""
        for _ in range(times):
            with jmsish.connect(self.url) as connection:
                session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT)
                consumer = session.create_consumer(queue or self.source, prefetch=0)
                assert all(consumer.receive(TIMEOUT) for _ in range(count))

    def cut_and_wait(self, worker):
        """Cut the connection, and wait until the worker has noticed."""
        state = worker._supervisor.units[0].subscriber.dispatcher.state
        losses = state.loss_count
        self.relay.cut()
        wait_for(lambda: state.loss_count > losses)

    def cut_during_pause(self, worker, times):
        """Cut the connection each time that the worker has got its message again, or has dead-lettered it."""
        for cuts in range(times):
            wait_for(lambda cuts=cuts: worker.health.paused > cuts or worker.health.dead_lettered)
            self.relay.cut()

    def send_to_half_open_connection(self, worker, **options):
        """Send two messages, and a third after a loss that only the worker has noticed.

        Returns the delivery count and the attempt of each call.
        """
        calls, near_ends, relayed = [], [], bytearray()
        is_cut = threading.Event()
        is_reconnecting, is_repaired = threading.Event(), threading.Event()

        def keep_brokers_end_open(source, sink, direction):
            if direction == UP:
                near_ends.append(source)
                if len(near_ends) > 1:
                    is_reconnecting.set()
                    is_repaired.wait(TIMEOUT)
            with suppress(OSError):
                while data := source.recv(65536):
                    # A read that is under way can outlast the shutdown, and would pass on the worker's close frame.
                    if is_cut.is_set() and source is near_ends[0]:
                        break
                    relayed.extend(data)
                    with suppress(OSError):
                        sink.sendall(data)
            is_repaired.wait(TIMEOUT)
            sink.shutdown(socket.SHUT_WR)

        self.relay.relay = keep_brokers_end_open

        @self.listen(worker, prefetch=10, **options)
        def handle(message, context):
            calls.append((message.delivery_count, context.attempt))

        self.send("first", "second")  # after these, the broker has credit for more
        with worker:
            wait_for(lambda: worker.health.processed == 2)
            wait_until_heard(worker)
            is_cut.set()
            near_ends[0].shutdown(socket.SHUT_RDWR)
            assert is_reconnecting.wait(TIMEOUT)
            noticed_at = time.time()
            wait_for(lambda: time.time() > noticed_at + 0.002)  # timestamps are whole milliseconds
            self.send("sent after the loss")
            wait_for(lambda: b"sent after the loss" in relayed)
            is_repaired.set()
            wait_for(lambda: worker.health.processed + worker.health.dead_lettered == 3)
        return calls

    @contextmanager
    def send_through_dead_connections(self, body, workers):
        """Run idle workers, and send a message during an outage of their network, which is over when the block begins.

        The broker notices that a connection is lost only after it has delivered the message there.
        """
        losses, is_repaired = [], threading.Event()
        reach = self.relay.reach

        def lose_connection_with_message(source, sink, direction):
            while data := source.recv(65536):
                if direction == DOWN and body.encode() in data and not is_repaired.is_set():
                    losses.append(source)
                    break
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)
            source.shutdown(socket.SHUT_RDWR)

        self.relay.relay = lose_connection_with_message
        with ExitStack() as stack:
            for worker in workers:
                stack.enter_context(worker)
                wait_until_heard(worker)
            stack.callback(is_repaired.set)
            self.relay.reach = lambda near: reach(near) if is_repaired.wait(TIMEOUT) else None
            self.send(body)
            wait_for(lambda: len(losses) == len(workers))
            is_repaired.set()
            yield


class BlameScenarios:
    cuts = 9  # one more than the default max_deliveries
    topic_options = {}
    keeps_backup = False
    """Whether the broker drops a message for a topic without subscribers, and cannot be made to say so."""

    @pytest.mark.parametrize(("concurrency", "has_failover"), [(1, False), (4, True)])
    def test_own_lost_connections_cost_no_message_and_no_attempt(self, site, app, concurrency, has_failover):
        worker = app.Worker(f"failover:({site.relay_url})" if has_failover else site.relay_url)
        is_up, attempts = threading.Event(), set()

        @site.listen(worker, concurrency=concurrency)
        def handle(body: str, context):
            attempts.add(context.attempt)
            if not is_up.is_set():
                raise jmsish.DependencyDown

        site.send("1", "2", "3", group="account")
        with worker:
            site.cut_during_pause(worker, self.cuts)
            is_up.set()
            wait_for(lambda: worker.health.processed + worker.health.dead_lettered >= 3)
        assert (worker.health.dead_lettered, attempts) == (0, {1})

    def test_delivery_to_a_half_open_connection_costs_no_attempt(self, site, app):
        calls = site.send_to_half_open_connection(app.Worker(site.relay_url))
        assert [attempt for _, attempt in calls] == [1, 1, 1]  # the counts vary, because Artemis misses some

    def test_outage_of_several_workers_leaves_a_message_its_retries(self, site, app):
        workers, attempts = [app.Worker(site.relay_url) for _ in range(min(self.cuts, 5))], []

        def fail_three_times(message, context):
            attempts.append(context.attempt)
            if len(attempts) <= 3:
                raise ConnectionError

        for worker in workers:
            site.listen(worker)(fail_three_times)
        with site.send_through_dead_connections("a good order", workers):
            wait_for(lambda: any(worker.health.processed or worker.health.dead_lettered for worker in workers))
        assert attempts in ([2, 3, 4, 5], [1, 2, 3, 4])  # Artemis misses some failed deliveries

    def test_group_waits_for_its_call_from_before_a_reconnect(self, site, app):
        worker, events, may_end = app.Worker(site.relay_url), [], threading.Event()

        @site.listen(worker, concurrency=2)
        def handle(body: str):
            events.append("start")
            assert len(events) > 1 or may_end.wait(TIMEOUT)
            events.append("end")

        site.send("1", group="account")
        with worker:
            wait_for(lambda: events)
            site.relay.cut()
            wait_for(lambda: worker.health.listeners[0].in_flight == 2 or len(events) > 1)
            may_end.set()
            wait_for(lambda: worker.health.processed)
        assert events == ["start", "end"] * 2

    def test_attempts_go_on_in_another_unit_after_a_reconnect(self, site, app, monkeypatch):
        monkeypatch.setattr("jmsish.app.policy.RetryPolicy.delay", lambda self, failures: 3600 * (failures == 3))
        worker, attempts = app.Worker(site.relay_url), []
        site.listen(worker, concurrency=2)(lambda message, context: attempts.append(context.attempt) or 1 / 0)
        site.send("1")
        with worker:
            wait_for(lambda: worker.health.retried == 3)
            site.relay.cut()
            wait_for(lambda: worker.health.dead_lettered)
        assert attempts == [1, 2, 3, 4, 5]

    @pytest.mark.parametrize("message_id", [None, "ID:reused"])
    def test_message_inherits_nothing_from_an_equal_one_that_was_dead_lettered(self, site, app, message_id):
        worker, attempts = app.Worker(site.relay_url), []

        @site.listen(worker, max_attempts=2)
        def handle(message, context):
            attempts.append(context.attempt)
            if len(attempts) <= 2:
                raise KeyError
            if len(attempts) == 3:
                site.cut_and_wait(worker)

        with worker, jmsish.connect(site.url) as connection:
            producer = connection.create_session().create_producer(site.source)
            producer.disable_message_id = message_id is None
            producer.disable_message_timestamp = True
            producer.send("refresh", message_id=message_id)
            wait_for(lambda: worker.health.dead_lettered)
            wait_until_heard(worker)
            producer.send("refresh", message_id=message_id)
            wait_for(lambda: worker.health.processed + worker.health.dead_lettered == 2)
        assert attempts == [1, 2, 1, 1]

    @pytest.mark.extended_on_brokers
    @pytest.mark.parametrize("retry_after", [10, 4])
    def test_newer_messages_do_not_starve_a_paused_one(self, site, app, retry_after):
        """The dependency allows one call in ten seconds. It asks for that wait, or for a shorter one."""
        worker, limiter, allowed_at = app.Worker(site.url), threading.Lock(), [0]
        clock = WorkerTime(worker)

        @site.listen(worker, concurrency=3, max_pause=150)
        def handle(message):
            with limiter:
                if clock.now() < allowed_at[-1]:
                    raise jmsish.DependencyDown(retry_after=retry_after)
                allowed_at.append(clock.now() + 10)

        site.send(*map(str, range(30)))
        with worker:
            while len(allowed_at) < 20 and not worker.health.dead_lettered:
                wait_for(lambda: clock.read_idle() and worker.health.listeners[0].in_flight == 3)
                clock.jump_to(clock.wait_until_idle().until)
        assert worker.health.dead_lettered == 0

    @pytest.mark.extended_on_brokers
    @pytest.mark.parametrize("options", [{}, {"list_size": 2, "list_wait": TIMEOUT}], ids=["single", "list"])
    def test_validator_pauses_with_dependency_down_but_not_with_pause_on(self, site, app, options):
        worker, errors = app.Worker(site.url), [jmsish.DependencyDown() for _ in range(3)]

        def look_up(number):
            if errors:
                raise errors.pop()
            return {1: "lamp"}[number]

        def handle(body):
            pass

        article = Annotated[int, pydantic.AfterValidator(look_up)]
        handle.__annotations__["body"] = list[article] if options else article
        site.listen(worker, pause_on=KeyError, **options)(handle)
        site.send("1", "2")
        with worker:
            wait_for(lambda: worker.health.processed + worker.health.dead_lettered == 2)
        assert take_bodies(site.url, site.dead) == ["2"]

    @pytest.mark.extended_on_brokers
    def test_time_limit_after_a_failed_task_group_is_a_failed_attempt(self, site):
        async def fail():
            raise KeyError

        async def handle(message):
            with suppress(Exception):
                async with asyncio.TaskGroup() as group:
                    group.create_task(fail())
            await asyncio.Event().wait()

        site.send("1")
        with blocking_api("aio") as app:
            worker = app.Worker(site.url)
            site.listen(worker, time_limit=0.05, max_attempts=2)(handle)
            with worker:
                wait_for(lambda: worker.health.dead_lettered or worker._supervisor.has_failed)
        assert worker.health.failures == 2

    @pytest.mark.extended_on_brokers
    @pytest.mark.parametrize("options", [{"concurrency": 4}, {"prefetch": 20}], ids=["concurrent", "prefetch"])
    def test_followers_of_a_message_that_kills_running_workers_are_not_blamed(self, site, options):
        """The workers are all past their first message, so each reads ahead when the guilty one reaches it.

        On an overloaded machine, a race in Artemis 2.56.0 can stall this. A delivery task that is left over from the
        dead connection clears `MessageReferenceImpl.onDelivery`, so the next consumer never gets the message.
        """
        script = Path(__file__).parents[1] / "crashing_worker.py"
        names = (str(each) for each in (site.source, site.target, site.dead))
        command = [sys.executable, script, site.url, *names, json.dumps({"max_deliveries": 4, **options})]

        def start():
            process = subprocess.Popen([*command, "--report"], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
            site.enter_context(process)
            site.callback(process.kill)
            return process

        running = [start() for _ in range(5)]
        for process in running:
            while not (report := process.stdout.readline()).startswith(b"handled"):
                assert report, "the worker has ended"
                site.send(*["warm"] * 5)
        site.send("crash", *"12345", group="account")
        with jmsish.connect(site.url) as connection:
            session, found = connection.create_session(), set()
            consumers = [session.create_consumer(each) for each in (site.target, site.dead)]

            def collect():
                for name, consumer in zip(("handled", "dead"), consumers, strict=True):
                    found.update((each.body, name) for each in iter(consumer.receive_no_wait, None))
                if all(each.poll() is not None for each in running):  # Artemis does not count every crash
                    running.append(start())
                return len(found - {("warm", "handled")}) >= 6

            wait_for(collect)
        assert found - {("warm", "handled")} == {("crash", "dead"), *((body, "handled") for body in "12345")}

    @pytest.mark.parametrize("has_subscriber", [False, True])
    def test_dead_letter_for_a_topic_is_stored_or_the_message_stays(self, site, app, has_subscriber):
        worker, topic = app.Worker(site.url, **self.topic_options), jmsish.Topic(f"failed.{site.source.name}")
        site.listen(worker, dead_letter=topic, dead_letter_on=KeyError)(lambda message: {}["price"])
        site.send("1")
        with jmsish.connect(site.url, **self.topic_options) as connection:
            subscriber = has_subscriber and connection.create_session().create_consumer(topic)
            with worker:
                wait_for(lambda: worker.health.dead_lettered or worker.health.paused)
            if has_subscriber:
                assert "KeyError" in subscriber.receive(TIMEOUT).properties["jmsish_error"]
        if self.keeps_backup:
            assert take_bodies(site.url, f"{site.source.name}.dead") == ["1"]
        else:
            assert worker.health.dead_lettered == has_subscriber
        take(site.url, site.source, int(not worker.health.dead_lettered))
