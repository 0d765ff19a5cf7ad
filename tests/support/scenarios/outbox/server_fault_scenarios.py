"""Which of a server's errors pause a message. Subclasses supply the fixture `project`.

These errors are imitated. tests/interop/outbox/test_full_disk.py fills a real file system.
"""

import jmsish
from tests.support.scenarios.outbox.inbox_scenarios import create_billing, publish, run_until

NO_SPACE = "No space left on device"
OUTAGES = {
    "postgresql": [
        ("53100", f'could not extend file "base/5/16385": {NO_SPACE}'),
        ("XX000", 'could not extend file "base/5/16385": Disk quota exceeded'),
        ("42501", 'could not open file "base/5/16385": Read-only file system'),
        ("54000", "database is not accepting commands to avoid wraparound data loss"),
        *((code, "any text") for code in ("53000", "53300", "57P03", "58030")),
    ],
    "mysql": [
        (1114, "The table 'effects' is full"),
        *((number, f"errno: 28 - {NO_SPACE}") for number in (1021, 1026, 1030, 1180)),
        (1024, "errno: 5 - Input/output error"),
        *((number, "any text") for number in (1036, 1040, 1135, 1203, 1226, 1461, 1637, 1874, 1881)),
        *((number, "any text") for number in (3019, 3032, 3675, 3989)),
    ],
    "sqlite": [("full", "")],
}
FAILURES = {
    "postgresql": [
        ("53100", f'could not write to file "base/pgsql_tmp/pgsql_tmp12479.0": {NO_SPACE}'),
        ("53100", f'could not resize shared memory segment "/PostgreSQL.123" to 8388608 bytes: {NO_SPACE}'),
        ("53200", "out of shared memory"),
        ("53400", "temporary file size exceeds temp_file_limit"),
        ("54000", "index row requires 9000 bytes"),
        ("XX000", "invalid memory alloc request size"),
        ("XX001", "invalid page in block 7"),
        ("22P02", f'invalid input syntax for type integer: "{NO_SPACE}"'),
    ],
    "mysql": [
        (1114, "The table '/tmp/#sql1_2_3' is full"),
        (1026, f"Error writing file '/tmp/MYfd=31' (errno: 28 - {NO_SPACE})"),
        (1030, "Got error 139 - 'Too big row' from storage engine"),
        (1038, "Out of sort memory"),
        (1206, "The total number of locks exceeds the lock table size"),
    ],
    "sqlite": [("too big", "")],
}


def cause_error(project, context, code, text):
    literal = text.replace("'", "''")
    if project.vendor == "postgresql":
        project.execute(context, f"DO $$ BEGIN RAISE '{literal}' USING ERRCODE = '{code}'; END $$")
    elif project.vendor == "mysql":
        project.execute(context, f"SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = {code}, MESSAGE_TEXT = '{literal}'")
    elif code == "full":
        cursor = project.driver(context).cursor()
        cursor.execute("PRAGMA max_page_count = 1")
        cursor.fetchall()
        try:
            project.execute(context, "INSERT INTO effects VALUES (zeroblob(50000000))")
        finally:
            cursor.execute("PRAGMA max_page_count = 1000000")
            cursor.close()
    else:
        project.execute(context, "SELECT zeroblob(3000000000)")


def fail_each_once(project, broker, errors):
    """Handle one message for each error, with a single attempt, and return the worker's health."""
    pending = {f"{number:02}": error for number, error in enumerate(errors)}

    def fail_once(context):
        if error := pending.pop(context.message.body, None):
            cause_error(project, context, *error)

    publish(broker, "orders", *pending)
    return run_until(create_billing(project, broker, before=fail_once, max_attempts=1), len(errors))


class ServerFaultScenarios:
    def test_fault_of_the_server_costs_no_attempt(self, project, broker):
        errors = OUTAGES[project.vendor]
        health = fail_each_once(project, broker, errors)
        assert [errors[int(name)] for name in project.effects] == errors
        assert health.paused == len(errors)

    def test_limit_that_one_message_can_reach_holds_up_no_other(self, project, broker):
        errors = FAILURES[project.vendor]
        health = fail_each_once(project, broker, errors)
        assert project.effects == []
        assert health.paused == 0

    def test_handler_can_dead_letter_a_message_that_fills_the_disk(self, project, broker):
        def give_up(context):
            try:
                cause_error(project, context, *OUTAGES[project.vendor][0])
            except Exception as error:
                raise jmsish.DeadLetter("the import is too large") from error

        publish(broker, "orders", "a")
        health = run_until(create_billing(project, broker, before=give_up, max_pause=1), 1)
        assert health.dead_lettered == 1
        assert health.paused == 0
