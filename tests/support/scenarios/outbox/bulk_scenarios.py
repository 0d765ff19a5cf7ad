"""What `send_many` promises. Subclasses supply the fixture `project`."""

from contextlib import contextmanager

import pydantic
import pytest

import jmsish
from jmsish.contrib import decode_row, rows
from tests.support.app import TIMEOUT, take, take_bodies
from tests.support.scenarios.outbox.inbox_list_scenarios import store

NUMBERS = [str(number) for number in range(1000)]


class Order(pydantic.BaseModel):
    number: int = 1


def read_bodies(project):
    return [decode_row(row).body for row in project.stored_rows()]


class BulkScenarios:
    def test_many_keep_their_order_among_other_sends(self, project, monkeypatch):
        monkeypatch.setattr(rows, "_MAX_INSERT_BYTES", 1000)
        with project.bulk_transaction() as (send, send_many):
            send("orders", "0")
            send_many("orders", iter(NUMBERS[1:30]))
            send("orders", "30")
            send_many("orders", ["31"])
            send_many("orders", NUMBERS[32:40])
        assert read_bodies(project) == NUMBERS[:40]

    def test_many_share_their_options_but_not_their_id(self, project, broker):
        with project.bulk_transaction() as (_, send_many):
            send_many("orders", json=[Order(), None, "a"], type="placed", priority=7, properties={"shop": 3})
        with project.relay(broker.url):
            messages = take(broker.url, "orders", 3)
        assert [each.json() for each in messages] == [{"number": 1}, None, "a"]
        assert {(each.jms_type, each.jms_priority, each.properties["shop"]) for each in messages} == {("placed", 7, 3)}
        assert len({each.jms_message_id for each in messages}) == 3

    def test_many_keep_any_bytes_and_text(self, project):
        name = 'a,"b" {NULL} \\ \':c %s é'
        bodies = [bytes(range(256)), name, {"a": 1}, None]
        with project.bulk_transaction() as (_, send_many):
            send_many(name, bodies)
        assert read_bodies(project) == bodies
        assert {row.destination for row in project.stored_rows()} == {f"queue://{name}"}

    def test_many_are_rolled_back_together(self, project):
        with pytest.raises(KeyError), project.bulk_transaction() as (_, send_many):
            send_many("orders", ["a", "b"])
            raise KeyError
        assert project.waiting == 0

    def test_one_invalid_message_among_many_stores_none(self, project, monkeypatch):
        monkeypatch.setattr(rows, "_MAX_INSERT_BYTES", 1)
        with project.bulk_transaction() as (send, send_many):
            with pytest.raises(jmsish.MessageFormatError):
                send_many("orders", ["a", "b", object()])
            with pytest.raises(ZeroDivisionError):
                send_many("orders", json=(1 / number for number in (2, 1, 0)))
            send("orders", "other")
        assert read_bodies(project) == ["other"]

    def test_many_refuses_what_suits_only_one_message(self, project):
        with project.bulk_transaction() as (_, send_many):
            for single in ("ab", "", b"ab", bytearray(2), {"a": 1}, Order(), jmsish.MapMessage({"a": 1}), None, 7):
                for argument in ("bodies", "json"):
                    with pytest.raises(TypeError, match="an iterable of"):
                        send_many("orders", **{argument: single})
            with pytest.raises(TypeError, match="message_id"):
                send_many("orders", ["a"], message_id="ID:1")
            for arguments in ({}, {"bodies": ["a"], "json": [1]}):
                with pytest.raises(TypeError, match="either"):
                    send_many("orders", **arguments)
            send_many("orders", [])
            send_many("orders", json=iter(()))
        assert project.waiting == 0

    def test_commit_of_many_wakes_the_relay(self, project, broker):
        with project.relay(broker.url, poll_interval=10 * TIMEOUT, lease=600):
            for _ in range(2):
                with project.bulk_transaction() as (_, send_many):
                    send_many("orders", ["a", "b"])
                assert take_bodies(broker.url, "orders", 2) == ["a", "b"]


class ServerBulkScenarios(BulkScenarios):
    """The server counts the statements, because a driver may turn one call into many."""

    @contextmanager
    def expect_one_insert(self, project, others=0):
        """MySQL counts the inserts into all tables, which include `others`."""
        if project.vendor == "mysql":
            with project.open_transaction() as connection:
                status = "SHOW GLOBAL STATUS LIKE 'Com_insert'"
                before = int(connection.exec_driver_sql(status).one()[1])
                yield
                assert int(connection.exec_driver_sql(status).one()[1]) - before == 1 + others
        else:
            yield
            # These columns identify the transaction and the statement that inserted a row.
            assert len(project.sql("SELECT DISTINCT concat(xmin, ' ', cmin) FROM jmsish_outbox")) == 1

    def test_many_take_one_statement(self, project):
        with self.expect_one_insert(project), project.bulk_transaction() as (_, send_many):
            send_many("orders", NUMBERS)
        assert read_bodies(project) == NUMBERS

    def test_sends_of_a_list_take_one_statement(self, project, broker):
        with self.expect_one_insert(project, others=2):
            store(project, broker, "abcdefgh")
        assert read_bodies(project) == [*"abcdefgh"]
