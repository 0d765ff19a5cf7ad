"""The differences from a release that are accepted, and the tests of that release that notice each.

Add one only if the upgrade pages list it, or if it lies outside the compatibility promises.
"""

from tests.compatibility.released.verdict import Difference


def _tests(file, *names):
    return tuple(f"tests/{file}::{name}" for name in names)


_UNTYPED_RECORD = "test_record_of_an_earlier_release_is_honoured_and_only_the_new_key_is_written"

ACCEPTED = (
    # Additions
    Difference(
        "A string is accepted as a destination.",
        "56a54df",
        "DID NOT RAISE",
        (
            *_tests("scenarios/test_browsers.py", "test_what_cannot_be_browsed"),
            *_tests("scenarios/test_context.py", "test_rule_103_defaults_and_wrong_values"),
            *_tests("scenarios/test_producing_rules.py", "test_rule_82_what_is_no_destination_and_what_is_no_message"),
            *_tests("scenarios/test_receiving.py", "test_what_cannot_be_consumed_from"),
            *_tests("scenarios/test_subscriptions.py", "test_subscriptions_are_to_topics"),
        ),
    ),
    Difference(
        "Files in UTF-16 and Windows-1252 are read.",
        "56a54df",
        r"DID NOT RAISE|assert \(0 == 1\)",
        (
            *_tests("cli/test_commands.py", "test_octets_that_are_no_text_are_named"),
            *_tests("test_embedded.py", "test_a_file_that_is_no_configuration"),
        ),
    ),
    *(
        Difference(
            "jmsish send says on standard error how many empty lines it has sent.",
            release,
            "empty line",
            _tests("cli/test_commands.py", "test_lines_go_and_come_in_order")
            if release == "56a54df"
            else _tests("integration/cli/test_commands.py", "test_lines_round_trip_in_order"),
        )
        for release in ("56a54df", "3a7bdfc", "efbe165", "c9e7ebd", "6a2b755", "7f1990c")
    ),
    Difference(
        "The broker has a store.",
        "56a54df",
        "DID NOT RAISE",
        _tests("test_embedded.py", "test_a_store_is_not_there_yet"),
    ),
    Difference(
        "The store's format 2 exists.",
        "3a7bdfc",
        "DID NOT RAISE",
        _tests("integration/store/test_embedded_store.py", "test_unusable_store_is_refused_and_left_untouched[newer]"),
    ),
    Difference(
        "A property can be a UUID or an unsigned integer.",
        "3a7bdfc",
        "DID NOT RAISE",
        _tests("integration/jms/messages/test_round_trip.py", "test_non_jms_values_are_rejected"),
    ),
    Difference(
        "A dead letter also has the property jmsish_error_type.",
        "3a7bdfc",
        r"Left contains 1 more item:\s+E\s+\{'jmsish_error_type'",
        _tests("integration/app/test_worker.py", "test_dead_letter_keeps_message_and_can_be_moved_back"),
    ),
    Difference(
        "`jmsish move` says on standard error that it has created a queue.",
        "56a54df",
        "created the queue",
        _tests(
            "cli/test_move_and_manage.py",
            "test_a_live_time_to_live_goes_on",
            "test_a_move_in_several_transactions_keeps_the_order",
            "test_a_selection_and_a_number_go_to_a_place_of_choice",
        ),
    ),
    Difference(
        "`jmsish move` says on standard error that it has created a queue.",
        "3a7bdfc",
        "created the queue",
        _tests(
            "integration/cli/test_move.py",
            "test_batches_keep_order",
            "test_expiration_is_kept",
            "test_malformed_message_stops_the_move_and_stays_queued",
            "test_move_stops_at_deleted_original_queue",
            "test_selector_and_count",
            "test_target_has_separate_credentials",
            "test_to_url_keeps_content_and_order",
        ),
    ),
    Difference(
        "There are further metrics, and none is missing.",
        "efbe165",
        "(?s)^(?!.*in the left set).*in the right set",
        _tests("integration/monitoring/test_worker.py", "test_reference_lists_exactly_the_metrics_that_are_served"),
    ),
    Difference(
        'A listener with `list_size` accepts `retry="requeue"`.',
        "1261658",
        "DID NOT RAISE",
        _tests(
            "integration/app/test_worker_lists.py", "test_options_that_do_not_suit_lists_are_refused[options11-requeue]"
        ),
    ),
    *(
        Difference(
            "The RabbitMQ emulation takes a length limit and a dead-letter exchange.",
            release,
            "DID NOT RAISE",
            _tests(
                "integration/app/test_queue_declaration.py",
                "test_argument_that_cannot_be_honoured_is_refused[rabbitmq-x-max-length-5]",
                "test_argument_that_cannot_be_honoured_is_refused[rabbitmq-x-dead-letter-exchange-amq.topic]",
                "test_argument_that_cannot_be_honoured_is_refused[rabbitmq-x-dead-letter-exchange-]",
            ),
        )
        for release in ("1261658", "522405d")
    ),
    # Corrections
    *(
        Difference(
            "A listener with a type ignores a custom inbox key that was recorded without one: it may be another's.",
            release,
            error,
            _tests(f"integration/contrib/{file}", test),
        )
        for release in ("c9e7ebd", "6a2b755", "7f1990c", "d6867f7", "1261658", "522405d", "00a01cd", "4dcacfa")
        for file, test, error in (
            ("test_sqlalchemy.py", f"TestInbox::{_UNTYPED_RECORD}", "assert 0 == 1"),
            ("test_django.py", "test_cases_pass_under_pytest_django", rf"(?s){_UNTYPED_RECORD}.*\b1 failed"),
        )
    ),
    Difference(
        "The window of a move grows with its confirmed sends, so that a failing run returns fewer messages.",
        "522405d",
        r"Right contains \d more items",
        _tests(
            "integration/cli/test_move_window.py",
            "test_copies_that_overtake_a_refused_one_are_not_repeated",
            "test_silent_target_gets_one_window_and_nothing_is_acknowledged",
        ),
    ),
    Difference(
        "The relay leaves SQLite's statistics alone.",
        "522405d",
        "1000000 1",
        _tests(
            "integration/contrib/test_volume.py",
            "TestPlain::test_statistics_that_are_taken_while_the_relay_runs_are_corrected",
            "test_statistics_of_an_attached_database_are_corrected",
        ),
    ),
    *(
        Difference(
            "The RabbitMQ emulation flags a released message as redelivered, as RabbitMQ does.",
            release,
            "outcome-released",
            _tests("integration/embedded/test_profiles.py", "test_emulation_scorecard[rabbitmq]"),
        )
        for release in ("3a7bdfc", "efbe165", "c9e7ebd", "6a2b755", "7f1990c", "d6867f7", "1261658", "522405d")
    ),
    Difference(
        "Emulations follow their brokers more closely.",
        "56a54df",
        r"no queue 'other' in vhost|assert found == set\(DIFFERENT|assert lacking == LACKING",
        _tests(
            "test_embedded_profiles.py",
            "test_a_program_for_rabbitmq_hears_early_what_it_cannot_do",
            "test_the_scorecard_of_an_imitation[activemq]",
            "test_the_scorecard_of_an_imitation[ibmmq]",
            "test_the_scorecard_of_an_imitation[rabbitmq]",
            "test_the_scorecard_of_an_imitation[servicebus]",
        ),
    ),
    Difference(
        "A dead letter keeps a binary property's type, instead of making it a string.",
        "3a7bdfc",
        r"b'\\x01' == '01'",
        _tests("integration/app/test_worker.py", "test_malformed_and_non_jms_messages_are_dead_lettered"),
    ),
    Difference(
        "A worker pauses for a full target, instead of dead-lettering a valid message.",
        "3a7bdfc",
        r"run_until\(worker, processed=2, dead_lettered=1\)",
        _tests("integration/app/test_worker.py", "test_refused_send_fails_only_its_own_message"),
    ),
    Difference(
        "The span of a send to a temporary destination is named `send`, as OpenTelemetry's conventions require.",
        "3a7bdfc",
        r'recorder.span\("send \(temporary\)"\)',
        _tests("integration/otel/test_spans.py", "test_subscription_and_temporary_attributes"),
    ),
    Difference(
        "A store is migrated when its broker listens, and no longer by the constructor.",
        "efbe165",
        "assert 0 == 9",
        _tests("integration/store/test_formats.py", "test_kill_during_the_migration_leaves_version_1"),
    ),
    Difference(
        "Above the broker's session limit, a worker runs the units that fit, as 0.2.0 did.",
        "c9e7ebd",
        "DID NOT RAISE",
        _tests("integration/app/test_worker_concurrency.py", "test_session_limit_is_refused_at_the_start"),
    ),
    *(
        Difference(
            "A call that raises uses an attempt even if its connection is gone.",
            release,
            r"assert \[1, 2, 3, 4, 5\] ==",
            _tests("integration/app/test_worker_failures.py", "test_attempts_survive_a_reconnect"),
        )
        for release in ("c9e7ebd", "6a2b755")
    ),
    Difference(
        "A call that raises uses an attempt even if its connection is gone.",
        "6a2b755",
        r"assert \[1, 2, 3, 4, 5\] ==",
        _tests("integration/app/test_worker_blame.py", "test_attempts_of_a_message_without_an_id_survive_a_reconnect"),
    ),
    Difference(
        "A negative `retry_after` means an ordinary pause.",
        "6a2b755",
        "DID NOT RAISE",
        _tests("integration/app/test_worker_outage.py", "test_exception_is_exported_and_checks_its_duration"),
    ),
    *(
        Difference(
            "A dead letter keeps a string property `CC`, which routes nothing on RabbitMQ.",
            release,
            "'CC': 'boss@example.com'",
            _tests("integration/app/test_worker_bookkeeping.py", "test_cc_is_removed_only_where_it_routes"),
        )
        for release in ("c9e7ebd", "6a2b755")
    ),
    *(
        Difference(
            "The emulations of IBM MQ and Service Bus have their brokers' limits.",
            release,
            r"only one session|assert found == set\(EXPECTED_FAILURES",
            _tests(
                "integration/embedded/test_profiles.py",
                *(f"test_emulation_scorecard[{each}]" for each in ("ibmmq", "servicebus")),
            ),
        )
        for release in ("3a7bdfc", "efbe165", "c9e7ebd", "6a2b755", "7f1990c")
    ),
    Difference(
        "A worker cannot run on the emulation of IBM MQ.",
        "7f1990c",
        "IBM MQ supports only one session",
        _tests("integration/testing/test_faults.py", "test_fault_happens_once_on_every_profile"),
    ),
    Difference(
        "A harness warns of a fault that never happened.",
        "7f1990c",
        "UserWarning: the fault .* never happened",
        _tests(
            "integration/testing/test_faults.py",
            "test_fault_spares_plain_sessions",
            "test_real_redelivery_counts_toward_max_redeliveries",
        ),
    ),
    Difference(
        "A worker stays ready while a suspect's handler runs.",
        "7f1990c",
        r"wait_for\(lambda: worker.health.problem\)",
        _tests(
            "integration/app/test_worker_blame.py", "test_slow_suspect_holds_up_only_other_suspects_and_health_names_it"
        ),
    ),
    Difference(
        "Each scrape runs the collectors on a thread that ends with it.",
        "7f1990c",
        r"len\(\{<Thread\(jmsish-collector",
        _tests(
            "integration/monitoring/test_registry.py",
            "test_collectors_share_one_thread_across_scrapes",
            "test_stuck_collector_costs_one_thread_and_hides_nothing_else",
        ),
    ),
    Difference(
        "Outside pytest, the harness does not notice a direct pdb.set_trace().",
        "d6867f7",
        "did not become idle",
        _tests("integration/testing/test_debugger.py", "test_pdb_in_a_handler_stops_the_limit_of_its_own_harness_only"),
    ),
    Difference(
        "The commit faults do not count for a loop that acknowledges before it works.",
        "d6867f7",
        "acknowledges each message before its work",
        _tests("integration/testing/test_receive_loops.py", "test_loop_meets_each_fault_once"),
    ),
    Difference(
        "On Artemis, queue_info counts ADDRESS::QUEUE.",
        "d6867f7",
        "AssertionError: N::N",
        _tests("integration/app/test_queue_operations.py", "TestEmbedded::test_name_stays_text[artemis]"),
    ),
    # Behaviour of earlier releases that 0.2.0 broke
    Difference(
        "`json=` sends a value that only its own class would read differently, and logs a warning.",
        "efbe165",
        r"DID NOT RAISE|assert plain\(decoded\) == plain\(value\)",
        _tests(
            "unit/message/test_json_round_trip.py",
            "test_a_value_round_trips_or_is_refused",
            "test_a_value_that_would_change_is_refused[generated init=False]",
            "test_a_value_that_would_change_is_refused[init=False]",
            "test_a_value_that_would_change_is_refused[subclass]",
            "test_a_value_that_would_change_is_refused[union of models]",
            "test_a_value_that_would_change_is_refused[union of scalars]",
        ),
    ),
    Difference(
        "`jmsish move` succeeds if its source is a dead-letter queue that does not exist yet.",
        "efbe165",
        "nothing to move",
        _tests("integration/cli/test_move.py", "test_mistyped_source_is_not_created"),
    ),
    Difference(
        "A `ListenerContext()` in a unit test accepts every property name that some worker could.",
        "efbe165",
        "DID NOT RAISE",
        _tests("integration/app/test_worker_failures.py", "test_send_validates_at_the_call[options8-ValueError]"),
    ),
    # Text for people, which is outside the promises
    Difference(
        "The table of `jmsish list` omits unused predeclared exchanges.",
        "56a54df",
        r"\['exchange', 'prices'\] ==",
        _tests("cli/test_move_and_manage.py", "test_queues_and_topics_are_made_listed_changed_and_deleted"),
    ),
    Difference(
        "The table of `jmsish list` omits unused predeclared exchanges.",
        "3a7bdfc",
        r"\['exchange', 'prices'\] ==",
        _tests("integration/cli/test_management.py", "test_queue_and_topic_lifecycle"),
    ),
    Difference(
        "An error names the missing package, instead of the extra.",
        "3a7bdfc",
        'pip install "(cryptography|wsproto)',
        (
            *_tests("integration/cli/test_user_and_cert.py", "test_missing_cryptography_names_extra"),
            *_tests("integration/embedded/test_broker.py", "test_missing_wsproto_error_names_extra"),
        ),
    ),
    Difference(
        "A command's error is reworded. Its exit status is the same.",
        "56a54df",
        r"assert \((\d) == \1 and ",
        (
            *_tests(
                "cli/test_bindings.py",
                "test_a_change_of_a_frozen_exchange_waits_no_longer_than_is_said",
                "test_a_rebind_that_cannot_be_changes_nothing",
                "test_what_cannot_be_bound_is_said",
            ),
            *_tests("cli/test_commands.py", "test_wrong_usage_is_status_2"),
            *_tests("cli/test_freeze.py", "test_what_cannot_be_frozen_is_said"),
            *_tests("cli/test_move_and_manage.py", "test_without_a_place_to_go_it_is_refused_and_stays"),
            *_tests("cli/test_move_back.py", "test_the_move_ends_at_a_dead_letter_of_a_queue_that_is_no_more"),
        ),
    ),
    Difference(
        "A docstring is reworded.",
        "56a54df",
        "JMS counterparts|'A broker in memory for this test alone' in",
        (
            *_tests("test_errors.py", "test_the_docstring_draws_the_tree"),
            *_tests("test_pytest_plugin.py", "test_pytest_fixtures_explains_them"),
        ),
    ),
    Difference(
        "Another message is reworded.",
        "56a54df",
        r"1 in force|stay as they were|the broker stops|_live'\?|\[\[bindings\]\] |is predeclared",
        (
            *_tests("cli/test_bindings.py", "test_rebind_is_one_step"),
            *_tests("cli/test_freeze.py", "test_bindings_change_when_the_command_is_done"),
            *_tests("test_attributes.py", "test_the_same_with_asyncio"),
            *_tests("test_attributes.py", "test_unknown_names_are_refused_with_the_near_one"),
            *_tests("test_embedded.py", "test_stop_ends_the_connections"),
            *_tests("test_embedded_exchanges.py", "test_a_configuration_is_checked_whole_before_anything_is_made"),
        ),
    ),
    # Internals, which are outside the promises
    Difference(
        "A worker attaches its lasting producer at the second send to a destination, which takes one round trip once.",
        "efbe165",
        r"assert \[2, 2, 2\] == \[1, 1, 1\]",
        _tests("integration/app/test_worker_batching.py", "test_lone_message_takes_no_more_round_trips_in_a_batch"),
    ),
    Difference(
        "The internal function that this test replaces no longer renders the process's own metrics.",
        "efbe165",
        "# HELP python_gc",
        _tests(
            "integration/monitoring/test_server.py",
            "test_overlapping_scrapes_share_one_snapshot_and_do_not_delay_probes",
        ),
    ),
)

# The handlers in handlers/ that worked on a release. Later releases promise the opposite, as the changelog says:
# a close keeps the session's changes, and a commit of the inbox's transaction dead-letters the message.
ACCEPTED_HANDLERS = {
    "efbe165": ("close_without_commit", "commit_on_driver", "committing_truncate", "lock_tables"),
    "c9e7ebd": ("commit_on_driver",),
}
