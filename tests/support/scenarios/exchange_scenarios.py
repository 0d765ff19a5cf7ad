"""A template's operations on exchanges, on RabbitMQ and its emulation.

Subclasses supply the fixtures `url`, and `restricted_url` for a user without permissions.
"""

import re
from contextlib import closing, suppress
from urllib.parse import quote

import pytest

import jmsish
from jmsish import Queue, Topic
from tests.support.app import TIMEOUT, take_bodies, wait_for
from tests.support.scenarios.queue_scenarios import REMOVAL, SHORT, QueueFixtures, Trap

OPERATIONS = {
    "declare_exchange": lambda jms, name, **options: jms.declare_exchange(name, "direct", **options),
    "bind_queue": lambda jms, name, **options: jms.bind_queue(name, name, "new", **options),
    "unbind_queue": lambda jms, name, **options: jms.unbind_queue(name, name, "old", **options),
    "delete_exchange": lambda jms, name, **options: jms.delete_exchange(name, **options),
}


def is_routed(jms, exchange, key="", properties=None):
    """Publish the key as a message, and return whether it has reached a queue."""
    with suppress(jmsish.SendRejectedError):
        jms.send(f"/exchanges/{quote(exchange, safe='')}/{quote(key, safe='')}", key, properties=properties)
        return True
    return False


class ExchangeScenarios(QueueFixtures):
    @pytest.fixture
    def queue(self, other, name):
        other.declare_queue(name)
        yield name
        other.delete_queue(name)

    @pytest.fixture
    def bound(self, other, queue):
        """The name of both a direct exchange and a queue that is bound to it with the key "old"."""
        other.declare_exchange(queue, "direct")
        other.bind_queue(queue, queue, "old")
        return queue

    @pytest.mark.parametrize(
        ("exchange_type", "with_both", "with_one"),
        [("direct", ["a.b"], []), ("topic", ["a.b", "a.c"], ["a.b", "a.c"]), ("fanout", *[["a.b", "a.c", "d"]] * 2)],
    )
    def test_queue_gets_one_copy_of_what_its_bindings_match(
        self, url, jms, name, queue, exchange_type, with_both, with_one
    ):
        def publish():
            return [key for key in ("a.b", "a.c", "d") if is_routed(jms, name, key)]

        for _ in range(2):
            jms.declare_exchange(name, exchange_type)
            jms.bind_queue(queue, name, "a.b")
            jms.bind_queue(Queue(queue), name, "a.*")
        assert publish() == with_both
        jms.unbind_queue(queue, name, "a.b")
        assert publish() == with_one
        jms.unbind_queue(queue, name, "a.*")
        assert publish() == []
        assert take_bodies(url, queue, len(with_both + with_one)) == with_both + with_one

    def test_bindings_with_one_key_differ_by_their_arguments(self, other, name, queue):
        values = [1, True, "1", 1.5, 2**40, "é" * 5000, "a\0b"]
        other.declare_exchange(name, "headers")
        for value in values:
            other.bind_queue(queue, name, arguments={"name": value, "x-match": "all"})
        for arguments in (None, {"name": 1}, {"name": 1.0, "x-match": "all"}):
            other.unbind_queue(queue, name, arguments=arguments)
        for value in values:
            assert is_routed(other, name, properties={"name": value})
            other.unbind_queue(queue, name, arguments={"x-match": "all", "name": value})
            assert not is_routed(other, name, properties={"name": value})

    @pytest.mark.parametrize(("exchange_type", "arguments"), [("topic", None), ("direct", {"alternate-exchange": "x"})])
    def test_exchange_with_other_settings_stays_unchanged(self, jms, bound, exchange_type, arguments):
        with pytest.raises(jmsish.IllegalStateError, match="inequivalent arg.*left unchanged"):
            jms.declare_exchange(bound, exchange_type, arguments=arguments)
        jms.declare_exchange(bound, "direct")
        assert is_routed(jms, bound, "old")

    def test_alternate_exchange_acts_whenever_it_exists(self, other, name, queue):
        alternate = f"{name}.rest"
        for _ in range(2):
            other.declare_exchange(name, "direct", arguments={"alternate-exchange": alternate})
            assert not is_routed(other, name, "key")
            other.declare_exchange(alternate, "fanout")
            other.bind_queue(queue, alternate)
            assert is_routed(other, name, "key")
            with pytest.raises(jmsish.IllegalStateError, match="alternate-exchange"):
                other.declare_exchange(name, "direct")
            other.delete_exchange(alternate)

    def test_missing_node_fails_only_a_bind(self, jms, bound):
        missing = f"{bound}.missing"
        for kind, ends in {"queue": (missing, bound), "exchange": (bound, missing)}.items():
            with pytest.raises(jmsish.InvalidDestinationError, match=f"no {kind} '{missing}'"):
                jms.bind_queue(*ends)
            jms.unbind_queue(*ends, "old")
        jms.unbind_queue(bound, bound)
        jms.unbind_queue(bound, bound, "old", arguments={"other": 1})
        jms.delete_exchange(missing)
        assert is_routed(jms, bound, "old")

    def test_deletion_takes_the_bindings_and_leaves_queues_and_subscriptions(self, url, jms, session, bound):
        session.create_durable_consumer(Topic(f"/exchanges/{bound}/old"), "audit").close()
        assert is_routed(jms, bound, "old")
        jms.delete_exchange(bound)
        with pytest.raises(jmsish.InvalidDestinationError):
            is_routed(jms, bound, "old")
        jms.declare_exchange(bound, "fanout")
        assert not is_routed(jms, bound, "old")
        assert take_bodies(url, bound) == ["old"]
        assert take_bodies(url, f"{bound}.audit.subscription") == ["old"]

    def test_subscription_takes_a_further_binding(self, app, url, other, bound):
        worker, keys = app.Worker(url, declare=True), []

        @worker.listener(Topic(f"/exchanges/{bound}/a"), subscription=bound, durable=True, shared=True)
        def record(key: str):
            keys.append(key)

        with worker:
            other.bind_queue(f"{bound}.subscription", bound, "b")
        assert is_routed(other, bound, "b")
        with worker:
            assert [is_routed(other, bound, key) for key in "abc"] == [True, True, False]
            wait_for(lambda: len(keys) == 3)
        assert keys == ["b", "a", "b"]

    def test_names_and_keys_stay_text(self, other, bound):
        for form in (
            "N/old",
            "../queues/N",
            "/exchanges/N",
            "N?x#y",
            "N&key=old",
            "N;key=old",
            "N%2E+ %",
            "N'é😀~s",
            "qpid.N",
        ):
            text = form.replace("N", bound)
            other.declare_queue(Queue(text), arguments={"x-queue-type": "classic"})
            with pytest.raises(jmsish.InvalidDestinationError):
                other.bind_queue(Queue(text), text, text)
            other.declare_exchange(text, "direct")
            with pytest.raises(jmsish.IllegalStateError):
                other.declare_exchange(text, "topic")
            other.bind_queue(Queue(text), text, text)
            assert is_routed(other, text, text), form
            other.unbind_queue(Queue(text), text, text)
            assert not is_routed(other, text, text), form
            other.delete_exchange(text)
            assert other.purge_queue(Queue(text)) == 1
        assert is_routed(other, bound, "old")

    def test_impossible_and_reserved_names_are_refused(self, other):
        for name in ("", ".", "..", "a\nb", "é" * 128, "\ud800", "amq.own"):
            for operation in ("declare_exchange", "delete_exchange"):
                with pytest.raises(jmsish.InvalidDestinationError):
                    OPERATIONS[operation](other, name)

    def test_queue_prefix_applies_only_to_the_queue(self, url, bound):
        with jmsish.JMSTemplate(url, timeout=TIMEOUT, queue_prefix=f"/queues/{bound[:3]}") as jms:
            jms.bind_queue(bound[3:], bound, "new")
            assert is_routed(jms, bound, "new")

    def test_missing_permission_is_named(self, app, other, restricted_url, bound):
        with app.JMSTemplate(restricted_url, timeout=TIMEOUT) as jms:
            for name, operation in OPERATIONS.items():
                access = "write access to queue" if name.endswith("queue") else "configure access to exchange"
                with pytest.raises(jmsish.JMSSecurityError, match=access):
                    operation(jms, bound)
        assert [is_routed(other, bound, key) for key in ("old", "new")] == [True, False]

    @pytest.mark.parametrize("operation", ["unbind_queue", "delete_exchange"])
    def test_removal_is_not_repeated_after_a_lost_answer(self, app, url, bound, operation):
        with closing(Trap(url, REMOVAL)) as trap, app.JMSTemplate(f"failover:({trap.url})", timeout=TIMEOUT) as jms:
            with pytest.raises(jmsish.ConnectionLostError, match="not repeated") as caught:
                OPERATIONS[operation](jms, bound)
            jms.ping()
        assert caught.value.outcome_unknown
        assert trap.requests == 1

    @pytest.mark.parametrize("operation", ["declare_exchange", "bind_queue"])
    def test_addition_is_repeated_after_a_lost_answer(self, app, url, bound, operation):
        trap = Trap(url, re.compile(rb"PUT|POST"))
        with closing(trap), app.JMSTemplate(f"failover:({trap.url})", timeout=TIMEOUT) as jms:
            OPERATIONS[operation](jms, bound)
        assert trap.requests == 2

    def test_silent_broker_times_out(self, app, url, bound):
        with closing(Trap(url, cuts=False)) as trap, app.JMSTemplate(trap.url, timeout=10 * TIMEOUT) as jms:
            jms.queue_info(bound)
            trap.is_open.clear()
            for operation in OPERATIONS.values():
                with pytest.raises(jmsish.OperationTimeoutError):
                    operation(jms, bound, timeout=SHORT)
            trap.is_open.set()
            assert jms.queue_info(bound).available == 0
