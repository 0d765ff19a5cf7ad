"""Lists under the inbox, with SQLAlchemy on SQLite. tests/interop/outbox has asyncio and the other databases."""

from types import SimpleNamespace

import pytest

from jmsish.contrib.list_claim import ListClaim
from tests.support.scenarios.outbox.inbox_list_scenarios import ListScenarios


@pytest.mark.slow
class TestLists(ListScenarios):
    pass


class TestQuickly:
    test_repeats = ListScenarios.test_repeats_are_left_out_of_a_list_and_logged


def test_key_that_is_not_hexadecimal_never_becomes_part_of_a_statement():
    statements = []
    sql = SimpleNamespace(vendor="mysql", schema=None, quote=str, execute=statements.append)
    with pytest.raises(ValueError, match="hexadecimal"):
        ListClaim({"ab": None, "it's": None}, 0, ()).insert(sql)
    assert statements == []
