"""`jmsish move --window` on the bundled broker, which also emulates RabbitMQ."""

import signal
from concurrent.futures import Future

import pytest

import jmsish
from jmsish.cli.main import main
from jmsish.cli.move import window as move_window
from tests.support.cli.commands import bodies
from tests.support.scenarios.window_scenarios import BODIES, WINDOW, WindowScenarios, call_after_send, create_route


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
    start_send = move_window.start_send
    refusal = Future()
    refusal.set_result(jmsish.SendRejectedError("the queue is full"))

    def refuse_one(producer, copy, **options):
        return refusal if copy.body == BODIES[50] else start_send(producer, copy, **options)

    monkeypatch.setattr(move_window, "start_send", refuse_one)
    route.fill()
    assert main(route.command) == 1
    moved, left = route.take_all()
    assert 50 < len(moved) < 50 + WINDOW
    assert moved == BODIES[:50] + BODIES[51 : len(moved) + 1]
    assert sorted(moved + left) == BODIES
    assert capsys.readouterr().out == f"{len(moved)} to queue://orders\n"


def test_silent_target_gets_one_message_and_nothing_is_acknowledged(route, monkeypatch, capsys):
    sent = []
    monkeypatch.setattr(move_window, "start_send", lambda _, copy, **options: sent.append(copy.body) or Future())
    route.fill()
    assert main([*route.command, "--timeout", "0.05"]) == 1
    assert "did not confirm" in capsys.readouterr().err
    assert sent == BODIES[:1]
    assert route.take_all() == ([], BODIES)


@pytest.mark.parametrize(("padding", "largest"), [(0, WINDOW), (10_000, 4)])
def test_window_grows_to_its_size_or_its_bytes(route, monkeypatch, padding, largest):
    settle = move_window.SendWindow._settle
    sizes = []

    def record_size(window, keep):
        sizes.append(len(window._sends))
        settle(window, keep)

    monkeypatch.setattr(move_window.SendWindow, "_settle", record_size)
    monkeypatch.setattr(move_window, "_MAX_WINDOW_BYTES", 40_000)
    route.fill([body.ljust(padding) for body in BODIES[:30]])
    assert main(route.command) == 0
    assert sizes[0] == 1
    assert max(sizes) == largest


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


def test_stop_signal_commits_the_batch_in_hand(broker, monkeypatch, capsys):
    create_route("target", broker.url, "q", "r").fill()
    call_after_send(monkeypatch, "050", lambda: signal.raise_signal(signal.SIGINT))
    assert main(["move", broker.url, "q", "r"]) == 130
    assert capsys.readouterr().out == "51 to queue://r\n"
    assert bodies(broker, "q") == BODIES[51:]
