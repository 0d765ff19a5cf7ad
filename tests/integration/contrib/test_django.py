"""The Django application on SQLite."""

import pytest

from tests.support.outbox.projects import run_django_cases


def test_cases_pass_under_pytest_django(tmp_path):
    """tests/interop/outbox runs the other cases of delayed rows too, and those of large tables."""
    selection = "not (TestDelays or TestLargeTables) or when_due or test_due_row_counts"
    run_django_cases(f"sqlite:///{tmp_path}/shop.db", "-k", selection)


@pytest.mark.safety
def test_inbox_and_relay_keep_their_main_promises(tmp_path):
    inbox = "TestTransactions or repeat_is or leaves_nothing or swallowed or leaves_open or has_succeeded or survive"
    relay = "TestRelay and (across_batches or reuses_an_id or unsendable)"
    run_django_cases(f"sqlite:///{tmp_path}/shop.db", "-k", f"{inbox} or earlier_release or ({relay})")
