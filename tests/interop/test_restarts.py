"""Clean restarts and repeated crashes of the brokers that support transactions."""

import pytest

from tests.interop.lab import rows
from tests.interop.lab.load import CommitLog
from tests.interop.support import JAVA_BROKERS, on_brokers


@pytest.mark.extended
@on_brokers(*JAVA_BROKERS)
class TestRecovery:
    def test_persistent_messages_survive_restart(self, server):
        assert rows.restart(server) == rows.YES

    def test_durable_subscription_survives_restart(self, server):
        assert rows.durable_restart(server) == rows.YES

    def test_repeated_crashes_lose_and_duplicate_nothing(self, server):
        assert rows.killed(server) == rows.YES


def test_commit_log_reports_each_violation():
    log = CommitLog(sent={1, 2, 3}, not_sent={7}, sent_in_doubt=[frozenset({4, 5})])
    log.consumed.update([1, 2, 2, 7, 4])
    assert log.violations() == [
        "3 was lost",
        "7 arrived although its commit failed",
        "2 was consumed 2 times",
        "partial commit: [4] of [4, 5] arrived",
    ]


def test_commit_log_accepts_either_result_of_an_in_doubt_commit():
    log = CommitLog(sent={1, 2}, sent_in_doubt=[frozenset({4, 5}), frozenset({6, 7})])
    log.consumed.update([1, 4, 5])
    log.consumed_in_doubt.append(frozenset({2}))
    assert log.violations() == []
