"""`jmsish browse` and the selecting forms of `jmsish move`, on RabbitMQ and its emulation.

Subclasses supply the fixture `url`.
"""

import json
from uuid import UUID

import pytest

import jmsish
from jmsish.cli.main import main
from tests.support.app import run_until, take, take_bodies, wait_for
from tests.support.scenarios.declare_scenarios import DeclareFixtures


def send(url, destination, bodies, **options):
    with jmsish.JMSTemplate(url, declare=True) as jms:
        for body in bodies:
            jms.send(destination, str(body), properties={"n": body} if isinstance(body, int) else {}, **options)


class ScanFixtures(DeclareFixtures):
    @pytest.fixture
    def run(self, url, capfd):
        """A function that runs a command on the broker, checks its status, and returns its lines and its errors."""

        def run(command, *arguments, status=0):
            capfd.readouterr()
            actual = main([command, url, *arguments])
            output = capfd.readouterr()
            assert actual == status, output.err
            return output.out.splitlines(), output.err

        return run


class ScanScenarios(ScanFixtures):
    @pytest.fixture
    def dead(self, url, declaring, name):
        """A worker's dead-letter queue with the bodies 0 to 3, of which the odd ones raised `KeyError`."""
        worker = jmsish.Worker(declaring)

        @worker.listener(name, max_attempts=1)
        def fail(body: str):
            raise (KeyError if int(body) % 2 else ValueError)(body)

        send(url, name, range(4))
        run_until(worker, dead_lettered=4)
        return f"{name}.dead"

    def test_browse_shows_the_dead_letters_and_their_reasons(self, url, run, name, dead):
        lines, errors = run("browse", dead)
        assert lines == list("0123")
        assert f"failed on queue://{name}: KeyError: '1'" in errors
        assert "a delivery-limit policy" in errors
        (line,), _ = run("browse", dead, "--json", "-n", "1", "--selector", "jmsish_error_type = 'KeyError'")
        assert json.loads(line)["body"] == "1"
        assert take_bodies(url, dead, 4) == list("0123")

    def test_uuid_property_has_its_type_again_on_another_broker(self, url, run, name):
        properties = {"tenant": UUID(int=7)}
        with jmsish.JMSTemplate(url, declare=True) as jms:
            jms.send(name, "order", properties=properties)
        (line,), _ = run("browse", name, "--json")
        assert "x-opt-jmsish-types" not in line
        with jmsish.EmbeddedBroker() as other:
            run("move", name, "moved", "--selector", "tenant IS NOT NULL", "--to-url", other.listen().url)
            assert take(other.url, "moved")[0].properties["tenant"] == UUID(int=7)

    def test_move_replays_what_the_selector_matches(self, url, run, name, dead):
        assert run("move", dead, "--selector", "jmsish_error_type = 'KeyError'")[0] == [f"2 to queue://{name}"]
        assert take_bodies(url, name, 2) == ["1", "3"]
        assert run("browse", dead)[0] == ["0", "2"]
        assert run("move", dead, "-n", "1")[0] == [f"1 to queue://{name}"]
        assert (take_bodies(url, name), take_bodies(url, dead)) == (["0"], ["2"])

    @pytest.mark.parametrize("has_second_connection", [False, True])
    def test_move_selects_for_a_given_target(self, url, run, name, dead, has_second_connection):
        run("move", dead, name, "--selector", "n >= 2", *["--to-url", url] * has_second_connection)
        assert (take_bodies(url, name, 2), take_bodies(url, dead, 2)) == (["2", "3"], ["0", "1"])

    def test_move_stops_at_a_message_without_an_origin(self, url, run, name, dead):
        send(url, dead, ["stranger", "next"])
        assert "is unknown; give TO" in run("move", dead, status=1)[1]
        assert (take_bodies(url, name, 4), take_bodies(url, dead, 2)) == (list("0123"), ["stranger", "next"])

    @pytest.mark.parametrize("kind", [{"durable": True}, {"shared": True}], ids=["durable", "shared"])
    def test_dead_letter_returns_to_its_subscription_only(self, url, declaring, session, run, name, kind):
        worker, topics = jmsish.Worker(declaring, client_id=name), []
        listener = worker.listener(f"topic://{name}.*", subscription=name, max_attempts=1, **kind)
        listener(lambda message: topics.append(message.jms_destination) or 1 / (len(topics) - 1))
        with worker:
            send(url, f"topic://{name}.eu", ["event"])
            wait_for(lambda: worker.health.dead_lettered)
            other = session.create_consumer(jmsish.Topic(f"{name}.*"))
            run("move", f"{name}.dead")
            wait_for(lambda: worker.health.processed)
        assert topics == [jmsish.Topic(f"{name}.eu")] * 2
        assert other.receive_no_wait() is None

    def test_dead_letter_stays_if_its_subscription_has_another_topic(self, url, declaring, run, name):
        worker = jmsish.Worker(declaring)
        worker.listener(f"topic://{name}", subscription=name, durable=True, shared=True, max_attempts=1)(
            lambda _: 1 / 0
        )
        with worker:
            send(url, f"topic://{name}", ["event"])
            wait_for(lambda: worker.health.dead_lettered)
        with jmsish.connect(declaring) as connection:
            connection.create_session().create_shared_durable_consumer(f"{name}.new", name)
        assert "no subscriptions named" in run("move", f"{name}.dead", status=1)[1]
        assert take_bodies(url, f"{name}.dead") == ["event"]

    def test_invalid_selector_or_missing_queue_is_refused(self, url, run, name):
        assert "no such queue" in run("browse", name, "--option", "declare=true", status=1)[1]
        send(url, name, ["order"])
        run("browse", name, "--selector", "n ==", status=1)
        assert not take(url, name)[0].jms_redelivered
