"""What a client must do about the counts of RabbitMQ 4.3. All of it holds on 4.2 too.

Subclasses supply the fixtures `url` and `app`.
"""

import asyncio
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

import jmsish
import jmsish.aio
from jmsish.cli.main import main as run_command
from tests.support.app import TIMEOUT, run_until, take, take_bodies, wait_for
from tests.support.scenarios.blame_scenarios import Site

CLASSIC = {"x-queue-type": "classic"}
CLIENT = {"acknowledge_mode": jmsish.AcknowledgeMode.CLIENT}
LIMIT = 2


class CountFixtures:
    @pytest.fixture
    def name(self):
        return f"c{uuid.uuid4().hex[:10]}"

    @pytest.fixture
    def jms(self, url):
        with jmsish.JMSTemplate(url, timeout=TIMEOUT) as jms:
            yield jms


class ClassicQueueScenarios(CountFixtures):
    """A classic queue counts failed deliveries from 4.3 on, but it has no limit.

    Subclasses also supply `counts`, which says whether it does, and the function `crash_broker`.
    """

    @pytest.fixture
    def site(self, url, jms, name):
        jms.declare_queue(name, arguments=CLASSIC)
        jms.declare_queue(f"{name}.dead")
        with Site(url, name, None, f"{name}.dead") as site:
            yield site

    @pytest.mark.parametrize("origin", ["sender", "delay queue", "dead-letter exchange"])
    def test_workers_own_lost_connections_do_not_dead_letter_a_message(self, app, jms, site, name, origin):
        worker, is_up = app.Worker(site.relay_url, declare=True), threading.Event()

        @site.listen(worker, max_deliveries=3, retry="requeue" if origin == "delay queue" else "hold")
        def handle(body: str, context):
            if origin == "delay queue" and context.attempt == 1:
                raise KeyError(body)
            if not is_up.is_set():
                raise jmsish.DependencyDown

        if origin == "dead-letter exchange":
            route = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": name}
            jms.declare_queue(f"{name}.waiting", arguments={"x-message-ttl": 1, **route})
        jms.send(f"{name}.waiting" if origin == "dead-letter exchange" else name, "order")
        with worker:
            site.cut_during_pause(worker, 3)
            wait_for(lambda: worker.health.paused > 3 or worker.health.dead_lettered)
            is_up.set()
            wait_for(lambda: worker.health.processed or worker.health.dead_lettered)
        assert worker.health.dead_lettered == 0

    def test_message_that_keeps_crashing_its_worker_is_dead_lettered_if_the_queue_counts(self, app, site, counts):
        site.send("order")
        site.fail_deliveries(3)
        worker = app.Worker(site.url)
        site.listen(worker, max_deliveries=3)(lambda message: None)
        run_until(worker, **{"dead_lettered" if counts else "processed": 1})

    @pytest.mark.extended_on_brokers
    def test_crash_of_the_broker_costs_the_backlog_no_attempt(self, app, site, crash_broker):
        site.send("a", "b", "c")
        crash_broker(site.source)
        worker, calls = app.Worker(site.url), []

        @site.listen(worker, max_attempts=2)
        def fail_once(message: jmsish.Message, context):
            calls.append((message.body, context.attempt, message.delivery_count))
            if [body for body, *_ in calls].count(message.body) == 1:
                raise KeyError(message.body)

        with worker:
            wait_for(lambda: worker.health.processed + worker.health.dead_lettered == 3)
        assert calls == [(body, attempt, 2) for body in "abc" for attempt in (1, 2)]


def exhaust(url, work, dead, count, limit=LIMIT):
    """Fail the messages of the queue `work` until the broker has moved all `count` of them to `dead`."""
    with jmsish.connect(url) as connection, jmsish.JMSTemplate(url) as jms:
        expected = jms.queue_info(dead).available + count
        for _ in range(limit + 1):
            with connection.create_session(**CLIENT) as session:
                consumer = session.create_consumer(work)
                assert all(consumer.receive(TIMEOUT) for _ in range(count))
        wait_for(lambda: jms.queue_info(dead).available == expected)


def route_to(queue):
    return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}


def look_at_one(url, queue, **options):
    """Receive a message, and close without acknowledging it."""
    with jmsish.connect(url, **options) as connection:
        return connection.create_session(**CLIENT).create_consumer(queue).receive(TIMEOUT)


def release_one(url, queue, **options):
    with jmsish.connect(url, **options) as connection:
        message = connection.create_session(**CLIENT).create_consumer(queue).receive(TIMEOUT)
        message.properties["JMS_AMQP_ACK_TYPE"] = 3
        message.acknowledge()


class LetterFixtures(CountFixtures):
    """The queue `name` has the dead letters of `NAME.work`. The fixture `copies` says whether they need copies."""

    @pytest.fixture
    def declare(self, jms, name):
        def declare(limit=LIMIT, **arguments):
            jms.declare_queue(name, arguments={"x-delivery-limit": limit, **arguments})
            jms.declare_queue(f"{name}.work", arguments={"x-delivery-limit": LIMIT, **route_to(name)})

        return declare

    @pytest.fixture
    def add_letters(self, url, jms, name):
        def add_letters(*bodies, **options):
            for body in bodies:
                jms.send(f"{name}.work", body, **options)
            exhaust(url, f"{name}.work", name, len(bodies))

        return add_letters

    @pytest.fixture
    def add_ordinary(self, url, name):
        def add_ordinary(*bodies):
            with jmsish.connect(url) as connection:
                producer = connection.create_session().create_producer(name)
                for body in bodies:
                    producer.send(body, on_completion=lambda message, error: None)

        return add_ordinary


class ExhaustedLetterScenarios(LetterFixtures):
    """From 4.3, a quorum queue deletes a letter at its first return if it has exceeded the same limit elsewhere."""

    @pytest.mark.parametrize("give_back", [look_at_one, release_one])
    def test_returned_letter_stays_and_is_unchanged(self, url, name, declare, add_letters, give_back, caplog):
        declare()
        headers = {"message_id": "ID:7", "correlation_id": "c", "type": "t", "priority": 9, "time_to_live": 600}
        add_letters({"id": 7}, properties={"tenant": uuid.UUID(int=7), "JMSXGroupID": "g"}, **headers)
        give_back(url, name)
        (letter,) = take(url, name)
        assert letter.body == {"id": 7}
        assert (letter.jms_message_id, letter.jms_correlation_id, letter.jms_type) == ("ID:7", "c", "t")
        assert (letter.jms_priority, letter.jms_destination) == (9, jmsish.Queue(f"{name}.work"))
        assert (letter.properties["tenant"], letter.properties["JMSXGroupID"]) == (uuid.UUID(int=7), "g")
        assert letter.annotations["x-last-death-queue"] == f"{name}.work"
        assert letter.annotations["x-opt-deaths"].items[0]["reason"] == "delivery_limit"
        assert caplog.messages == []

    @pytest.mark.parametrize("closed", ["consumer", "session", "connection"])
    def test_close_keeps_what_was_prefetched_behind_ordinary_messages(
        self, app, url, name, declare, add_letters, add_ordinary, copies, closed
    ):
        declare()
        add_ordinary(*["read"] * 24, "a")
        add_letters("X")
        add_ordinary("b")
        add_letters("Y")
        add_ordinary("c")
        with app.connect(url) as connection:
            session = connection.create_session()
            consumer = session.create_consumer(name)
            assert [consumer.receive(TIMEOUT).body for _ in range(24)] == ["read"] * 24
            wait_for(lambda: len(consumer._core.buffer) == 5)
            {"consumer": consumer, "session": session, "connection": connection}[closed].close()
        assert "".join(take_bodies(url, name, 5)) == ("abcXY" if copies else "aXbYc")

    def test_recover_keeps_the_letter(self, url, name, declare, add_letters):
        declare()
        add_letters("X")
        with jmsish.connect(url) as connection:
            session = connection.create_session(**CLIENT)
            consumer = session.create_consumer(name)
            assert consumer.receive(TIMEOUT).body == "X"
            session.recover()
            message = consumer.receive(TIMEOUT)
            message.acknowledge()
        assert (message.body, take(url, name, 0)) == ("X", [])

    @pytest.mark.parametrize("call", ["recover", "close"])
    @pytest.mark.parametrize("turns", [1, 3])
    def test_cancelled_call_keeps_the_letter(self, url, name, declare, add_letters, call, turns):
        async def cancel_call():
            async with jmsish.aio.connect(url) as connection:
                session = await connection.create_session(**CLIENT)
                assert await (await session.create_consumer(name)).receive(TIMEOUT)
                task = asyncio.create_task(getattr(session, call)())
                for _ in range(turns):
                    await asyncio.sleep(0)
                task.cancel()
                await asyncio.wait([task])

        declare()
        add_letters("X")
        asyncio.run(cancel_call())
        assert take_bodies(url, name) == ["X"]

    def test_letter_that_keeps_failing_still_reaches_the_queues_limit(self, url, jms, name, declare, add_letters):
        jms.declare_queue(f"{name}.last")
        declare(**route_to(f"{name}.last"))
        add_letters("X")
        calls = []
        with jmsish.connect(url) as connection:
            connection.create_session().create_consumer(name).listener = lambda message: calls.append(message) / 0
            assert take_bodies(url, f"{name}.last") == ["X"]
        assert len(calls) in (LIMIT + 1, LIMIT + 2)

    @pytest.mark.parametrize("concurrency", [1, 4])
    def test_paused_worker_stops_without_a_loss(self, app, url, jms, name, declare, add_letters, concurrency):
        def pause(body: str):
            raise jmsish.DependencyDown

        declare()
        jms.declare_queue(f"{name}.dead")
        add_letters(*"WXYZ")
        worker = app.Worker(url)
        worker.listener(name, max_deliveries=100, concurrency=concurrency)(pause)
        run_until(worker, paused=1)
        assert sorted(take_bodies(url, name, 4)) == [*"WXYZ"]

    def test_refused_move_keeps_the_rest(self, url, jms, name, declare, add_letters):
        declare()
        add_letters(*"WXYZ")
        jms.declare_queue(f"{name}.to", arguments={**CLASSIC, "x-max-length": 1, "x-overflow": "reject-publish"})
        assert run_command(["move", url, name, f"{name}.to"]) == 1
        assert sorted(take_bodies(url, f"{name}.to") + take_bodies(url, name, 3)) == [*"WXYZ"]

    def test_move_keeps_a_letter_that_has_come_back_during_it(self, url, jms, name, declare, add_letters, monkeypatch):
        """Two moves with the same ID stand for a long one."""
        monkeypatch.setattr("jmsish.cli.move.source.secrets", SimpleNamespace(token_hex=lambda size: "same"))
        declare()
        add_letters("X")
        assert run_command(["move", url, name, f"{name}.work"]) == 0
        exhaust(url, f"{name}.work", name, 1)
        run_command(["move", url, name, f"{name}.work"])
        assert (take_bodies(url, name), take(url, f"{name}.work", 0)) == (["X"], [])

    def test_replayed_copy_that_is_exhausted_again_is_kept_again(self, url, jms, name, declare, add_letters):
        declare()
        add_letters("X")
        release_one(url, name)
        jms.send(f"{name}.work", take(url, name)[0])
        exhaust(url, f"{name}.work", name, 1)
        release_one(url, name)
        assert take_bodies(url, name) == ["X"]

    def test_message_that_has_waited_in_a_ttl_queue_gets_its_limit_once(self, url, jms, name, declare):
        jms.declare_queue(f"{name}.last")
        declare(**route_to(f"{name}.last"))
        jms.declare_queue(f"{name}.wait", arguments={"x-message-ttl": 1, **route_to(name)})
        jms.send(f"{name}.wait", "X")
        calls = []
        with jmsish.connect(url) as connection:
            connection.create_session().create_consumer(name).listener = lambda message: calls.append(message) / 0
            assert take_bodies(url, f"{name}.last") == ["X"]
        assert len(calls) == LIMIT + 1

    def test_exhausted_letter_that_has_expired_into_a_queue_without_an_exchange_stays(self, url, jms, name):
        jms.declare_queue(name, arguments={"x-delivery-limit": LIMIT})
        jms.declare_queue(f"{name}.wait", arguments={"x-message-ttl": 1, **route_to(name)})
        jms.declare_queue(f"{name}.work", arguments={"x-delivery-limit": LIMIT, **route_to(f"{name}.wait")})
        jms.send(f"{name}.work", "X")
        exhaust(url, f"{name}.work", name, 1)
        release_one(url, name)
        assert take_bodies(url, name) == ["X"]

    def test_rejected_letter_survives_a_queue_with_a_lower_limit(self, url, jms, name):
        jms.declare_queue(name, arguments={"x-delivery-limit": 1})
        jms.declare_queue(f"{name}.work", arguments=route_to(name))
        jms.send(f"{name}.work", "X")
        look_at_one(url, f"{name}.work")
        with jmsish.connect(url) as connection:
            message = connection.create_session(**CLIENT).create_consumer(f"{name}.work").receive(TIMEOUT)
            message.properties["JMS_AMQP_ACK_TYPE"] = 2
            message.acknowledge()
        release_one(url, name)
        assert take_bodies(url, name) == ["X"]

    @pytest.mark.parametrize("limit", [-1, LIMIT + 5])
    def test_letter_keeps_its_place_in_a_queue_that_does_not_delete_it(
        self, url, name, declare, add_letters, add_ordinary, limit
    ):
        declare(limit)
        add_letters("X")
        add_ordinary("a")
        look_at_one(url, name)
        assert take_bodies(url, name, 2) == ["X", "a"]

    def test_consumer_stops_prefetching_at_the_first_letter(self, url, name, declare, add_letters, copies):
        """A crash would delete each letter that the consumer holds."""
        declare()
        add_letters(*"ABCDEFGHIJKL")
        with jmsish.connect(url) as connection:
            consumer = connection.create_session().create_consumer(name)
            assert all(consumer.receive(TIMEOUT) for _ in range(9))
            assert consumer._core.may_hold_unread != copies

    def test_refused_copy_is_logged_and_the_close_goes_on(self, url, jms, name, declare, add_letters, copies, caplog):
        declare(**{"x-max-length": 1, "x-overflow": "reject-publish"})
        add_letters("X")
        with jmsish.connect(url) as connection:
            assert connection.create_session(**CLIENT).create_consumer(name).receive(TIMEOUT)
            with pytest.raises(jmsish.SendRejectedError):
                while True:
                    jms.send(name, "filler")
        assert (f"may delete 1 dead letter(s) that went back to /queues/{name}" in caplog.text) == copies

    @pytest.mark.extended_on_brokers
    def test_burst_of_returns_beside_a_sender_and_a_competitor(self, url, jms, name, declare, add_letters):
        declare()
        letters, ordinary, taken = [f"X{number}" for number in range(300)], [str(number) for number in range(50)], []
        add_letters(*letters)
        with jmsish.connect(url) as connection, jmsish.connect(url) as other, ThreadPoolExecutor(1) as pool:
            session = connection.create_session(**CLIENT)
            consumer = session.create_consumer(name)
            assert all(consumer.receive(TIMEOUT) for _ in letters)
            other.create_session().create_consumer(name).listener = lambda message: taken.append(message.body)
            sending = pool.submit(lambda: [jms.send(name, body) for body in ordinary])
            session.close()
            sending.result()
            wait_for(lambda: len(taken) >= len(letters + ordinary))
        assert sorted(taken + take_bodies(url, name, 0)) == sorted(letters + ordinary)
