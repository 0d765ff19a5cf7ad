"""Runs each topology on a real RabbitMQ node and on its emulation, with and without a store. All three must agree.
For a node of 4.3, the emulation follows the script for that release.

A scenario asserts the outcome that matters, and returns everything else that an application could see.
"""

import string
import uuid
from contextlib import ExitStack
from queue import SimpleQueue

import pytest

import jmsish
from jmsish.testing import cut
from jmsish.types import Array, Timestamp
from tests.interop.brokers import rabbitmq_release
from tests.interop.support import TIMEOUT, not_with, on_brokers, wait_until

ACCEPT = 1
REJECT = 2
RELEASE = 3
FAIL = 4
QUEUE_TYPES = ("quorum", "classic")
SCENARIOS = []


class Topology(ExitStack):
    """The queues and exchanges of one run. On the broker, their names have a prefix."""

    def __init__(self, url, prefix, queue_type):
        super().__init__()
        self.url = url
        self.prefix = prefix
        self.queue_type = queue_type
        self.jms = self.enter_context(jmsish.JMSTemplate(url, timeout=TIMEOUT))
        self.cleanup = self.enter_context(ExitStack())
        self.connection = self.enter_context(jmsish.connect(url))
        self._consumers = {}

    def declare_queue(self, name, **options):
        """Declare a queue, and return its full name. An option such as `max_length` is the argument `x-max-length`."""
        options.setdefault("queue_type", self.queue_type)
        arguments = {"x-" + key.replace("_", "-"): value for key, value in options.items()}
        self.jms.declare_queue(self.prefix + name, arguments=arguments)
        self.cleanup.callback(self.jms.delete_queue, self.prefix + name)
        return self.prefix + name

    def declare_exchange(self, name, *queues, key="#", **options):
        self.jms.declare_exchange(self.prefix + name, "topic", **options)
        self.cleanup.callback(self.jms.delete_exchange, self.prefix + name)
        for queue in queues:
            self.jms.bind_queue(queue, self.prefix + name, key)
        return self.prefix + name

    def declare_with_dead_letters(self, **options):
        dead = self.declare_queue("dead")
        return self.declare_queue("work", dead_letter_exchange=self.declare_exchange("dlx", dead), **options), dead

    def send(self, queue, bodies, address=None):
        """Send a message for each character, and return those that were confirmed."""
        confirmed = ""
        for body in bodies:
            if attempt(self.jms.send, address or queue, body) == "ok":
                confirmed += body
            # A quorum queue can tell its senders that it is full after the confirmation.
            self.count(queue)
        return confirmed

    def receive(self, queue, outcome=ACCEPT):
        if queue not in self._consumers:
            session = self.connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT)
            self._consumers[queue] = session.create_consumer(queue, prefetch=0)
        message = self._consumers[queue].receive(TIMEOUT)
        assert message is not None, f"nothing has arrived on {queue}"
        if outcome is not None:
            settle(message, outcome)
        return message

    def count(self, queue):
        return self.jms.queue_info(queue).available

    def expect(self, queue, bodies):
        """Take all of a queue's messages, which must have these bodies, and describe them."""
        messages = [self.receive(queue) for _ in bodies]
        assert "".join(message.body for message in messages) == bodies
        assert self.count(queue) == 0
        return [describe(message) for message in messages]


def settle(message, outcome):
    message.properties["JMS_AMQP_ACK_TYPE"] = outcome
    message.acknowledge()


def attempt(function, *arguments, **keywords):
    try:
        function(*arguments, **keywords)
    except jmsish.JMSError as error:
        return type(error).__name__
    return "ok"


def describe(message):
    return {
        "body": message.body,
        "header": message._source.prefix.header._replace(ttl=None),
        "count": message.delivery_count,
        "redelivered": message.jms_redelivered,
        "expires": bool(message.jms_expiration),
        "destination": message.jms_destination,
        **show_types(dict(message.annotations)),
    }


def show_types(value):
    if isinstance(value, dict):
        return {repr(key): show_types(value[key]) for key in sorted(value)}
    if isinstance(value, Array):
        return [show_types(item) for item in value]
    return "a time" if isinstance(value, Timestamp) else (type(value).__name__, value)


def list_deaths(message):
    return [(death["queue"], death["reason"], death["count"]) for death in message.annotations["x-opt-deaths"]]


def scenario(*queue_types):
    def register(function):
        SCENARIOS.extend((function, queue_type) for queue_type in queue_types or QUEUE_TYPES)
        return function

    return register


# Redelivery


@scenario()
def counts_of_failures_and_releases(topology):
    work = topology.declare_queue("work")
    topology.send(work, "a")
    messages = [topology.receive(work, outcome) for outcome in (RELEASE, FAIL, RELEASE, FAIL, ACCEPT)]
    assert [message.jms_redelivered for message in messages] == [False, True, True, True, True]
    return [describe(message) for message in messages]


@scenario()
def delivery_limit(topology):
    dead = topology.declare_queue("dead")
    route = {"dead_letter_exchange": "", "dead_letter_routing_key": dead}
    work = topology.declare_queue("work", queue_type="quorum", delivery_limit=2, **route)
    topology.send(work, "a")
    outcomes = (FAIL, RELEASE, FAIL) if rabbitmq_release.COUNTS_CLEAN_RETURNS else (FAIL, RELEASE, FAIL, FAIL)
    messages = [topology.receive(work, outcome) for outcome in outcomes]
    letters = [topology.receive(dead, outcome) for outcome in (FAIL, ACCEPT)]
    assert list_deaths(letters[0]) == [(work, "delivery_limit", 1)]
    assert letters[0].delivery_count == 1 + outcomes.count(FAIL)
    return [describe(message) for message in messages + letters]


@scenario()
def counts_of_lost_connections(topology):
    work = topology.declare_queue("work")
    topology.send(work, "a")
    descriptions = []
    for _ in range(3):
        with jmsish.connect(topology.url, prefetch=0) as connection:
            connection.exception_listener = lambda error: None
            session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT)
            descriptions.append(describe(session.create_consumer(work).receive(TIMEOUT)))
            cut(connection)
    return descriptions, topology.expect(work, "a")


def exhaust(topology):
    """Return a queue whose letter has exceeded its previous queue's limit, and that queue's own dead-letter queue."""
    last = topology.declare_queue("last")
    dead = topology.declare_queue("dead", delivery_limit=1, dead_letter_exchange="", dead_letter_routing_key=last)
    work = topology.declare_queue("work", delivery_limit=1, dead_letter_exchange="", dead_letter_routing_key=dead)
    topology.send(work, "a")
    for _ in range(2):
        topology.receive(work, FAIL)
    return dead, last


@scenario("quorum")
def exhausted_letter_that_another_client_releases(topology):
    dead, last = exhaust(topology)
    with jmsish.connect(topology.url, profile="unknown", prefetch=0) as connection:
        session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT)
        settle(letter := session.create_consumer(f"/queues/{dead}").receive(TIMEOUT), RELEASE)
        return describe(letter), topology.expect(last if rabbitmq_release.LIMITS_BROUGHT_COUNTS else dead, "a")


@scenario("classic")
def priorities_are_ignored(topology):
    work = topology.declare_queue("work")
    for priority in 1, 9, 4:
        topology.jms.send(work, str(priority), priority=priority)
    return topology.expect(work, "194")


# Dead letters


@scenario()
def rejected_message_keeps_its_key_and_reaches_each_binding(topology):
    first, second, other = (topology.declare_queue(name) for name in ("first", "second", "other"))
    dlx = topology.declare_exchange("dlx", first, second, key="order.*")
    topology.jms.bind_queue(other, dlx, "invoice.*")
    work = topology.declare_queue("work", dead_letter_exchange=dlx)
    topology.jms.send(f"/exchanges/{topology.declare_exchange('shop', work)}/order.placed", "a", time_to_live=600)
    topology.receive(work, REJECT)
    return topology.expect(first, "a"), topology.expect(second, "a"), topology.expect(other, "")


@scenario()
def dead_letter_reaches_an_alternate_exchange(topology):
    work = topology.declare_queue("work", dead_letter_exchange=topology.prefix + "dlx", dead_letter_routing_key="")
    rest = topology.declare_queue("rest")
    topology.declare_exchange("dlx", arguments={"alternate-exchange": topology.declare_exchange("alternate", rest)})
    topology.send(work, "a")
    topology.receive(work, REJECT)
    return topology.expect(rest, "a")


@scenario()
def dead_letter_without_a_target_is_lost(topology):
    missing = topology.prefix + "missing"
    for name, exchange in ("first", ""), ("second", missing):
        work = topology.declare_queue(name, dead_letter_exchange=exchange, dead_letter_routing_key=missing)
        topology.send(work, "ab")
        topology.receive(work, REJECT)
        topology.expect(work, "b")
    assert topology.jms.queue_info(missing) is None


@scenario("quorum")
def dead_letter_without_a_target_is_held_on_request(topology):
    options = {"dead_letter_strategy": "at-least-once", "overflow": "reject-publish", "max_length": 1}
    dlx = topology.declare_exchange("dlx")
    work = topology.declare_queue("work", dead_letter_exchange=dlx, message_ttl=1, **options)
    assert topology.send(work, "ab") == "ab"
    wait_until(lambda: topology.count(work) == 0, "the expiry")
    assert topology.send(work, "c") == ""
    assert topology.jms.purge_queue(work) == (2 if rabbitmq_release.PURGES_HELD_LETTERS else 0)


@scenario()
def rejected_message_returns_to_its_own_queue(topology):
    work = topology.declare_queue("work", dead_letter_exchange="")
    topology.send(work, "ab")
    topology.receive(work, REJECT)
    return topology.expect(work, "ba")


@scenario()
def forwarded_dead_letter_starts_a_new_record(topology):
    work, dead = topology.declare_with_dead_letters()
    topology.send(work, "a")
    topology.receive(work, REJECT)
    topology.jms.send(work, topology.receive(dead))
    copy = topology.receive(work, REJECT)
    assert not copy.jms_redelivered
    letter = topology.receive(dead)
    assert list_deaths(letter) == [(work, "rejected", 1)]
    return describe(copy), describe(letter)


# Expiry


@scenario()
def expired_dead_letter_arrives(topology):
    late = topology.declare_queue("late")
    work = topology.declare_queue("work", dead_letter_exchange="", dead_letter_routing_key=late)
    topology.jms.send(work, "a", time_to_live=0.02)
    return topology.expect(late, "a")


@scenario()
def shorter_time_to_live_applies(topology):
    work, dead = topology.declare_with_dead_letters(message_ttl=600_000)
    topology.jms.send(work, "a", time_to_live=0.02)
    first = topology.expect(dead, "a")
    brief = topology.declare_queue("brief", message_ttl=20, dead_letter_exchange="", dead_letter_routing_key=dead)
    topology.jms.send(f"/exchanges/{topology.declare_exchange('shop', brief)}/key", "b", time_to_live=600)
    topology.send(work, "c")
    return first, topology.expect(dead, "b"), topology.expect(work, "c")


@scenario()
def only_the_head_expires(topology):
    work, dead = topology.declare_with_dead_letters()
    topology.send(work, "a")
    topology.jms.send(work, "b", time_to_live=0.01)
    timer = topology.declare_queue("timer", message_ttl=50, dead_letter_exchange="", dead_letter_routing_key=dead)
    topology.send(timer, "t")
    topology.expect(dead, "t")
    assert topology.count(work) == 2
    topology.receive(work)
    return topology.expect(dead, "b")


@scenario()
def retry_loop_through_a_waiting_queue(topology):
    waiting = topology.declare_queue("waiting", message_ttl=20, dead_letter_exchange=topology.prefix + "shop")
    work = topology.declare_queue("work", dead_letter_exchange=topology.declare_exchange("retry", waiting))
    topology.jms.send(f"/exchanges/{topology.declare_exchange('shop', work)}/order.placed", "a")
    messages = [topology.receive(work, outcome) for outcome in (REJECT, REJECT, REJECT, ACCEPT)]
    assert list_deaths(messages[-1]) == [(waiting, "expired", 3), (work, "rejected", 3)]
    return [describe(message) for message in messages]


@scenario()
def competing_listeners_retry_beside_a_live_sender(topology):
    route = {"dead_letter_exchange": "", "dead_letter_routing_key": topology.prefix + "work"}
    waiting = topology.declare_queue("waiting", message_ttl=10, **route)
    work = topology.declare_queue("work", dead_letter_exchange=topology.declare_exchange("retry", waiting))
    finished = SimpleQueue()

    def succeed_at_the_third_attempt(message):
        if "x-opt-deaths" in message.annotations and (work, "rejected", 2) in list_deaths(message):
            settle(message, ACCEPT)
            finished.put(message.body)
        else:
            settle(message, REJECT)

    for _ in range(2):
        session = topology.connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT)
        session.create_consumer(work).listener = succeed_at_the_third_attempt
    sent = topology.send(work, string.ascii_lowercase)
    assert "".join(sorted(finished.get(timeout=TIMEOUT) for _ in sent)) == string.ascii_lowercase
    assert topology.count(waiting) == 0
    assert topology.count(work) == 0


@scenario()
def cycle_without_a_rejection_ends(topology):
    work, dead = topology.declare_with_dead_letters()
    topology.jms.bind_queue(work, topology.prefix + "dlx", "#")
    topology.jms.send(work, "a", time_to_live=0.01)
    return topology.expect(dead, "a"), topology.expect(work, "")


# Length


@scenario()
def full_queue_drops_its_head(topology):
    work, dead = topology.declare_with_dead_letters(max_length=2)
    plain = topology.declare_queue("plain", max_length=2)
    assert topology.send(work, "abcd", f"/exchanges/{topology.declare_exchange('shop', work, plain)}/key") == "abcd"
    return topology.expect(dead, "ab"), topology.expect(work, "cd"), topology.expect(plain, "cd")


@scenario()
def unacknowledged_message_counts_only_once_it_returns(topology):
    work, dead = topology.declare_with_dead_letters(max_length=1)
    topology.send(work, "a")
    message = topology.receive(work, None)
    topology.send(work, "b")
    assert topology.count(work) == 1
    settle(message, FAIL)
    return topology.expect(dead, "a"), topology.expect(work, "b")


@scenario()
def waiting_consumer_gets_a_burst_beyond_the_limit(topology):
    session = topology.connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.NONE)
    for overflow in "drop-head", "reject-publish":
        work = topology.declare_queue(overflow, max_length=1, overflow=overflow)
        topology.send(work, "a")
        consumer = session.create_consumer(work)
        assert consumer.receive(TIMEOUT).body == "a"
        producer = session.create_producer(work)
        for body in "bcdefg":
            producer.send(body, on_completion=lambda *result: None)
        assert "".join(consumer.receive(TIMEOUT).body for _ in range(6)) == "bcdefg"


@scenario()
def limit_of_zero(topology):
    work, dead = topology.declare_with_dead_letters(max_length=0)
    topology.send(work, "a")
    closed = topology.declare_queue("closed", max_length=0, overflow="reject-publish")
    return topology.expect(dead, "a"), topology.send(closed, "ab")


@scenario()
def full_queue_refuses_until_it_has_room(topology):
    work, dead = topology.declare_with_dead_letters(max_length=5, overflow="reject-publish")
    is_quorum = topology.queue_type == "quorum"
    assert topology.send(work, "abcdefg") == ("abcdef" if is_quorum else "abcde")
    with pytest.raises(jmsish.SendRejectedError) as refusal:
        topology.jms.send(work, "h")
    topology.receive(work)
    assert topology.send(work, "i") == ("" if is_quorum else "i")
    topology.receive(work)
    wait_until(lambda: topology.send(work, "j"), "room in the queue")
    topology.expect(dead, "")
    return refusal.type


@scenario()
def refused_message_reaches_the_other_queues(topology):
    small = topology.declare_queue("small", max_length=1, overflow="reject-publish")
    large = topology.declare_queue("large")
    confirmed = topology.send(small, "abcd", f"/exchanges/{topology.declare_exchange('shop', small, large)}/key")
    return topology.expect(small, confirmed), topology.expect(large, "abcd")


@scenario()
def only_a_classic_queue_dead_letters_a_refused_message(topology):
    work, dead = topology.declare_with_dead_letters(max_length=2, overflow="reject-publish-dlx")
    confirmed = topology.send(work, "abc")
    return confirmed, topology.expect(dead, "c" if topology.queue_type == "classic" else "a")


@scenario()
def full_dead_letter_queue(topology):
    work, dead = topology.declare_with_dead_letters(max_length=0)
    small = topology.declare_queue("small", max_length=1, overflow="reject-publish")
    topology.jms.bind_queue(small, topology.prefix + "dlx", "#")
    topology.send(work, "abcd")
    topology.expect(dead, "abcd")
    return topology.expect(small, "a" if topology.queue_type == "classic" else "abcd")


# Declarations and addresses


@scenario()
def valid_and_invalid_arguments(topology):
    values = {
        "max_length": [-1, "5", 1.5, True],
        "message_ttl": [-1, "5", 1 << 33, 1 << 40],
        "overflow": ["block"],
        "dead_letter_exchange": [5],
        "dead_letter_routing_key": ["without an exchange"],
        "dead_letter_strategy": ["at-least-once", "twice"],
        "delivery_limit": [3, -2],
        "single_active_consumer": ["true", 1],
        "queue_mode": ["lazy", "eager"],
        "queue_version": [2, 3],
        "queue_leader_locator": ["balanced", "nearest"],
        "quorum_initial_group_size": [3, 0],
    }
    options = {f"{name}={value}": {name: value} for name in values for value in values[name]}
    return {name: attempt(topology.declare_queue, name, **option) for name, option in options.items()}


@scenario("classic")
def exchanges_that_differ_in_durability(topology):
    descriptions = []
    for durable in False, True:
        name = topology.declare_exchange(str(durable), durable=durable)
        topology.jms.declare_exchange(name, "topic", durable=durable)
        with pytest.raises(jmsish.IllegalStateError) as conflict:
            topology.jms.declare_exchange(name, "topic", durable=not durable)
        descriptions.append(str(conflict.value))
    return descriptions


@scenario("classic")
def key_that_needs_encoding(topology):
    key = "images/Zürich R&#D&#65;"
    work, dead = topology.declare_with_dead_letters()
    shop = topology.declare_exchange("shop", work, key=key)
    topology.jms.send(f"/exchanges/{shop}/{key}", "a")
    assert topology.receive(work, REJECT).annotations["x-routing-key"] == key
    topology.jms.unbind_queue(work, shop, key)
    assert attempt(topology.jms.send, f"/exchanges/{shop}/{key}", "b") == "UnroutableError"
    return topology.expect(dead, "a")


@scenario("classic")
def addresses_from_a_client_that_encodes_nothing(topology):
    shop = topology.declare_exchange("shop", topology.declare_queue("a b"))
    queues = [f"/queues/{topology.prefix}{name}" for name in ("a b", "a%20b", "a/b")]
    targets = [f"/exchanges/{shop}/a{key}" for key in (*string.punctuation, " ", "ü", "%C3%bc", "%2", "\n")]
    targets += [*queues, "/queues/", "/exchanges/", "/exchanges/amq.default/a"]
    targets += [f"/exchanges/{shop}/", f"/exchange/{shop}/a b"]
    results = {}
    with jmsish.connect(topology.url, profile="unknown") as connection:
        session = connection.create_session()
        anonymous = session.create_producer()
        for address in targets:
            results["link", address] = attempt(session.create_producer, address)
            results["to", address] = attempt(anonymous.send, "a", destination=address)
        for address in queues:
            results["source", address] = attempt(session.create_consumer, address)
    assert results["link", f"/exchanges/{shop}/aü"] != "ok"
    return results


@on_brokers("rabbitmq:quorum")
@pytest.mark.parametrize(("run", "queue_type"), SCENARIOS)
@not_with("recommended")
def test_emulation_agrees_with_a_real_node(server, tmp_path, run, queue_type):
    prefix = f"{uuid.uuid4().hex[:12]}."
    with Topology(server.url, prefix, queue_type) as topology:
        real = run(topology)
    for store in None, tmp_path / "store":
        with rabbitmq_release.emulating(), jmsish.EmbeddedBroker(profile="rabbitmq", store=store) as broker:
            with Topology(broker.url, prefix, queue_type) as topology:
                assert run(topology) == real
