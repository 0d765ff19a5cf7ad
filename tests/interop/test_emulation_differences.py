"""Runs an application's everyday operations on a profile and on its real broker. Any unlisted difference fails.

A probe returns what the application would see. To accept a new difference, describe it in the manual's list for
the profile, and add it to `LISTED`.
"""

import threading
import time
import uuid
from contextlib import ExitStack
from queue import SimpleQueue
from typing import NamedTuple

import pytest

import jmsish
from jmsish.testing import cut
from tests.interop import fetch
from tests.interop.brokers import rabbitmq_release
from tests.interop.support import TIMEOUT, on_brokers, wait_until
from tests.support.docs.pages import read
from tests.support.scenarios.exchange_scenarios import is_routed

CLIENT = {"acknowledge_mode": jmsish.AcknowledgeMode.CLIENT}
ATTEMPTS = 3  # A real broker can upset a probe, as when Artemis happens to scan for expired messages during it.
PROBES = []


class Difference(NamedTuple):
    emulated: object
    real: object
    wording: str
    """Words with which the manual lists it."""


LISTED = {
    "artemis": {
        "count_of_a_large_message_in_another_session": Difference(2, 1, "counts the deliveries of a large message"),
        "destination_of_a_dead_letter": Difference("NAME", "DLQ", "`jms_destination` of a dead letter"),
        "large_property": Difference("ok", "SendRejectedError", "accepts properties of 600 kB"),
        "count_after_expiry": Difference(1, 3, "leaves expired messages out of `queue_info`"),
        "subscription_backlog": Difference(
            (None, "InvalidDestinationError"), ((1, 0, 0, 0), "InvalidDestinationError"), "named subscription"
        ),
        "topic_with_the_name_of_a_queue": Difference(("ok", "ok"), ("JMSError", "ok"), "topic with a queue's name"),
        "reply_to_a_requester_that_has_gone": Difference("InvalidDestinationError", "ok", "requester that has gone"),
        "message_behind_a_busy_group": Difference(True, False, "behind a busy group"),
    },
    "rabbitmq": {
        "order_after_two_lost_connections": Difference("0123", "1203", "restores the queue's order"),
        "large_body": Difference("ok", "SendRejectedError", "accepts a message above 16 MiB"),
        "large_property": Difference(
            "ok", "JMSError" if rabbitmq_release.LIMITS_SECTIONS else "ok", "properties above 128 KiB"
        ),
        "condition_of_a_full_queue": Difference(
            "amqp:resource-limit-exceeded", rabbitmq_release.FULL_QUEUE_CONDITION, "has an error condition"
        ),
        "new_sender_to_a_queue_that_was_full": Difference("SendRejectedError", "ok", "refuses new sessions too"),
        "empty_key_for_one_word": Difference(True, False, "`*` matches an empty key"),
        "equivalent_patterns": Difference(False, True, "`#.*` and `*.#` are one binding"),
        "float_header_for_an_integer": Difference(True, False, "the header 1.0 matches 1"),
        "priorities": Difference(
            "57991144", "99754411" if rabbitmq_release.HAS_STRICT_PRIORITIES else "57199144", "has strict priorities"
        ),
        "count_after_expiry": Difference(1, 3, "leaves expired messages out of `queue_info`"),
    },
}


class Case(ExitStack):
    """One run of a probe, with a queue name of its own."""

    def __init__(self, url, profile):
        super().__init__()
        self.url, self.queue, self.is_rabbitmq = url, f"probe-{uuid.uuid4().hex[:12]}", profile == "rabbitmq"
        self.topic = jmsish.Topic(f"{self.queue}-topic")
        self.jms = self.enter_context(jmsish.JMSTemplate(url, declare=True, timeout=TIMEOUT))
        self.callback(attempt, self.jms.delete_queue, self.queue)

    def connect(self, **options):
        connection = jmsish.connect(self.url, declare=True, **options)
        self.callback(attempt, connection.close)  # the probe may have cut it
        return connection

    def create_session(self):
        """Return a session whose receives `undo` can take back."""
        return self.connect().create_session(**(CLIENT if self.is_rabbitmq else {"transacted": True}))

    def undo(self, session):
        return session.recover() if self.is_rabbitmq else session.rollback()

    def fill(self, count, **options):
        for number in range(count):
            self.jms.send(self.queue, str(number), **options)

    def read(self, count, consumer=None):
        consumer = consumer or self.connect().create_session().create_consumer(self.queue)
        return [consumer.receive(TIMEOUT) for _ in range(count)]

    def count(self, queue=None):
        info = self.jms.queue_info(queue or self.queue)
        return info and (info.available, info.acquired, info.delayed, info.consumer_count)

    def lose_connection_with(self, count):
        """Receive messages, lose the connection, and wait until the broker has taken them back."""
        available, connection = self.count()[0], self.connect()
        self.read(count, connection.create_session(**CLIENT).create_consumer(self.queue, prefetch=0))
        cut(connection)
        wait_until(lambda: self.count()[::3] == (available, 0), "the return of the messages")

    def describe_route(self, message):
        route = [message.annotations.get(name) for name in ("x-exchange", "x-routing-key")]
        return [part and part.replace(self.queue, "NAME") for part in route]


def attempt(function, *arguments, **keywords):
    """Return a numeric result, "ok" for any other, or the name of the error."""
    try:
        result = function(*arguments, **keywords)
    except (jmsish.JMSError, ValueError) as error:
        return type(error).__name__
    return result if isinstance(result, int) else "ok"


def describe(messages):
    return [(message.body, message.delivery_count, message.jms_redelivered) for message in messages]


def join(messages):
    return "".join(message.body for message in messages)


def probe(function):
    PROBES.append(function)
    return function


def slow_probe(function):
    PROBES.append(pytest.param(function, marks=pytest.mark.extended))
    return function


# Messages


@probe
def round_trip(case):
    properties = {"JMSXGroupID": "g", "long": 2**40, "float": 1.5, "bool": True, "none": None, "text": "é"}
    headers = {"type": "t", "message_id": "m7", "correlation_id": "c", "reply_to": jmsish.Queue(case.queue)}
    case.jms.send(case.queue, json={"a": 1}, properties=properties, **headers)
    [message] = case.read(1)
    headers = message.jms_type, message.jms_message_id, message.jms_correlation_id
    replies_here = message.jms_reply_to == message.jms_destination
    return type(message), message.json(), headers, replies_here, dict(message.properties), sorted(message.annotations)


@probe
def routes(case):
    session, queues, topics = case.connect().create_session(), [case.queue], [case.topic]
    if case.is_rabbitmq:
        topics.append(jmsish.Topic(f"/exchanges/amq.topic/{case.topic.name}"))
    seen = []
    for destinations in queues, topics:
        consumer = session.create_consumer(destinations[0])
        for destination in destinations:
            session.create_producer(destination).send("from a producer of its own")
            session.create_producer().send("from an anonymous producer", destination=destination)
        seen += map(case.describe_route, case.read(2 * len(destinations), consumer))
    return seen


@slow_probe
def routes_of_a_retry_and_a_dead_letter(case):
    worker, seen = jmsish.Worker(case.url, declare=True), SimpleQueue()
    retries = {"retry": "requeue", "max_attempts": 2, "backoff": 0.1, "dead_letter": f"{case.queue}-dead"}

    @worker.listener(case.queue, **retries)
    @worker.listener(case.topic, subscription=f"{case.queue}-s", durable=True, shared=True, **retries)
    def fail(message):
        seen.put(case.describe_route(message))
        raise ValueError("this message fails on purpose")

    letters, routes = case.connect().create_session().create_consumer(f"{case.queue}-dead"), []
    with worker:
        for destination in case.queue, case.topic:
            case.jms.send(destination, "a")
            routes += [seen.get(timeout=TIMEOUT) for _ in range(2)]
            routes += map(case.describe_route, case.read(1, letters))
    return routes


@probe
def large_body(case):
    return attempt(case.jms.send, case.queue, bytes(17_000_000))


@probe
def large_property(case):
    return attempt(case.jms.send, case.queue, "a", properties={"trace": "x" * 600_000})


@probe
def priorities(case):
    for priority in 1, 1, 4, 4, 5, 7, 9, 9:
        case.jms.send(case.queue, str(priority), priority=priority)
    return join(case.read(8))


@probe
def selectors(case):
    case.jms.send(case.queue, "a", properties={"ward": "W3", "number": "5"})
    session = case.connect().create_session()

    def count_matches(selector):
        return len(list(session.create_browser(case.queue, selector)))

    return [attempt(count_matches, each) for each in ("ward = 'W3'", "number = 5", "NOT (bed = 1)", "ward LIKE 'w%'")]


# Redelivery


@probe
def order_after_a_rollback(case):
    case.fill(4)
    session = case.create_session()
    consumer = session.create_consumer(case.queue)
    case.read(2, consumer)
    case.undo(session)
    return describe(case.read(4, consumer))


@probe
def redelivery_after_a_close(case):
    case.fill(3)
    with case.connect() as connection:
        case.read(1, connection.create_session(**CLIENT).create_consumer(case.queue))
    return describe(case.read(3))


@probe
def redelivery_after_a_lost_connection(case):
    case.fill(3)
    case.lose_connection_with(1)
    # Artemis counts some lost connections and misses others, which is among its known issues.
    return describe(case.read(3)) if case.is_rabbitmq else join(case.read(3))


@probe
def order_after_two_lost_connections(case):
    case.fill(4)
    for count in 3, 1:
        case.lose_connection_with(count)
    return join(case.read(4))


def list_delivery_counts(case, body):
    """Return a message until the broker gives up on it, but at most 12 times."""
    for each in body, "next":
        case.jms.send(case.queue, each)
    session, counts = case.create_session(), []
    consumer = session.create_consumer(case.queue)
    while len(counts) < 12 and (message := consumer.receive(TIMEOUT)).body == body:
        counts.append(message.delivery_count)
        case.undo(session)
    return counts


@probe
def counts_of_a_poison_message(case):
    return list_delivery_counts(case, "a")


@probe
def count_of_a_large_poison_message(case):
    return list_delivery_counts(case, "x" * 200_000)[-1]


@probe
def count_of_a_large_message_in_another_session(case):
    case.jms.send(case.queue, "x" * 200_000)
    with case.create_session() as session:
        case.read(1, session.create_consumer(case.queue))
        case.undo(session)
    return case.read(1, case.create_session().create_consumer(case.queue))[0].delivery_count


@probe
def destination_of_a_dead_letter(case):
    if case.is_rabbitmq:  # it has no default dead-letter queue
        return None
    case.fill(1, properties={"probe": case.queue})
    session = case.connect().create_session(**CLIENT)
    [message] = case.read(1, session.create_consumer(case.queue))
    message.properties["JMS_AMQP_ACK_TYPE"] = 2
    message.acknowledge()
    [letter] = case.read(1, session.create_consumer("DLQ", f"probe = '{case.queue}'"))
    letter.acknowledge()
    return letter.jms_destination.name.replace(case.queue, "NAME")


def open_other_sources(case, session):
    """Yield the kind, destination and consumer of each kind of subscription, and of a temporary queue."""
    for kind in "durable", "shared", "shared_durable":
        topic = jmsish.Topic(f"{case.queue}-{kind}")
        yield kind, topic, getattr(session, f"create_{kind}_consumer")(topic, topic.name)
    yield "plain", case.topic, session.create_consumer(case.topic)
    for kind in "temporary_queue", "temporary_topic":
        destination = getattr(session, f"create_{kind}")()
        yield kind, destination, session.create_consumer(destination)


def find_discarded(case, queue, kind):
    """Take the probe's message from a queue of dead or expired messages, and return whether it was there."""
    with case.connect().create_session() as session:
        return session.create_consumer(queue, f"probe = '{case.queue}-{kind}'").receive(5) is not None


@probe
def poison_messages_of_subscriptions_and_temporary_queues(case):
    if case.is_rabbitmq:  # it has no default dead-letter queue
        return None
    session, seen = case.connect(client_id=case.queue).create_session(transacted=True), {}
    for kind, destination, consumer in open_other_sources(case, session):
        for body in "a", "next":
            case.jms.send(destination, body, properties={"probe": f"{case.queue}-{kind}"})
        deliveries = 0
        while deliveries < 12 and consumer.receive(TIMEOUT).body == "a":
            deliveries += 1
            session.rollback()
        session.commit()
        seen[kind] = deliveries, find_discarded(case, "DLQ", kind)
    return seen


@probe
def expired_messages_of_subscriptions_and_temporary_queues(case):
    if case.is_rabbitmq:
        return None
    session, seen = case.connect(client_id=case.queue, prefetch=0).create_session(), {}
    for kind, destination, consumer in open_other_sources(case, session):
        case.jms.send(destination, "a", properties={"probe": f"{case.queue}-{kind}"}, time_to_live=0.01)
        case.jms.send(destination, "next")
        time.sleep(0.05)  # no event shows that a message has expired
        seen[kind] = consumer.receive(TIMEOUT).body, find_discarded(case, "ExpiryQueue", kind)
    return seen


# Queue operations


def overfill(case):
    """Send to a limited RabbitMQ queue until it refuses, and return the error."""
    case.jms.declare_queue(case.queue, arguments={"x-max-length": 5, "x-overflow": "reject-publish"})
    with pytest.raises(jmsish.SendRejectedError) as refusal:
        case.fill(20)
    return refusal.value


@probe
def condition_of_a_full_queue(case):
    return overfill(case).condition if case.is_rabbitmq else None


@probe
def new_sender_to_a_queue_that_was_full(case):
    if not case.is_rabbitmq:
        return None
    overfill(case)
    session = case.connect().create_session()
    case.read(case.count()[0] - 5, session.create_consumer(case.queue, prefetch=0))
    return attempt(session.create_producer(case.queue).send, "a")


@probe
def count_after_expiry(case):
    case.fill(1)
    case.fill(2, time_to_live=0.1)
    time.sleep(0.2)  # no event shows that a message has expired
    return case.count()[0]


@probe
def operations_beside_a_consumer(case):
    case.fill(5)
    case.read(1, case.create_session().create_consumer(case.queue, prefetch=0))
    return case.count(), case.jms.purge_queue(case.queue), attempt(case.jms.delete_queue, case.queue)


@probe
def count_directly_after_a_send(case):
    case.fill(1)
    return case.count(), case.jms.purge_queue(case.queue)


@probe
def purge_directly_after_a_close(case):
    case.fill(3)
    with case.connect() as connection:
        case.read(1, connection.create_session(**CLIENT).create_consumer(case.queue))
    return case.jms.purge_queue(case.queue)


@probe
def delayed_message(case):
    return attempt(case.fill, 1, delivery_delay=600), case.count(), attempt(case.jms.purge_queue, case.queue)


@probe
def subscription_backlog(case):
    session = case.connect().create_session()
    session.create_shared_durable_consumer(case.topic, case.queue).close()
    case.callback(session.unsubscribe, case.queue)
    case.jms.send(case.topic, "a")
    name = f"{case.queue}.subscription" if case.is_rabbitmq else f"{case.queue}:global"
    return case.count(name), attempt(case.jms.purge_queue, name)


# Exchanges


def bind(case, exchange_type, key="", arguments=None):
    """Bind the probe's queue to an exchange of the same name, and return the result of the attempt."""
    case.jms.declare_queue(case.queue)
    attempt(case.jms.declare_exchange, case.queue, exchange_type)
    return attempt(case.jms.bind_queue, case.queue, case.queue, key, arguments=arguments)


@probe
def life_of_an_exchange(case):
    jms, name = case.jms, case.queue
    results = [attempt(jms.bind_queue, name, name), bind(case, "direct"), attempt(jms.declare_exchange, name, "topic")]
    for _ in range(2):
        results += [attempt(jms.unbind_queue, name, name), attempt(jms.delete_exchange, name)]
    return results, case.count()


@probe
def predeclared_exchanges(case):
    types = ("direct", "topic", "fanout", "headers")
    results = [attempt(case.jms.declare_exchange, f"amq.{each}", each) for each in types]
    return results, attempt(case.jms.delete_exchange, "amq.fanout")


@probe
def topic_patterns(case):
    results = []
    for pattern in "", "*", "#", "a.#", "a.*", "#.b", "a*", "a.*.b":
        if bind(case, "topic", pattern) == "ok":
            results.append([key for key in ("a", "a.", "a.b", "a..b", "ab") if is_routed(case.jms, case.queue, key)])
            case.jms.unbind_queue(case.queue, case.queue, pattern)
    return results


@probe
def empty_key_for_one_word(case):
    return bind(case, "topic", "*") == "ok" and is_routed(case.jms, case.queue, "")


@probe
def equivalent_patterns(case):
    if bind(case, "topic", "#.*") != "ok":
        return None
    case.jms.unbind_queue(case.queue, case.queue, "*.#")
    return is_routed(case.jms, case.queue, "a")


@probe
def header_matches(case):
    both, results = {"a": 1, "b": "x"}, []
    modes = [{**both, "x-match": mode} for mode in ("all", "any", "ANY")]
    for arguments in {}, both, *modes, {"x-match": "any"}, {"x-own": 1}:
        results.append(bind(case, "headers", arguments=arguments))
        if results[-1] == "ok":
            messages = {}, {"a": 1}, {"a": jmsish.Long(1)}, {"a": "1"}, both
            results.append([is_routed(case.jms, case.queue, properties=each) for each in messages])
            case.jms.unbind_queue(case.queue, case.queue, arguments=arguments)
    return results


@probe
def float_header_for_an_integer(case):
    return bind(case, "headers", arguments={"a": 1}) == "ok" and is_routed(case.jms, case.queue, properties={"a": 1.0})


@probe
def route_through_an_alternate_exchange(case):
    if bind(case, "fanout") != "ok":
        return None
    case.jms.declare_exchange(f"{case.queue}-first", "direct", arguments={"alternate-exchange": case.queue})
    case.jms.send(f"/exchanges/{case.queue}-first/key", "a")
    return case.describe_route(case.read(1)[0])


# Names


@probe
def missing_queue_and_topic_without_subscribers(case):
    with jmsish.JMSTemplate(case.url) as undeclared:
        results = [attempt(undeclared.send, destination, "a") for destination in (case.queue, case.topic)]
    return results, attempt(case.jms.send, case.topic, "a")


@probe
def topic_with_the_name_of_a_queue(case):
    case.fill(1)
    topic = jmsish.Topic(case.queue)
    return attempt(case.connect().create_session().create_consumer, topic), attempt(case.jms.send, topic, "a")


@probe
def queue_with_the_name_of_a_topic(case):
    case.connect().create_session().create_consumer(jmsish.Topic(case.queue))
    return attempt(case.fill, 1), case.count()


@probe
def wildcard_subscription(case):
    consumer = case.connect().create_session().create_consumer(jmsish.Topic(f"{case.queue}.*"))
    case.jms.send(f"topic://{case.queue}.north", "a")
    return str(case.read(1, consumer)[0].jms_destination).replace(case.queue, "NAME")


@probe
def anonymous_send_to_a_bare_name(case):
    """Send as a client does that knows nothing of the broker's addresses."""
    case.fill(1)
    with jmsish.connect(case.url, profile="unknown") as connection:
        return attempt(connection.create_session().create_producer().send, "a", destination=case.queue)


@probe
def unusual_queue_names(case):
    names = [f"amq.{case.queue}", *(case.queue + suffix for suffix in (" a", "/a", ":a", "é", "x" * 260))]
    for name in names:
        case.callback(attempt, case.jms.delete_queue, name)
    return [attempt(case.jms.send, name, "a") for name in names]


# Connections and consumers


@probe
def same_client_id_twice(case):
    def open_session():
        case.connect(client_id=case.queue).create_session()

    return attempt(open_session), attempt(open_session)


@probe
def many_sessions(case):
    connection = case.connect()
    case.callback(cut, connection)  # Artemis takes up to two seconds to confirm the end of each session
    return [attempt(connection.create_session) for _ in range(70)].count("ok")


@probe
def reply_to_a_requester_that_has_gone(case):
    with case.connect() as connection:
        session = connection.create_session()
        session.create_producer(case.queue).send("a", reply_to=session.create_temporary_queue())
    return attempt(case.jms.send, case.read(1)[0].jms_reply_to, "late")


@probe
def consumers_of_one_group(case):
    receivers = SimpleQueue()
    for number in range(2):
        consumer = case.connect().create_session().create_consumer(case.queue)
        consumer.listener = lambda message, number=number: receivers.put(number)
    case.fill(6, properties={"JMSXGroupID": "g"})
    return len({receivers.get(timeout=TIMEOUT) for _ in range(6)})


def passes_a_busy_group(case, **options):
    worker, has_passed, released = jmsish.Worker(case.url, declare=True), threading.Event(), threading.Event()

    @worker.listener(case.queue, concurrency=4, **options)
    def handle(body: str):
        if body == "other":
            has_passed.set()
        released.wait(TIMEOUT)

    case.fill(60, properties={"JMSXGroupID": "busy"})
    case.jms.send(case.queue, "other", properties={"JMSXGroupID": "other"})
    with worker, ExitStack() as stack:
        stack.callback(released.set)
        return has_passed.wait(5)


@slow_probe
def message_behind_a_busy_group(case):
    return passes_a_busy_group(case)


@slow_probe
def message_behind_a_busy_group_with_a_shared_commit(case):
    return passes_a_busy_group(case, batch_size="shared")


def run(probe, url, profile):
    with Case(url, profile) as case:
        return probe(case)


@on_brokers("artemis", "rabbitmq:quorum")
@pytest.mark.parametrize("probe", PROBES)
def test_profile_differs_only_as_listed(server, probe):
    listed = LISTED[server.profile].get(probe.__name__)
    if probe is queue_with_the_name_of_a_topic and server.name == "artemis" and fetch.ARTEMIS.startswith("2.40."):
        listed = Difference(("ok", (1, 0, 0, 0)), ("ok", None), "")  # that release loses the message
    for _ in range(ATTEMPTS):
        with jmsish.EmbeddedBroker(profile=server.profile) as broker:
            emulated, real = (run(probe, url, server.profile) for url in (broker.url, server.url))
        expected = (real, real) if listed is None else (listed.emulated, listed.real)
        if (emulated, real) == expected:
            break
    assert (emulated, real) == expected


@pytest.mark.parametrize("profile", LISTED)
def test_manual_lists_each_difference(profile):
    section = read("docs/reference/brokers.md").partition(f"### The `{profile}` emulation")[2].partition("\n#")[0]
    text = " ".join(section.split())
    assert [each.wording for each in LISTED[profile].values() if each.wording not in text] == []
