"""`jmsish doctor` and `jmsish check` on a queue that others use. Subclasses supply the fixtures `url` and `name`."""

import pytest

from jmsish.cli.main import main
from tests.interop.support import drain_queue, fill

ORDERS = ["order 1", "order 2", "order 3"]


class UsedQueueScenarios:
    @pytest.mark.parametrize("command", [["doctor"], ["check", "--only", "message-text"]], ids=["doctor", "check"])
    def test_backlog_stays(self, url, name, capsys, command):
        fill(url, name, ORDERS)
        assert main([*command, url, "--queue", name]) == 1
        assert "name an empty queue" in "".join(capsys.readouterr())
        assert drain_queue(url, name, len(ORDERS)) == ORDERS
