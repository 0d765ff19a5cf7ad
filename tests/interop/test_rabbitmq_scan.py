"""`jmsish browse` and the selecting forms of `jmsish move` on RabbitMQ 4."""

import signal

import pytest

import jmsish
from jmsish.cli.queue_scan import QueueScan, scan_queue
from tests.interop.brokers import rabbitmq_release
from tests.interop.support import drain_queue, extended, fill, on_brokers
from tests.interop.test_rabbitmq_declare import Real, add_user, count_deliveries
from tests.support.app import run_until, take, take_bodies, wait_for
from tests.support.scenarios.scan_scenarios import ScanFixtures, ScanScenarios, send

pytestmark = on_brokers("rabbitmq")


class TestScan(Real, ScanScenarios):
    pass


class TestRealQueues(Real, ScanFixtures):
    @pytest.fixture(params=[*extended("classic"), "quorum"])
    def queue(self, request, server, name):
        server.declare_queue(
            name, queue_type=request.param, **{"delivery_limit": -1} if request.param == "quorum" else {}
        )
        return name

    def test_25_runs_delete_nothing_and_cost_no_attempt(self, url, declaring, run, queue):
        send(url, queue, range(5))
        for _ in range(25):
            assert run("browse", queue, "--option", "max_redeliveries=0")[0] == list("01234")
        for _ in range(25):
            assert run("move", queue, "--selector", "n > 9")[0] == []
        worker, calls = jmsish.Worker(declaring), []
        worker.listener(queue)(lambda message, context: calls.append((message.body, context.attempt)))
        with worker:
            wait_for(lambda: worker.health.processed + worker.health.dead_lettered == 5)
        assert calls == [(body, 1) for body in "01234"]

    @pytest.mark.extended
    def test_much_browsed_dead_letter_is_replayed_with_fresh_attempts(self, url, declaring, run, name):
        worker, calls = jmsish.Worker(declaring), []

        @worker.listener(name, max_attempts=1)
        def fail_once(message: jmsish.Message, context):
            calls.append((context.attempt, message))
            if len(calls) == 1:
                raise ValueError("not fixed yet")

        send(url, name, ["order"])
        run_until(worker, dead_lettered=1)
        for _ in range(25):
            run("browse", f"{name}.dead")
        run("move", f"{name}.dead")
        run_until(worker, processed=1)
        attempt, message = calls[1]
        assert (attempt, message.delivery_count) == (1, 1)
        assert "x-delivery-count" not in message.annotations

    @pytest.mark.parametrize("count", [150, *extended(5000)])
    def test_partial_reading_keeps_the_order(self, url, run, queue, count):
        """A quorum queue would put the first message behind the others that were read before."""
        bodies = [str(number) for number in range(count)]
        fill(url, queue, bodies)
        for shown in (3, 1, 70, 1, count, 1):
            assert run("browse", queue, "-n", str(shown))[0] == bodies[:shown]
        assert drain_queue(url, queue, count) == bodies

    @pytest.mark.parametrize("command", ["receive", "move", *extended("move --window 20")])
    def test_taking_some_after_a_browse_keeps_the_order_of_the_rest(self, server, url, run, queue, command):
        """A quorum queue would put prefetched messages behind all that the browse has returned."""
        bodies = [str(number) for number in range(100)]
        fill(url, queue, bodies)
        run("browse", queue)
        verb, *options = command.split()
        target = [server.create_queue().name] if verb == "move" else []
        for count in ("50", "7"):
            run(verb, queue, *target, "-n", count, *options)
        assert drain_queue(url, queue, 43) == bodies[57:]

    @pytest.mark.extended
    def test_selecting_keeps_the_order_of_the_rest(self, server, url, run, queue):
        send(url, queue, range(100))
        target = server.create_queue().name
        for selector in ("n / 2 * 2 = n", "n = 5"):
            run("move", queue, target, "--selector", selector, "-n", "50" if "/" in selector else "1")
        assert run("browse", queue)[0] == [str(number) for number in range(1, 100, 2) if number != 5]

    def test_browsing_a_few_leaves_the_rest_untouched(self, url, run, queue):
        send(url, queue, range(3))
        run("browse", queue, "-n", "1")
        assert [message.jms_redelivered for message in take(url, queue, 3)] == [True, False, False]

    @pytest.mark.parametrize("number", [signal.SIGINT, *extended(signal.SIGTERM)])
    def test_stopped_command_counts_no_failure_and_keeps_the_order(self, url, run, queue, monkeypatch, number):
        bodies, decode = [str(n) for n in range(100)], QueueScan.decode
        fill(url, queue, bodies)
        run("browse", queue)
        monkeypatch.setattr(QueueScan, "decode", lambda *arguments: signal.raise_signal(number) or decode(*arguments))
        for _ in range(2):
            assert run("browse", queue, status=130)[0] == []
        assert [(each.body, each.delivery_count) for each in take(url, queue, 100)] == [(body, 2) for body in bodies]

    @pytest.mark.parametrize(
        ("arguments", "reason"),
        [({}, "delivery limit"), ({"delivery_limit": 100}, "delivery limit"), ({"queue_type": "stream"}, "stream")],
    )
    def test_other_queue_is_refused_before_anything_is_received(self, server, url, run, name, arguments, reason):
        server.declare_queue(name, **arguments)
        send(url, name, ["order"])
        target = server.create_queue().name
        for command in (["browse", name], ["move", name], ["move", name, target, "--selector", "TRUE"]):
            assert reason in run(*command, status=1)[1]
        if reason != "stream":
            assert not take(url, name)[0].jms_redelivered
            send(url, name, ["order"])
            assert run("move", name, target)[0] == [f"1 to queue://{target}"]

    def test_auto_delete_queue_is_refused(self, server, url, run, name):
        server.manage("PUT", f"queues/%2F/{name}", {"durable": True, "auto_delete": True})
        send(url, name, ["order"])
        assert "auto-delete" in run("browse", name, status=1)[1]
        assert take_bodies(url, name) == ["order"]

    @pytest.mark.parametrize("is_single", [False, True])
    def test_other_consumer_is_reported(self, server, url, session, run, name, is_single):
        server.declare_queue(name, delivery_limit=-1, single_active_consumer=is_single)
        send(url, name, ["order"])
        session.create_consumer(name, prefetch=0)
        lines, errors = run("browse", name, status=int(is_single))
        assert lines == ([] if is_single else ["order"])
        assert ("single active consumer" if is_single else "has consumers") in errors

    def test_policy_with_a_limit_deletes_what_is_browsed(self, server, url, run, name):
        """The client cannot see a policy, which is why the command and the manual warn."""
        server.manage("PUT", f"policies/%2F/{name}", {"pattern": f"^{name}$", "definition": {"delivery-limit": 1}})
        send(url, name, ["order"])
        last = [] if rabbitmq_release.COUNTS_CLEAN_RETURNS else ["order"]
        assert [run("browse", name)[0] for _ in range(3)] == [["order"], ["order"], last]

    def test_brokers_own_dead_letter_returns_with_its_routing_key(self, server, url, run, queue):
        source = f"{queue}.source"
        server.declare_queue(source, delivery_limit=0, dead_letter_exchange="", dead_letter_routing_key=queue)
        server.manage("POST", f"bindings/%2F/e/amq.direct/q/{source}", {"routing_key": f"{queue}.key"})
        fill(url, f"topic:///exchanges/amq.direct/{queue}.key", ["order"])
        count_deliveries(server, source, 1)
        wait_for(lambda: f"failed on queue://{source}: delivery_limit" in run("browse", queue)[1])
        run("move", queue)
        assert take(url, source)[0].annotations["x-routing-key"] == f"{queue}.key"

    def test_malformed_message_is_counted_and_stays(self, server, url, run, queue):
        properties = {"headers": {"x-opt-jms-msg-type": "invalid"}}
        request = {"routing_key": queue, "payload": "broken", "payload_encoding": "string", "properties": properties}
        server.manage("POST", "exchanges/%2F/amq.default/publish", request)
        send(url, queue, ["order"])
        for _ in range(2):
            lines, errors = run("browse", queue)
            assert lines == ["order"]
            assert "skipped 1 malformed" in errors

    def test_full_target_stops_the_move_and_loses_nothing(self, server, url, run, queue):
        send(url, queue, range(20))
        target = server.create_queue("full").name
        assert "the rest remain" in run("move", queue, target, "--selector", "TRUE", status=1)[1]
        assert drain_queue(url, target) + run("browse", queue)[0] == [str(number) for number in range(20)]

    def test_refused_message_of_a_plain_move_stays_first(self, server, url, run):
        source, target, bodies = server.create_queue().name, server.create_queue("full").name, list("abcdefghijklmnop")
        fill(url, source, bodies)
        run("move", source, target, status=1)
        assert drain_queue(url, target) + drain_queue(url, source, 1) == bodies

    def test_messages_that_arrive_meanwhile_do_not_prolong_a_scan(self, url, connection, queue):
        send(url, queue, ["first"])
        with scan_queue(connection, jmsish.Queue(queue), None, None) as scan:
            assert [send(url, queue, ["later"]) or message.body for message in scan] == ["first"]

    def test_browsing_needs_only_permission_to_read(self, server, url, run, queue):
        send(url, queue, ["order"])
        add_user(server, queue, configure="^$", write="^$", read=f"^{queue}$")
        login = ("--username", queue, "--password", queue)
        assert run("browse", queue, *login)[0] == ["order"]
        other = f"{queue}.other"
        send(url, other, ["order"])
        assert f"read access to queue '{other}'" in run("browse", other, *login, status=1)[1]
