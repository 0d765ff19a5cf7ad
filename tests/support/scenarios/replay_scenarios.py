"""`jmsish move` and `browse` with expired messages and a running worker, for the bundled broker and real ones."""

import time

import pytest

import jmsish
from jmsish.cli.main import main
from jmsish.cli.move.source import MoveConsumer, MoveFilter
from jmsish.client.connection import ClientConnection
from tests.support.app import take, take_bodies, wait_for


@pytest.fixture
def advance_clients_clock(monkeypatch):
    """A function that puts every client a day ahead of the broker."""

    def tomorrow(connection):
        return int((time.time() + 86_400) * 1000)

    return lambda: monkeypatch.setattr(ClientConnection, "wall_milliseconds", tomorrow)


class ReplayScenarios:
    """Needs the fixtures `url`, and `create_queue`, which returns the name of a new queue that can be browsed."""

    expired_count = 3

    @pytest.mark.parametrize("route", ["within", "selector", "between"])
    def test_expired_messages_stay_and_are_counted(self, url, create_queue, capfd, advance_clients_clock, route):
        source = create_queue()
        target = create_queue()
        expired = [str(number) for number in range(self.expired_count)]
        with jmsish.JMSTemplate(url) as jms:
            jms.send(source, "first")
            for body in expired:
                jms.send(source, body, time_to_live=3600)
            jms.send(source, "last")
        advance_clients_clock()
        options = {"within": ["--batch", "1"], "selector": ["--selector", "1 = 1"], "between": ["--to-url", url]}[route]

        assert main(["move", url, source, target, *options]) == 1
        assert f"{len(expired)} message(s) remain" in capfd.readouterr().err
        assert take_bodies(url, target, 2) == ["first", "last"]

        assert main(["browse", url, source]) == 0
        listing = capfd.readouterr()
        assert listing.out.split() == expired
        assert f"{len(expired)} of these message(s) have expired" in listing.err

        assert main(["move", url, source, target, "--option", "local_message_expiry=false"]) == 0
        moved = take(url, target, len(expired))
        assert [(each.body, each.jms_expiration) for each in moved] == [(body, 0) for body in expired]

    @pytest.mark.parametrize("route", ["origin", "target", "between"])
    def test_replay_moves_each_message_once_while_it_keeps_failing(self, url, create_queue, monkeypatch, route):
        orders = create_queue()
        dead = create_queue()
        worker = jmsish.Worker(url)
        calls = []

        @worker.listener(orders, dead_letter=dead)
        def refuse(body: str):
            calls.append(body)
            raise jmsish.DeadLetter("still invalid")

        sent = []
        record_sent = MoveFilter.record_sent
        receive = MoveConsumer.receive

        def count_sent(move_filter, outgoing):
            sent.append(outgoing)
            assert len(sent) <= 6
            record_sent(move_filter, outgoing)

        def wait_for_dead_letters():
            wait_for(lambda: worker.health.dead_lettered == 3 + len(sent))

        def receive_after_the_worker(consumer):
            wait_for_dead_letters()
            return receive(consumer)

        monkeypatch.setattr(MoveFilter, "record_sent", count_sent)
        monkeypatch.setattr(MoveConsumer, "receive", receive_after_the_worker)
        options = {"origin": [], "target": [orders], "between": [orders, "--to-url", url]}[route]
        with worker, jmsish.JMSTemplate(url) as jms:
            # Neither a shared ID, nor a letter that overtakes the others, may end the move early.
            for body, priority in (("a", 9), ("b", 4), ("c", 4)):
                jms.send(orders, body, priority=priority, message_id="ID:same")
            for _ in range(2):  # The second replay's dead letters name no ID that it has sent.
                wait_for_dead_letters()
                assert main(["move", url, dead, *options, "--batch", "1"]) == 0
            wait_for_dead_letters()
        assert sorted(calls) == sorted("abc" * 3)
        assert sorted(take_bodies(url, dead, 3)) == ["a", "b", "c"]
