"""A real file system that fills up. These tests mount a tmpfs, and are skipped where that is not permitted."""

import os
import shutil
import subprocess
import sys
from contextlib import suppress

import pytest

import jmsish
from tests.integration.store.support import bodies, command, files, receive, send, stored, wait_until
from tests.support.broker.world import Clock

MIB = 1 << 20


@pytest.fixture
def disk(tmp_path):
    """16 MiB, of which the broker reserves 4."""
    path = tmp_path / "disk"
    path.mkdir()
    mount = ["mount", "-t", "tmpfs", "-o", "size=16m", "tmpfs", path]
    if sys.platform != "linux" or not shutil.which("mount") or subprocess.run(mount, capture_output=True).returncode:
        pytest.skip("mounting a tmpfs is not permitted")
    yield path
    subprocess.run(["umount", "--lazy", path], check=True)


def fill(url, queues, size=1000, **options):
    """Send to the queues in turn until the disk is full."""
    with jmsish.connect(url) as connection, pytest.raises(jmsish.TransactionRolledBackError, match="full"):
        session = connection.create_session(transacted=True)
        producers = [session.create_producer(queue) for queue in queues]
        while True:
            for producer in producers * 50:
                producer.send(bytes(size), **options)
            session.commit()


def take_all_space(disk):
    with suppress(OSError), open(disk / "other-program", "ab", buffering=0) as file:
        while True:
            file.write(bytes(4096))


@pytest.mark.parametrize("removal", ["purge", "delete", "commit"])
def test_removing_one_of_two_interleaved_queues_frees_space(disk, removal):
    with jmsish.EmbeddedBroker(store=disk / "data") as broker:
        send(broker.url, "other", "unrelated")
        fill(broker.url, ["unwanted", "orders"])
        depth = broker.queue("orders").depth
        if removal == "purge":
            broker.queue("unwanted").purge()
        elif removal == "delete":
            broker.delete_queue("unwanted")
        else:
            with jmsish.connect(broker.url) as connection:
                session = connection.create_session(transacted=True)
                consumer = session.create_consumer("unwanted")
                assert all(consumer.receive(60) for _ in range(depth))
                session.commit()
        assert receive(broker.url, "other") == "unrelated"
        send(broker.url, "other", bytes(200_000))
        broker.restart()
        assert {queue.name: queue.depth for queue in broker.queues() if queue.depth} == {"orders": depth, "other": 1}


def test_gaps_between_the_messages_of_other_queues_are_reused(disk):
    with jmsish.EmbeddedBroker(store=disk / "data") as broker:
        fill(broker.url, ["a", "b", "c", "unwanted"], size=1700)
        depth = broker.queue("unwanted").purge()
        fill(broker.url, ["new"], size=1700)
        assert broker.queue("new").depth > 0.4 * depth
    assert command("check", disk / "data") == 0


def test_expiry_that_does_not_fit_is_postponed_until_there_is_space(disk):
    clock, large = Clock(), os.urandom(5 * MIB)
    with jmsish.EmbeddedBroker(store=disk / "data", clock=clock) as broker:
        broker.declare_queue("files", expiry_address="expired")
        send(broker.url, "files", large, time_to_live=1000)
        send(broker.url, "other", "before the restart", "after it")
        fill(broker.url, ["unwanted"], size=10_000)
        clock.now += 2000
        wait_until(lambda: "expired" in [queue.name for queue in broker.queues()])
        assert receive(broker.url, "other") == "before the restart"
        broker.restart()
        assert receive(broker.url, "other") == "after it"
        assert broker._core.journal.moves.by_body
        broker.queue("unwanted").purge()
        subprocess.run(["mount", "-o", "remount,size=32m", disk], check=True)
        wait_until(lambda: not broker._core.journal.moves.by_body)
    assert stored(disk / "data", "expired") == [large]


def test_dead_letter_that_does_not_fit_survives_the_deletion_of_its_source(disk):
    large = os.urandom(5 * MIB)
    with jmsish.EmbeddedBroker(store=disk / "data") as broker:
        broker.declare_queue("files", max_delivery_attempts=1)
        dead = broker.declare_queue("DLQ")
        send(broker.url, "files", large)
        fill(broker.url, ["unwanted"], size=10_000)
        with jmsish.connect(broker.url) as connection:
            session = connection.create_session(transacted=True)
            assert session.create_consumer("files").receive(60).body == large
            session.rollback()
        dead.wait_for_depth(1)
        broker.delete_queue("files")
        assert broker._core.journal.moves.by_body
        broker.restart()
        dead.wait_for_depth(1)
        assert bodies(broker, "DLQ") == [large]


def test_consumers_continue_when_another_program_takes_all_the_space(disk):
    with jmsish.EmbeddedBroker(store=disk / "data") as broker:
        send(broker.url, "orders", *[bytes(1000)] * 2000)
        take_all_space(disk)
        for _ in range(20):
            assert receive(broker.url, "orders") == bytes(1000)
        take_all_space(disk)
        assert broker.queue("orders").purge() == 1980
    (disk / "other-program").unlink()
    assert stored(disk / "data") == []


def test_copies_that_do_not_fit_leave_the_store_as_it_was(disk, capsys):
    with jmsish.EmbeddedBroker(store=disk / "data") as broker:
        fill(broker.url, ["orders"], size=20_000)
    (disk / "other-program").write_bytes(bytes(shutil.disk_usage(disk).free - 4 * MIB))
    before = files(disk / "data")["store.db"]
    assert command("compact", disk / "data") == command("backup", disk / "data", disk / "backup") == 1
    assert capsys.readouterr().err.count("disk is full") == 2
    assert files(disk / "data")["store.db"] == before
    assert shutil.disk_usage(disk).free > 3 * MIB
