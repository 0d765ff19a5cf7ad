"""What `jmsish move --window` promises. Subclasses supply the fixture `route`."""

import signal
import subprocess
import sys
from typing import NamedTuple

import pytest

import jmsish
from jmsish.cli.main import main
from jmsish.cli.move.source import MoveFilter
from tests.interop.support import drain_queue
from tests.support.app import TIMEOUT

WINDOW = 8
BODIES = [f"{number:03}" for number in range(100)]
DYING_MOVE = """
import os, sys
from jmsish.cli.main import main
from jmsish.cli.move.source import MoveFilter
MoveFilter.record_sent = lambda _, copy: copy.body == "050" and os._exit(9)
main(sys.argv[1:])
"""


class Route(NamedTuple):
    """Two queues on one broker, and the arguments after FROM that lead from one to the other."""

    url: str
    source: str
    target: str
    arguments: list

    @property
    def command(self):
        return ["move", self.url, self.source, *self.arguments, "--window", str(WINDOW)]

    def fill(self, bodies=BODIES):
        properties = {"jmsish_original_destination": f"queue://{self.target}"}
        with jmsish.connect(self.url) as connection, connection.create_session() as session:
            producer = session.create_producer(self.source)
            for body in bodies:
                producer.send(body, properties=properties, on_completion=lambda *_: None)

    def take_all(self, at_least=0):
        """Return the bodies in the target and in the source. `at_least` is the number to wait for in the target."""
        moved = drain_queue(self.url, self.target, at_least)
        return moved, drain_queue(self.url, self.source, len(BODIES) - len(moved))


def create_route(way, url, source, target):
    arguments = {"origin": [], "target": [target], "between": [target, "--to-url", url]}
    return Route(url, source, target, arguments[way])


def call_after_send(monkeypatch, body, action):
    record_sent = MoveFilter.record_sent

    def record_and_call(move_filter, copy):
        record_sent(move_filter, copy)
        if copy.body == body:
            action()

    monkeypatch.setattr(MoveFilter, "record_sent", record_and_call)


class WindowScenarios:
    def test_count_is_exact_and_order_is_kept(self, route, capsys):
        route.fill()
        assert main([*route.command, "-n", "75"]) == 0
        assert capsys.readouterr().out == f"75 to queue://{route.target}\n"
        assert drain_queue(route.url, route.target, 75) == BODIES[:75]
        assert sorted(drain_queue(route.url, route.source, 25)) == BODIES[75:]

    def test_window_may_exceed_the_prefetch_and_the_backlog(self, route):
        route.fill()
        assert main([*route.command, "--window", "500", "--option", "prefetch=5"]) == 0
        assert drain_queue(route.url, route.target, 100) == BODIES
        assert drain_queue(route.url, route.source) == []

    def test_messages_of_a_live_sender_are_moved_or_left(self, route, monkeypatch):
        route.fill(BODIES[:50])
        call_after_send(monkeypatch, "045", lambda: route.fill(BODIES[50:]))
        assert main(route.command) == 0
        moved, left = route.take_all(at_least=50)
        assert moved + left == BODIES

    def test_stop_signal_repeats_nothing(self, route, monkeypatch):
        route.fill()
        call_after_send(monkeypatch, "050", lambda: signal.raise_signal(signal.SIGINT))
        assert main(route.command) == 130
        moved, left = route.take_all(at_least=51)
        assert len(moved) <= 50 + WINDOW
        assert moved + sorted(left) == BODIES

    def test_stop_signal_without_a_window_finishes_the_messages_in_hand(self, route, monkeypatch):
        route.fill()
        call_after_send(monkeypatch, "050", lambda: signal.raise_signal(signal.SIGINT))
        assert main(["move", route.url, route.source, *route.arguments]) == 130
        moved, left = route.take_all(at_least=51)
        assert moved == BODIES[:51]
        assert sorted(left) == BODIES[51:]

    @pytest.mark.extended_on_brokers
    def test_kill_loses_nothing(self, route):
        route.fill()
        assert subprocess.run([sys.executable, "-c", DYING_MOVE, *route.command], timeout=4 * TIMEOUT).returncode == 9
        left = drain_queue(route.url, route.source, 50)
        moved = drain_queue(route.url, route.target, 100 - len(left))
        assert sorted({*moved, *left}) == BODIES
