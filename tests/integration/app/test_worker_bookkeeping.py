"""What a worker records on dead letters and delayed copies, and that no other message inherits it."""

import pickle

import pytest

import jmsish
from jmsish._api.bookkeeping import ORIGINAL_DESTINATION, ORIGINAL_MESSAGE_ID, ORIGINAL_TOPIC
from tests.support.app import run_until, take, take_bodies, wait_for

WAYS = {
    "message": lambda context, queue, **more: context.send(queue, context.message, properties=more),
    "properties": lambda context, queue, **more: context.send(
        queue, "x", properties={**context.message.properties, **more}
    ),
}
each_way = pytest.mark.parametrize("forward", WAYS.values(), ids=WAYS)
SHARED = {"subscription": "mail", "durable": True, "shared": True}


def recorded(message):
    return {name: value for name, value in message.properties.items() if name.startswith("jmsish_")}


def dead_letter_of(source, message_id="ID:first"):
    return {ORIGINAL_DESTINATION: source, ORIGINAL_MESSAGE_ID: message_id, "jmsish_error": "KeyError", "tenant": "eu"}


@pytest.mark.safety
@each_way
def test_send_loses_the_record_of_its_own_source(worker, jms, broker, forward):
    worker.listener("in")(lambda message, context: forward(context, "out"))
    jms.send("in", "a", properties=dead_letter_of("queue://in"))
    run_until(worker, processed=1)
    assert take(broker.url, "out")[0].application_properties == {"tenant": "eu"}


def test_reply_loses_the_record_too(worker, jms, broker):
    worker.listener("in")(lambda message: message)
    jms.send("in", "a", properties=dead_letter_of("queue://in"), reply_to="out")
    run_until(worker, processed=1)
    assert take(broker.url, "out")[0].application_properties == {"tenant": "eu"}


@each_way
def test_own_replay_of_a_dead_letter_keeps_its_record(worker, jms, broker, forward):
    worker.listener("in.dead")(lambda message, context: forward(context, "in"))
    jms.send("in.dead", "a", properties=dead_letter_of("queue://in"))
    run_until(worker, processed=1)
    assert take(broker.url, "in")[0].application_properties == dead_letter_of("queue://in")


def test_another_messages_dead_letter_keeps_its_record(worker, jms, broker):
    other = dead_letter_of("queue://in", "ID:other")
    worker.listener("in")(lambda message, context: context.send("archive", "b", properties=other))
    jms.send("in", "a", properties=dead_letter_of("queue://in"))
    run_until(worker, processed=1)
    assert take(broker.url, "archive")[0].application_properties == other


@pytest.mark.safety
@pytest.mark.parametrize(("recorded_for", "kept_id"), [("queue://in", "ID:first"), ("queue://other", "ID:own")])
def test_dead_letter_keeps_an_earlier_id_only_from_its_own_source(worker, jms, broker, recorded_for, kept_id):
    worker.listener("in", max_attempts=1)(lambda message: 1 / 0)
    jms.send("in", "a", properties=dead_letter_of(recorded_for), message_id="ID:own")
    run_until(worker, dead_lettered=1)
    assert take(broker.url, "in.dead")[0].properties[ORIGINAL_MESSAGE_ID] == kept_id


@pytest.mark.safety
@each_way
def test_follow_up_starts_with_its_own_attempts_and_expiry(worker, jms, forward):
    calls = []

    @worker.listener("in", retry="requeue", max_attempts=2, backoff=0)
    def turn_page(message, context):
        page = message.properties["page"]
        calls.append((page, context.attempt, bool(context.message.jms_expiration)))
        assert context.attempt == 2
        if page < 2:
            forward(context, "in", page=page + 1)

    jms.send("in", "a", properties={"page": 1}, time_to_live=600)
    run_until(worker, processed=2)
    assert calls == [(1, 1, True), (1, 2, True), (2, 1, False), (2, 2, False)]


@pytest.mark.parametrize("has_id", [True, False])
def test_retry_copy_matches_the_same_selectors(worker, broker, has_id):
    seen = []

    @worker.listener("in", retry="requeue", backoff=0.005)
    def handle(message, context):
        names = ("message_id", "timestamp", "delivery_mode", "priority", "type", "correlation_id")
        seen.append([getattr(message, f"jms_{name}") for name in names])
        assert context.attempt == 2

    with jmsish.connect(broker.url) as connection:
        producer = connection.create_session().create_producer("in")
        producer.disable_message_id = not has_id
        producer.send("a", delivery_mode=jmsish.DeliveryMode.NON_PERSISTENT, priority=7, type="t", correlation_id="c")
    run_until(worker, processed=1)
    assert seen[1] == seen[0]


@pytest.mark.safety
def test_copies_keep_the_real_topic_of_a_pattern(worker, jms, broker):
    topics = []

    @worker.listener("topic://prices.*", retry="requeue", max_attempts=2, backoff=0, **SHARED)
    def handle(message, context):
        topics.extend([message.jms_destination, context.message.jms_destination])
        raise KeyError

    with worker:
        jms.send("topic://prices.gold", "1")
        (letter,) = take(broker.url, "mail.dead")
    assert topics == [jmsish.Topic("prices.gold")] * 4
    assert letter.properties[ORIGINAL_TOPIC] == "topic://prices.gold"
    assert letter.properties[ORIGINAL_DESTINATION] == "topic://prices.*"
    assert not [name for name in letter.properties if name.startswith("jmsish_retry_")]


@pytest.mark.parametrize("profile", [None, "rabbitmq"])
def test_dead_letter_keeps_a_textual_cc_but_no_instruction(app, profile):
    with jmsish.EmbeddedBroker(profile=profile) as broker, jmsish.JMSTemplate(broker.url) as jms:
        for name in ("in", "in.dead"):
            broker.declare_queue(name)
        worker = app.Worker(broker.url)
        worker.listener("in", max_attempts=1)(lambda message: 1 / 0)
        jms.send("in", "a", properties={"CC": "boss@example.com", "_AMQ_DUPL_ID": "7"})
        run_until(worker, dead_lettered=1)
        properties = take(broker.url, "in.dead")[0].properties
    assert properties["CC"] == "boss@example.com"
    assert "_AMQ_DUPL_ID" not in properties


LIMIT = 10_000


def send_with_room_left(broker, room):
    """Send the largest message that is `room` bytes below the limit, and return its body."""
    with jmsish.connect(broker.url) as connection:
        producer = connection.create_session().create_producer("in")
        with pytest.raises(jmsish.SendRejectedError) as refusal:
            producer.send("x" * LIMIT, message_id="ID:1", type="order", properties={"tenant": "eu"})
        body = "x" * (2 * LIMIT - refusal.value.info["message-size"] - room)
        producer.send(body, message_id="ID:1", type="order", properties={"tenant": "eu"})
        producer.send("good")
    return body


@pytest.mark.safety
@pytest.mark.parametrize("broker", [{"policy": {"max_message_size": LIMIT}}], indirect=True)
@pytest.mark.parametrize("profile", ["jmsish", "solace"])
@pytest.mark.parametrize(("room", "names"), [(300, {ORIGINAL_DESTINATION, ORIGINAL_MESSAGE_ID}), (0, set())])
def test_message_near_the_size_limit_is_dead_lettered_with_less_detail(app, broker, profile, room, names):
    worker = app.Worker(broker.url, profile=profile)

    @worker.listener("in", dead_letter="a.dead.letter.queue.with.a.name.that.is.much.longer.than.that.of.its.source")
    def handle(body: str):
        if body != "good":
            raise jmsish.DeadLetter(f"cannot parse {body!r}")

    body = send_with_room_left(broker, room)
    run_until(worker, processed=1)
    (letter,) = take(broker.url, "a.dead.letter.queue.with.a.name.that.is.much.longer.than.that.of.its.source")
    assert (letter.body, letter.jms_type, letter.properties["tenant"]) == (body, "order", "eu")
    assert set(recorded(letter)) == names
    assert letter.jms_delivery_mode is jmsish.DeliveryMode.PERSISTENT


@pytest.mark.safety
def test_reply_survives_a_refused_dead_letter(worker, jms, broker):
    for queue in ("audit", "prices.dead"):
        broker.declare_queue(queue, max_messages=1, overflow="reject")
        jms.send(queue, "filler")

    @worker.listener("prices", backoff=0.01, max_backoff=0.01, max_pause=0.02, reply_errors=True)
    def quote(message, context):
        context.send("audit", "quoted")
        return "9.99"

    with jmsish.connect(broker.url) as connection, worker:
        session = connection.create_session()
        replies = session.create_temporary_queue()
        session.create_producer("prices").send("sofa", reply_to=replies)
        wait_for(lambda: "prices.dead" in str(worker.health.problem))
        assert take_bodies(broker.url, "audit", 2) == ["filler", "quoted"]
        assert session.create_consumer(replies).receive(60).body == "9.99"


def test_empty_context_accepts_any_property_name():
    context = jmsish.ListenerContext()
    context.send("out", "a", properties={"x-request-id": "1"})
    assert context.sent[0].options["properties"] == {"x-request-id": "1"}


def test_worker_refuses_an_invalid_property_name_at_the_call(worker, jms):
    errors = []

    @worker.listener("in")
    def handle(message, context):
        try:
            context.send("out", "a", properties={"x-request-id": "1"})
        except ValueError as error:
            errors.append(error)

    jms.send("in", "a")
    run_until(worker, processed=1)
    assert len(errors) == 1


def test_context_of_a_worker_can_be_pickled(worker, jms):
    copies = []
    worker.middleware(lambda context, call_next: (call_next(), copies.append(pickle.loads(pickle.dumps(context))))[0])
    worker.listener("in")(lambda message: None)
    jms.send("in", "a")
    run_until(worker, processed=1)
    copies[0].send("out", copies[0].message)
    assert copies[0].sent[0].message.body == "a"
