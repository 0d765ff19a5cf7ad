"""`jmsish move --window` on the bundled broker, which also emulates RabbitMQ."""

from concurrent.futures import Future

import pytest

import jmsish
from jmsish.cli import move_window
from jmsish.cli.main import main
from tests.support.cli.commands import bodies
from tests.support.scenarios.window_scenarios import BODIES, WINDOW, WindowScenarios, create_route

pytestmark = pytest.mark.slow


@pytest.fixture(params=["origin", "target", "between"])
def route(request):
    with jmsish.EmbeddedBroker(profile=None if request.param == "between" else "rabbitmq") as broker:
        with jmsish.JMSTemplate(broker.url) as jms:
            jms.declare_queue("dead")
            jms.declare_queue("orders")
        yield create_route(request.param, broker.listen("127.0.0.1", 0).url, "dead", "orders")


class TestWindow(WindowScenarios):
    pass


def test_copies_that_overtake_a_refused_one_are_not_repeated(route, monkeypatch, capsys):
    start_send, refusal = move_window.start_send, Future()

    def refuse_late(producer, copy, **options):
        if copy.body == BODIES[WINDOW - 1]:
            refusal.set_result(jmsish.SendRejectedError("the queue is full"))
        return refusal if copy.body == BODIES[3] else start_send(producer, copy, **options)

    monkeypatch.setattr(move_window, "start_send", refuse_late)
    route.fill()
    assert main(route.command) == 1
    moved, left = route.take_all()
    assert moved == BODIES[:3] + BODIES[4:WINDOW]
    assert sorted(moved + left) == BODIES
    assert capsys.readouterr().out == f"{len(moved)} to queue://orders\n"


def test_silent_target_gets_one_window_and_nothing_is_acknowledged(route, monkeypatch, capsys):
    sent = []
    monkeypatch.setattr(move_window, "start_send", lambda _, copy, **options: sent.append(copy.body) or Future())
    route.fill()
    assert main([*route.command, "--timeout", "0.05"]) == 1
    assert "did not confirm" in capsys.readouterr().err
    assert sent == BODIES[:WINDOW]
    assert route.take_all() == ([], BODIES)


@pytest.mark.parametrize(("overflow", "timeout"), [("reject", "30"), ("block", "1")])
def test_full_target_loses_nothing(broker, overflow, timeout):
    broker.declare_queue("full", max_messages=5, overflow=overflow)
    route = create_route("between", broker.url, "dead", "full")
    route.fill()
    assert main([*route.command, "--timeout", timeout]) == 1
    assert bodies(broker, "full") + bodies(broker, "dead") == BODIES


def test_move_onto_the_same_queue_ends(broker, run_failing):
    route = create_route("between", broker.url, "q", "q")
    route.fill()
    assert "returning" in run_failing(*route.command)[1]
    assert bodies(broker, "q") == BODIES


@pytest.mark.parametrize(("seconds", "options", "hints"), [(0, [], 1), (0, ["--window", "1"], 0), (3600, [], 0)])
def test_only_a_long_move_without_the_flag_mentions_it(broker, monkeypatch, capsys, seconds, options, hints):
    monkeypatch.setattr(move_window, "_LONG_MOVE_SECONDS", seconds)
    create_route("between", broker.url, "q", "r").fill([*BODIES, "last"])
    assert main(["move", broker.url, "q", "r", "--to-url", broker.url, *options]) == 0
    assert capsys.readouterr().err.count("--window") == hints


def test_move_with_transactions_says_that_it_ignores_the_flag(broker, capsys):
    route = create_route("target", broker.url, "q", "r")
    route.fill()
    assert main(route.command) == 0
    assert "--window has no effect" in capsys.readouterr().err
    assert bodies(broker, "r") == BODIES
