"""`jmsish doctor` and `jmsish check` on a queue that others use. Subclasses supply the fixtures `url` and `name`."""

import pytest

from jmsish.cli.main import main
from jmsish.conformance import Stage
from tests.interop.support import drain_queue, fill

ORDERS = ["order 1", "order 2", "order 3"]


class UsedQueueScenarios:
    @pytest.mark.parametrize("command", [["doctor"], ["check", "--only", "message-text"]], ids=["doctor", "check"])
    def test_backlog_stays(self, url, name, capsys, command):
        fill(url, name, ORDERS)
        assert main([*command, url, "--queue", name]) == 1
        assert "name an empty queue" in "".join(capsys.readouterr())
        assert drain_queue(url, name, len(ORDERS)) == ORDERS

    @pytest.mark.parametrize(
        "command",
        [["doctor"], ["check", "--only", "acknowledge-00[12]"], ["check", "--only", "listener-107"]],
        ids=["doctor", "receive", "listener"],
    )
    def test_messages_that_arrive_during_a_scenario_stay(self, url, name, capsys, monkeypatch, command):
        send = Stage.send

        def send_among_orders(stage, *arguments, **options):
            stage.queue()
            fill(url, name, ORDERS[:2])
            send(stage, *arguments, **options)
            fill(url, name, ORDERS[2:])

        monkeypatch.setattr(Stage, "send", send_among_orders)
        assert main([*command, url, "--queue", name]) == 1
        assert "a message from another sender" in "".join(capsys.readouterr())
        assert drain_queue(url, name, len(ORDERS)) == ORDERS
