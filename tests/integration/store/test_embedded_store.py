"""EmbeddedBroker with a store, as applications and operators use it."""

import os
import shutil
import sqlite3
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import pytest

import jmsish
from jmsish import EmbeddedBroker, Queue, Topic
from jmsish.broker import StoreError
from jmsish.cli.commands import store as store_command
from jmsish.cli.main import main
from jmsish.embedded.store.sqlite import SqliteStore
from tests.integration.store.support import files
from tests.support.broker.world import Clock

ORDERS = Queue("orders")
posix_only = pytest.mark.skipif(sys.platform == "win32", reason="needs POSIX permissions and resource limits")


def send(url, *bodies, destination=ORDERS, transacted=False):
    with jmsish.connect(url) as connection:
        session = connection.create_session(transacted=transacted)
        producer = session.create_producer(destination)
        for body in bodies:
            producer.send(body)
        if transacted:
            session.commit()


def receive(url, count):
    with jmsish.connect(url) as connection:
        connection.start()
        consumer = connection.create_session().create_consumer(ORDERS)
        return [consumer.receive(30).body for _ in range(count)]


def bodies(broker, name="orders"):
    return [message.body for message in broker.queue(name).messages()]


def execute(directory, statement):
    with closing(sqlite3.connect(directory / "store.db", isolation_level=None)) as database:
        database.execute(statement)


@pytest.fixture
def directory(tmp_path):
    """A closed store with two orders."""
    with EmbeddedBroker(store=tmp_path / ("data ü#" if sys.platform == "win32" else "data ü#?")) as broker:
        send(broker.url, "a", "b")
    return Path(broker.store)


def test_restart_keeps_messages_ports_and_views(directory):
    with EmbeddedBroker(store=directory, config={"listeners": [{"port": 0}]}) as broker:
        broker.listen()
        urls = [listener.url for listener in broker.listeners]
        orders, scratch = broker.queue("orders"), broker.declare_queue("scratch", durable=False)
        for url, body in zip(urls, "ab", strict=True):
            broker.restart()
            assert receive(url, 1) == [body]
        assert [listener.url for listener in broker.listeners] == urls
        assert orders.depth == 0 and scratch.is_deleted


def test_clean_restart_stores_exactly_the_confirmed_sends(tmp_path):
    confirmed, busy = [], threading.Barrier(9)

    def send_until_closed(url, name):
        with suppress(jmsish.JMSError), jmsish.connect(url) as connection:
            producer = connection.create_session().create_producer(ORDERS)
            for number in range(100_000):
                producer.send(f"{name} {number}")
                confirmed.append(f"{name} {number}")
                if number == 1:
                    busy.wait(30)

    with EmbeddedBroker(store=tmp_path) as broker:
        for cycle in range(5):
            with ThreadPoolExecutor(8) as pool:
                senders = [pool.submit(send_until_closed, broker.url, (cycle, index)) for index in range(8)]
                busy.wait(30)
                send(broker.url, "lets the senders get going", destination=Queue("other"))
                broker.restart()
                for sender in senders:
                    sender.result()
        assert sorted(bodies(broker)) == sorted(confirmed)


def test_restart_without_a_store_loses_messages():
    with EmbeddedBroker() as broker:
        send(broker.url, "a")
        orders = broker.queue("orders")
        broker.restart()
        assert orders.depth == 0 and not broker.queues()


def test_policy_object_follows_a_restart():
    with EmbeddedBroker() as broker:
        policy = broker.policy
        broker.restart()
        policy.declare_vhost("sales")
        assert "sales" in broker.policy.vhosts()


def test_router_object_follows_a_restart():
    with EmbeddedBroker(config={"router": {"id": "a", "mode": "interior"}}) as broker:
        router = broker.router
        broker.restart()
        with jmsish.connect(broker.url) as connection:
            connection.create_session().create_consumer("orders")
            assert router.reaches("orders")


def test_durable_subscription_collects_across_restarts(directory):
    with EmbeddedBroker(store=directory) as broker:
        for expected in ([], ["before", "after"]):
            with jmsish.connect(broker.url, client_id="audit") as connection:
                connection.start()
                consumer = connection.create_session().create_durable_consumer(Topic("news"), "all", selector="1 = 1")
                assert [consumer.receive(30).body for _ in expected] == expected
            send(broker.url, "before", destination=Topic("news"))
            broker.restart()
            send(broker.url, "after", destination=Topic("news"))


def test_configured_directory_is_relative_to_the_file(directory):
    path = directory.parent / "broker.toml"
    path.write_text(f'[store]\ndirectory = "{directory.name}"\n', encoding="utf-8")
    with EmbeddedBroker(config=path) as broker:
        assert bodies(broker) == ["a", "b"]


def test_blocked_disk_holds_up_only_durable_work(directory, monkeypatch):
    entered, release, write = threading.Event(), threading.Event(), SqliteStore.write

    def blocked(store, changes):
        if changes.has_sends:
            entered.set()
            release.wait(30)
        write(store, changes)

    monkeypatch.setattr(SqliteStore, "write", blocked)
    with EmbeddedBroker(store=directory) as broker, ThreadPoolExecutor() as pool:
        url = broker.listen().url
        sending = pool.submit(send, url, "c")
        assert entered.wait(30)
        declaring = pool.submit(broker.declare_queue, "new")
        with jmsish.connect(url) as connection:
            connection.start()
            session = connection.create_session()
            session.create_producer(Queue("quick")).send("x", delivery_mode=jmsish.DeliveryMode.NON_PERSISTENT)
            assert session.create_consumer(Queue("quick")).receive(30).body == "x"
        assert not sending.done() and not declaring.done()
        release.set()
        sending.result()
        assert declaring.result().settings.durable


@contextmanager
def low_disk_space(broker, monkeypatch):
    usage = shutil.disk_usage(broker.store)._replace(free=1 << 20)
    with monkeypatch.context() as patch:
        patch.setattr(shutil, "disk_usage", lambda path: usage)
        yield


@contextmanager
def page_limit(broker, monkeypatch):
    """Make SQLite itself report a full disk, in the middle of a transaction."""
    for pages in (20, 1 << 30):
        broker._driver.sync()
        broker._driver._store._database.execute(f"PRAGMA max_page_count = {pages}").fetchall()
        if pages == 20:
            yield


@pytest.mark.parametrize("full_disk", [low_disk_space, page_limit])
def test_full_disk_rejects_with_the_reason_and_recovers(directory, full_disk, monkeypatch, caplog):
    large = "x" * 200_000
    with EmbeddedBroker(store=directory) as broker:
        with full_disk(broker, monkeypatch):
            with pytest.raises(jmsish.SendRejectedError, match="disk is full"):
                send(broker.url, large)
            with pytest.raises(jmsish.TransactionRolledBackError, match="disk is full"):
                send(broker.url, "small", large, transacted=True)
            assert receive(broker.url, 1) == ["a"]
        send(broker.url, large)
        broker.restart()
        assert bodies(broker) == ["b", large] and "disk is full" in caplog.text


def test_disk_that_fills_repeatedly_is_logged_once(directory, monkeypatch, caplog):
    with EmbeddedBroker(store=directory) as broker:
        for _ in range(3):
            with low_disk_space(broker, monkeypatch), pytest.raises(jmsish.SendRejectedError):
                send(broker.url, "rejected")
            send(broker.url, "accepted")
    assert caplog.text.count("disk is full") == 1


def test_start_on_a_full_disk_gives_the_reason(directory, monkeypatch):
    def fail(*arguments, **options):
        raise sqlite3.OperationalError("disk I/O error")  # as on a tmpfs without a free block

    usage = shutil.disk_usage(directory)._replace(free=0)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: usage)
    monkeypatch.setattr(sqlite3, "connect", fail)
    with pytest.raises(StoreError, match="disk I/O error; its disk is full"):
        EmbeddedBroker(store=directory)


def test_second_broker_is_refused(directory):
    with EmbeddedBroker(store=directory) as broker:
        with pytest.raises(StoreError, match="in use"):
            EmbeddedBroker(store=directory)
        assert receive(broker.url, 2) == ["a", "b"]
    EmbeddedBroker(store=directory).stop()
    EmbeddedBroker(store=directory).stop()


def overwrite_page(directory, number):
    with open(directory / "store.db", "r+b") as file:
        file.seek(number * 4096)
        file.write(b"\xaa" * 4096)


DAMAGE = {
    "newer": (lambda path: execute(path, "PRAGMA user_version = 3"), "newer format version 3"),
    "foreign": (lambda path: execute(path, "PRAGMA application_id = 0"), "not a jmsish store"),
    "empty": (lambda path: os.truncate(path / "store.db", 0), "corrupt"),
    "truncated": (lambda path: os.truncate(path / "store.db", 6000), "corrupt"),
    "log": (lambda path: (path / "store.db-wal").write_bytes(b"garbage" * 99), "corrupt"),
    "json": (lambda path: execute(path, "UPDATE definitions SET value = '{'"), "corrupt"),
    "fields": (lambda path: execute(path, "UPDATE definitions SET value = '{}'"), "corrupt"),
    **{f"page {n}": (lambda path, n=n: overwrite_page(path, n), "corrupt") for n in range(4)},
}


@pytest.mark.parametrize(("damage", "reason"), DAMAGE.values(), ids=DAMAGE)
def test_unusable_store_is_refused_and_left_untouched(directory, damage, reason):
    damage(directory)
    before = files(directory)
    for _ in range(2):
        with pytest.raises(StoreError, match=reason):
            EmbeddedBroker(store=directory)
    assert files(directory) == before
    assert main(["store", "check", str(directory)]) == 1


@pytest.mark.parametrize("damage", ["none", "torn end", "header", "first page", "middle"])
def test_damaged_log_is_refused_but_a_torn_write_is_not(directory, tmp_path, damage):
    crashed = tmp_path / "crashed"
    with EmbeddedBroker(store=directory) as broker:
        send(broker.url, *"cdefgh")
        shutil.copytree(directory, crashed, ignore=shutil.ignore_patterns("*-shm", "lock"))
    log = bytearray((crashed / "store.db-wal").read_bytes())
    if damage == "first page":
        log[:4096] = bytes(4096)
    elif damage != "none":
        log[{"header": 17, "middle": len(log) // 2, "torn end": -5000}[damage]] ^= 0xFF
    (crashed / "store.db-wal").write_bytes(log)
    if damage in ("none", "torn end"):
        with EmbeddedBroker(store=crashed) as broker:
            assert "".join(bodies(broker)) == ("abcdefgh" if damage == "none" else "abcdefg")
    else:
        before = files(crashed)
        with pytest.raises(StoreError, match="store.db-wal is damaged"):
            EmbeddedBroker(store=crashed)
        assert main(["store", "check", str(crashed)]) == 1 and files(crashed) == before


@posix_only
def test_files_are_private(directory):
    with EmbeddedBroker(store=directory) as broker:
        send(broker.url, "c")
        assert [path.stat().st_mode & 0o077 for path in (directory, *directory.iterdir())] == [0] * 4


def test_disk_use_is_stable_under_steady_traffic(tmp_path):
    sizes = []
    with EmbeddedBroker(store=tmp_path) as broker:
        for _ in range(30):
            send(broker.url, *[bytes(50_000)] * 20, transacted=True)
            receive(broker.url, 20)
            sizes.append(sum(path.stat().st_size for path in tmp_path.iterdir()))
    assert sizes[-1] < 1.25 * sizes[10] < 10_000_000


def test_backlog_beyond_the_budget_stays_on_disk(tmp_path):
    expected = [f"{number:03}" * 4000 for number in range(200)]
    with EmbeddedBroker(store=tmp_path, config={"limits": {"max_memory": 200_000}}) as broker:
        send(broker.url, *expected, transacted=True)
        assert broker._core.journal._cache_bytes <= 200_000
        broker.restart()
        assert broker._core.journal._cache_bytes == 0
        assert bodies(broker) == receive(broker.url, 200) == expected


def test_version_1_store_opens(tmp_path):
    """The fixture was written by format version 1 and ends in a simulated crash. Never regenerate it."""
    shutil.copytree(Path(__file__).parent / "version-1", tmp_path / "store")
    clock = Clock()
    with EmbeddedBroker(store=tmp_path / "store", clock=clock) as broker:
        orders = broker.queue("orders")
        assert [(each.body, each.jms_priority, each.jms_redelivered) for each in orders.messages()] == [
            ("urgent", 9, False), ("seen", 4, True), ("grouped", 4, False), ("brief", 4, False),
        ]  # fmt: skip
        assert (orders.settings.max_delivery_attempts, orders.settings.max_bytes) == (5, 1_000_000)
        for _ in range(2):  # the body is loaded, then moved
            broker._driver.sync()
        assert bodies(broker, "DLQ") == ["rejected"]
        clock.now += 60
        broker.queues()  # any call runs the timers
        assert bodies(broker) == ["urgent", "seen", "grouped", "delayed"] and bodies(broker, "retries") == ["retry"]
        events = broker.exchange("events")
        (binding,) = events.bindings()
        assert (binding.queue, binding.arguments) == ("orders", {"x-match": "all", "region": b"eu"})
        assert (events.type, events.settings.alternate) == ("headers", "amq.fanout")
        (subscription,) = broker.subscriptions()
        assert (subscription.name, subscription.client_id, subscription.selector) == ("all", "audit", "JMSPriority > 1")
        assert bodies(broker, subscription.queue) == bodies(broker, "archive") == ["headline"]
        assert broker.end_redirect("old") == 1 and bodies(broker, "old") == ["diverted"]


# --- command line


def test_check_and_backup_of_a_running_broker(directory, tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(store_command, "PROGRESS_SECONDS", 0)
    backup = ["store", "backup", str(directory), str(tmp_path / "copy")]
    with EmbeddedBroker(store=directory) as broker:
        send(broker.url, "c")
        assert main(["store", "check", str(directory)]) == main(backup) == 0
        send(broker.url, "too late")
        assert main(backup) == 1
    output = capsys.readouterr()
    assert "3  orders" in output.out and "copying: 100%" in output.err and "not empty" in output.err
    with EmbeddedBroker(store=tmp_path / "copy") as broker:
        assert bodies(broker) == ["a", "b", "c"]


def test_check_names_a_damaged_message(directory, capsys):
    execute(directory, "UPDATE bodies SET data = zeroblob(length(data)) WHERE id = 2")
    assert main(["store", "check", str(directory)]) == 1
    assert "message 2 in the queue 'orders'" in capsys.readouterr().err


def test_damaged_page_of_bodies_is_reported_by_check_and_by_writes(directory, capsys):
    with EmbeddedBroker(store=directory) as broker:
        send(broker.url, *[f"<{number}>" * 250 for number in range(60)], transacted=True)
    overwrite_page(directory, (directory / "store.db").read_bytes().rindex(b"<30>") // 4096)
    assert main(["store", "check", str(directory)]) == 1
    assert "message 33 in the queue 'orders'" in capsys.readouterr().err
    with EmbeddedBroker(store=directory) as broker, pytest.raises(StoreError, match="corrupt.*jmsish store check"):
        broker.queue("orders").purge()


def test_check_and_backup_need_no_write_access(directory, tmp_path, monkeypatch):
    monkeypatch.setattr(os, "access", lambda path, mode: False)  # root ignores file modes
    before = files(directory)
    assert main(["store", "check", str(directory)]) == 0
    assert main(["store", "backup", str(directory), str(tmp_path / "copy")]) == 0
    assert files(directory) == before
    with EmbeddedBroker(store=tmp_path / "copy") as broker:
        assert bodies(broker) == ["a", "b"]


@pytest.mark.parametrize("arguments", [[], ["--store", "unused"]])
def test_config_check_notes_durable_without_a_store(tmp_path, capsys, arguments):
    path = tmp_path / "broker.toml"
    path.write_text("[queues.orders]\ndurable = true\n")
    assert main(["broker", "--check", str(path), *arguments]) == 0
    assert ("no effect" in capsys.readouterr().out) == (not arguments)
