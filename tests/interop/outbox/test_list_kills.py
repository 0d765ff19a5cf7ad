"""Two processes store lists in PostgreSQL while they are killed and stopped. `meters.py` is their application."""

import itertools
import json
import os
import random
import signal
from collections import Counter
from contextlib import ExitStack

import pytest
import sqlalchemy

import jmsish
from jmsish.contrib.sqlalchemy import Outbox
from tests.interop.support import on_brokers
from tests.support.app import wait_for
from tests.support.monitoring import scrape
from tests.support.supervision import run_worker_command

APPLICATION = "tests.interop.outbox.meters"
BURST = 150
REPEATS = 20  # in each burst
MOMENTS = ("before-commit", "after-commit")
on_all_brokers = on_brokers("artemis", "classic-defaults", "rabbitmq:quorum")


class Meters(ExitStack):
    """Sends readings, ends the processes that store them, and accounts for every reading."""

    def __init__(self, server, database_url, folder):
        super().__init__()
        self._server, self._folder = server, folder
        self.queues = {name: server.create_queue().name for name in ("readings", "receipts", "dead")}
        self._config = {"database": database_url, **self.queues}
        self._engine = sqlalchemy.create_engine(database_url)
        self.callback(self._engine.dispose)
        Outbox(self._engine).create_tables()
        with self._engine.begin() as connection:
            connection.exec_driver_sql("CREATE TABLE stored (number int, value int CHECK (value >= 0))")
            connection.exec_driver_sql("CREATE TABLE booked (number int)")
        self._session = self.enter_context(jmsish.connect(server.url)).create_session()
        self._producer = self._session.create_producer(self.queues["readings"])
        self._dead_letters = self._session.create_consumer(self.queues["dead"])
        self._numbers, self._choose = itertools.count(), random.Random(0)
        self._good, self._guilty, self._dead = [], [], []
        self._commands = 0

    def start(self, processes, reports=False, **flow):
        """Run `jmsish worker` in a folder of its own, which has its log and its traps."""
        self._commands += 1
        folder = self._folder / f"command-{self._commands}"
        folder.mkdir()
        needs_delay_queues = self._server.name == "rabbitmq" and flow.get("retry") == "requeue"
        config = self._config | {"flow": flow, "reports": reports, "declare": needs_delay_queues}
        (folder / "meters.json").write_text(json.dumps(config))
        arguments = APPLICATION, f"{APPLICATION}:relay", "--processes", str(processes)
        command = self.enter_context(run_worker_command(folder, self._server.url, *arguments))
        command.folder = folder
        return command

    def send_burst(self, crashes=False):
        """Send good readings with repeats, one that the database refuses, and one that cannot be decoded."""
        good = [(number, {"number": number, "value": 1}) for number in itertools.islice(self._numbers, BURST)]
        self._good += [number for number, _ in good]
        guilty = [(number := next(self._numbers), {"number": number, "value": -1}), (next(self._numbers), None)]
        if crashes:
            guilty.append((number := next(self._numbers), {"number": number, "value": 1, "crashes": True}))
        self._guilty += [number for number, _ in guilty]
        # A repeat can share its original's list, be in the other process at the same time, or come a burst later.
        repeats = [(number, {"number": number, "value": 1}) for number in self._choose.sample(self._good, REPEATS)]
        readings, outcomes = good + guilty + repeats, []
        for number, reading in self._choose.sample(readings, len(readings)):
            body = "{" if reading is None else json.dumps(reading)
            self._producer.send(
                body, properties={"number": number}, on_completion=lambda _, error: outcomes.append(error)
            )
        wait_for(lambda: len(outcomes) == len(readings))
        assert not any(outcomes)

    def catch_list(self, command, moment):
        """Send bursts until a process of the command waits with a list at that moment, and return its PID."""
        (command.folder / f"{moment}.trap").touch()

        def find_caught():
            return [int(path.stem) for path in command.folder.glob("*.caught")]

        for _ in range(20):  # another command can get a whole burst
            self.send_burst()
            wait_for(lambda: find_caught() or self._has_finished())
            if caught := find_caught():
                return caught[0]
        raise AssertionError("the command got no list of several messages")

    def kill(self, command, moment):
        pid = self.catch_list(command, moment)
        command.kill_child(pid)
        release(command, pid)

    def kill_during_backoff(self, command):
        """Kill all processes of a new command once an attempt has failed, while its retry is held or requeued."""
        self.send_burst()
        wait_for(lambda: count_retries(command))
        for pid in list(command.pids):
            command.kill_child(pid)

    def _read(self, table):
        with self._engine.connect() as connection:
            return Counter(connection.exec_driver_sql(f"SELECT number FROM {table}").scalars())

    def _has_finished(self):
        for letter in iter(self._dead_letters.receive_no_wait, None):
            assert letter.properties.get("number") in self._guilty, f"an innocent dead letter: {letter.properties}"
            self._dead.append(letter.properties["number"])
        return set(self._dead) == set(self._guilty) and self._read("booked").keys() >= set(self._good)

    def wait_until_finished(self, *commands):
        """Wait for as long as readings are finished or processes are replaced."""

        def read_progress():
            return self._read("booked").total(), len(self._dead), [each.pids for each in commands]

        while not self._has_finished():
            progress = read_progress()
            wait_for(lambda: self._has_finished() or read_progress() != progress)  # noqa: B023

    def check(self):
        """Account for every reading. Call this once all processes have stopped."""
        assert self._has_finished()
        assert self._read("stored") == Counter(self._good)
        assert self._read("booked") == Counter(self._good)
        if self._server.transactions:  # otherwise a kill can fall between a dead letter and its acknowledgement
            assert Counter(self._dead) == Counter(self._guilty)


def release(command, pid):
    (command.folder / f"{pid}.caught").unlink()


def read_counts(command, queue):
    """Return the counters of a queue's listener, which the supervisor adds up over its processes."""
    series = scrape(command.url)
    return {
        name: sum(
            v for key, v in series.items() if key[0] == f"jmsish_worker_{name}_total" and f"queue://{queue}" in key
        )
        for name in ("processed", "skipped", "dead_lettered")
    }


def count_retries(command):
    return sum(value for key, value in scrape(command.url).items() if key[0] == "jmsish_worker_retried_total")


def count_restarts(command):
    return sum(value for key, value in scrape(command.url).items() if key[0] == "jmsish_worker_restarts_total")


@pytest.fixture
def meters(server, postgres, tmp_path):
    with Meters(server, postgres.create_database(), tmp_path) as meters:
        yield meters


@on_brokers("artemis")
def test_list_is_stored_once_after_a_kill_behind_its_commit(meters):
    command = meters.start(2, list_size=50)
    meters.kill(command, "after-commit")
    meters.send_burst()  # it follows the redelivered list, which must have no effect
    meters.wait_until_finished(command)
    command.wait_until_ready()
    assert command.stop() == 0
    meters.check()


@pytest.mark.extended
@on_all_brokers
def test_supervised_processes_are_killed_and_crash(meters):
    command = meters.start(2, list_size=50, list_wait=0.05)
    command.wait_until_ready()
    meters.send_burst()
    meters.wait_until_finished(command)
    exact = {"processed": BURST + REPEATS, "skipped": REPEATS, "dead_lettered": 2}
    wait_for(lambda: read_counts(command, meters.queues["readings"]) == exact)

    for moment in 2 * MOMENTS:
        meters.kill(command, moment)
    meters.send_burst(crashes=True)
    meters.send_burst()
    meters.wait_until_finished(command)
    command.wait_until_ready()

    # A killed process takes its latest counts with it, but the earlier ones survive.
    counts = read_counts(command, meters.queues["readings"])
    assert all(counts[name] > exact[name] for name in exact), counts
    assert count_restarts(command) == len(command.pids) - 2 > 2 * len(MOMENTS)
    assert command.stop() == 0
    meters.check()


@pytest.mark.extended
@on_all_brokers
def test_separate_commands_are_stopped_and_killed(meters):
    commands = [meters.start(1, list_size=20) for _ in range(2)]
    for index, moment in enumerate(MOMENTS):
        old = commands[index]
        old.wait_until_ready()
        pid = meters.catch_list(old, moment)
        os.kill(old.process.pid, signal.SIGTERM)
        commands[index] = meters.start(1, list_size=20)
        old.wait_for_log("stopping")
        release(old, pid)
        assert old.wait() == 0
        commands[index].wait_until_ready()
        meters.kill(commands[index], moment)
    meters.send_burst(crashes=True)
    meters.wait_until_finished(*commands)
    for command in commands:
        command.wait_until_ready()
        assert command.stop() == 0
    meters.check()


@pytest.mark.extended
@on_all_brokers
@pytest.mark.parametrize(("reports", "retry"), [(False, "requeue"), (True, "requeue"), (True, "hold")])
def test_reported_failures_and_requeued_retries_survive_kills(meters, reports, retry):
    command = meters.start(2, reports, list_size=50, list_wait=0.05, retry=retry, max_attempts=3, backoff=1)
    command.wait_until_ready()
    meters.kill_during_backoff(command)
    for moment in MOMENTS:
        meters.kill(command, moment)
    meters.send_burst()
    meters.wait_until_finished(command)
    command.wait_until_ready()
    assert command.stop() == 0
    meters.check()
