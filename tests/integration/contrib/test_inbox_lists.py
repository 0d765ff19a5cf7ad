"""Lists under the inbox, with SQLAlchemy on SQLite. tests/interop/outbox has asyncio and the other databases."""

from types import SimpleNamespace

import pytest

from jmsish.contrib.list_claim import ListClaim
from jmsish.contrib.sqlalchemy.list_guard import is_read
from tests.support.scenarios.outbox.inbox_list_scenarios import (
    ListScenarios,
    commit_on_driver,
    create_store,
    once,
    replay,
    store,
)
from tests.support.scenarios.outbox.inbox_scenarios import create_billing, run_until


@pytest.mark.safety
class TestLists(ListScenarios):
    pass


@pytest.mark.safety
@pytest.mark.parametrize("names", ["a", "abc"])
def test_early_commit_of_a_user_who_may_not_update_can_be_replayed(project, broker, monkeypatch, names):
    """Such a user's claims look like records, so each must be deleted."""
    monkeypatch.setattr("jmsish.contrib.inbox.may_update", lambda sql: False)
    assert store(project, broker, names, commit_on_driver(project))[0].dead_lettered == len(names)
    replay(broker, len(names))
    assert run_until(create_store(project, broker.url)[0], len(names)).skipped == 0
    assert store(project, broker, names)[0].skipped == len(names)


@pytest.mark.safety
@pytest.mark.parametrize("names", ["a", "abc"])
def test_records_of_a_user_who_may_not_update_outlast_a_lost_answer_to_the_commit(project, broker, monkeypatch, names):
    def commit_and_fail(driver):
        del project.engine.dialect.do_commit
        driver.commit()
        raise OSError("the answer was lost")

    monkeypatch.setattr("jmsish.contrib.inbox.may_update", lambda sql: False)
    arm = once(lambda context: setattr(project.engine.dialect, "do_commit", commit_and_fail))
    health, _ = store(project, broker, names, arm, max_attempts=2)
    assert (health.skipped, health.dead_lettered, project.effects) == (len(names), 0, list(names))


@pytest.mark.safety
def test_replay_whose_first_attempt_fails_gets_another(project, broker):
    store(project, broker, "ab", commit_on_driver(project))
    replay(broker, 2)
    health = run_until(create_billing(project, broker, before=lambda context: 1 / (context.attempt - 1)), 2)
    assert health.dead_lettered == 0


def test_key_that_is_not_hexadecimal_never_becomes_part_of_a_statement():
    statements = []
    sql = SimpleNamespace(vendor="mysql", schema=None, quote=str, execute=statements.append)
    with pytest.raises(ValueError, match="hexadecimal"):
        ListClaim({"ab": None, "it's": None}, 0, ()).insert(sql)
    assert statements == []


@pytest.mark.parametrize(
    ("statement", "expected"),
    [
        ("SELECT meter.id FROM meter WHERE meter.id IN (%(id_1)s, %(id_2)s) FOR UPDATE", True),
        ("WITH latest AS (SELECT max(at) FROM reading) SELECT count(*) FROM latest;", True),
        ("SAVEPOINT sa_savepoint_1", True),
        ("CALL store(1)", False),
        ("SELECT store(1)", False),
        ('SELECT * FROM "Store" (1)', False),
        ("SELECT billing.count(1)", False),
        ("SELECT * INTO copy FROM meter", False),
        ("SELECT 1; TRUNCATE meter", False),
        ("WITH gone AS (DELETE FROM meter RETURNING id) SELECT * FROM gone", False),
    ],
)
def test_only_a_query_without_an_unknown_function_counts_as_a_read(statement, expected):
    assert is_read(statement) == expected
