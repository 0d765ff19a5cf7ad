"""Every message takes effect once, although the processes of ``jmsish worker --processes`` are killed."""

import pytest

from tests.support.supervised_shop import run_with_kills


@pytest.mark.parametrize("flow", [{}, {"batch_size": "shared", "concurrency": 4}], ids=["default", "shared"])
def test_inbox_and_outbox_survive_killed_processes(broker, tmp_path, flow):
    pytest.importorskip("sqlalchemy")
    run_with_kills(tmp_path, broker.listen().url, kills=3, **flow)
    assert [broker.queue(name).depth for name in ("orders", "invoices")] == [0, 0]
