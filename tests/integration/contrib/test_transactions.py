"""The inbox's checks, the kinds of session and delayed rows, with SQLAlchemy on SQLite.

tests/interop/outbox repeats all of them with asyncio, on each database.
"""

from contextlib import closing

import pytest

from tests.support.outbox.projects import AsyncSQLAlchemyProject
from tests.support.scenarios.outbox.delay_scenarios import DelayScenarios
from tests.support.scenarios.outbox.inbox_list_scenarios import ListScenarios
from tests.support.scenarios.outbox.inbox_scenarios import InboxScenarios, create_billing, publish, run_until
from tests.support.scenarios.outbox.server_fault_scenarios import ServerFaultScenarios, cause_error
from tests.support.scenarios.outbox.session_scenarios import AsyncSessionScenarios, SessionScenarios
from tests.support.scenarios.outbox.transaction_scenarios import SQLiteTransactionScenarios


@pytest.mark.safety
class TestTransactions(SQLiteTransactionScenarios):
    pass


class TestPlain(SessionScenarios, DelayScenarios):
    pass


@pytest.mark.safety
class TestQuickly:
    advance, rabbitmq = DelayScenarios.advance, DelayScenarios.rabbitmq
    test_order_when_due = DelayScenarios.test_rows_wait_without_holding_up_others_and_leave_in_order_when_due
    test_same_id = DelayScenarios.test_rows_that_would_get_the_same_id_are_both_kept
    test_queue_without_delays = DelayScenarios.test_row_for_a_queue_without_delays_holds_up_no_other
    test_due_during_a_refusal = DelayScenarios.test_row_that_becomes_due_during_its_refusal_is_sent
    create_inbox = SessionScenarios.create_inbox
    test_commit_that_does_nothing = SessionScenarios.test_message_fails_if_the_sessions_commit_does_not_commit
    test_swallowed_commit_error = SessionScenarios.test_message_is_retried_if_the_sessions_commit_swallows_an_error
    test_kinds_of_hook = SessionScenarios.test_each_kind_of_commit_hook_sends_once
    create_translated, count = SessionScenarios.create_translated, SessionScenarios.count
    test_query_during_a_flush = SessionScenarios.test_each_bind_keeps_its_schema_map_in_the_inboxs_transaction
    test_two_endings = SessionScenarios.test_each_end_of_the_session_decides_only_about_its_own_changes
    test_close_under_a_retry = SessionScenarios.test_close_ignores_the_error_that_middleware_is_retrying


class TestAsyncio(AsyncSessionScenarios):
    test_commit_on_the_driver = (
        TestTransactions.test_handler_that_commits_on_the_driver_is_dead_lettered_and_can_be_replayed
    )
    test_close_under_a_retry = TestPlain.test_close_ignores_the_error_that_middleware_is_retrying
    create_inbox = TestPlain.create_inbox
    test_commit_that_does_nothing = TestPlain.test_message_fails_if_the_sessions_commit_does_not_commit
    test_swallowed_commit_error = TestPlain.test_message_is_retried_if_the_sessions_commit_swallows_an_error
    test_wait_for_the_pool = TestPlain.test_wait_for_the_pool_is_reported_as_that

    @pytest.fixture
    def project(self, tmp_path):
        with closing(AsyncSQLAlchemyProject(f"sqlite:///{tmp_path}/shop.db", "aiosqlite")) as project:
            yield project

    def test_failed_rollback_does_not_hide_a_full_disk(self, project, broker):
        """SQLite has rolled the whole transaction back, so the session's savepoint is gone."""
        errors = [("full", "")]

        def fail_once(context):
            if errors:
                try:
                    cause_error(project, context, *errors.pop())
                finally:
                    context.state["db"].rollback()

        publish(broker, "orders", "a")
        run_until(create_billing(project, broker, before=fail_once, max_attempts=1), 1)
        assert project.effects == ["a"]


@pytest.mark.safety
class TestAsyncioQuickly:
    project, create_inbox = TestAsyncio.project, TestAsyncio.create_inbox
    test_commit_on_the_driver = TestAsyncio.test_commit_on_the_driver
    test_swallowed_commit_error = TestAsyncio.test_swallowed_commit_error
    test_failed_attempt = TestAsyncio.test_send_of_a_failed_attempt_is_not_inserted
    test_savepoint_of_the_session = TestAsyncio.test_send_in_a_savepoint_of_the_session
    test_nested_savepoints = TestAsyncio.test_sends_in_nested_savepoints_of_the_connection_keep_their_order
    test_new_objects = TestAsyncio.test_sends_keep_their_order_when_new_objects_leave_the_session
    test_repeat = InboxScenarios.test_repeat_is_skipped
    test_time_limit = TestAsyncio.test_time_limit_applies_again_to_middleware_that_outlasts_a_failed_call
    test_send_from_a_hook = InboxScenarios.test_sends_from_commit_hooks_survive_a_lost_connection
    test_hook_and_silent_database = TestAsyncio.test_worker_makes_the_send_of_a_hook_if_the_database_falls_silent
    test_caught_failure = ListScenarios.test_inner_middleware_that_retries_undoes_the_failed_call
    test_failure_after_the_commit = InboxScenarios.test_message_has_succeeded_once_the_database_has_committed


@pytest.mark.safety
class TestServerFaults(ServerFaultScenarios):
    pass
