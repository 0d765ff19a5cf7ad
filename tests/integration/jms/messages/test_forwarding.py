"""No way of forwarding a message repeats its first sender's instructions to the broker."""

import pickle
from types import SimpleNamespace

import pytest

import jmsish
from jmsish.cli.main import main
from jmsish.codec.message import AMQP_VALUE, encode_message
from jmsish.contrib.rows import create_row, send_row
from tests.support.app import run_until, take
from tests.support.jms.foreign import ForeignClient

ANNOTATIONS = {"x-cc": ["audit"], "x-opt-delivery-delay": 0, "x-opt-delivery-repeat": 2, "x-delay": 5}
ANNOTATIONS |= {"x-basic-delivery-mode": 1, "x-basic-expiration": "0", "x-basic-priority": 9}
INSTRUCTIONS = {"AMQ_SCHEDULED_REPEAT": 2, "_AMQ_DUPL_ID": "7", "_AMQ_LARGE_COMPRESSED": True, "scheduledJobId": "ID:1"}
DATA = {"CC": "boss@example.com", "colour": "red"}


@pytest.fixture
def url():
    payload = encode_message(
        annotations={**ANNOTATIONS, "x-opt-kept": 1},
        application_properties={**INSTRUCTIONS, **DATA},
        body=(AMQP_VALUE, "order"),
    )
    with jmsish.EmbeddedBroker() as broker:
        with ForeignClient(SimpleNamespace(listener=broker.listen())) as client:
            client.put("in", payload)
        yield broker.url


def by_producer(url, **options):
    (message,) = take(url, "in")
    if options:
        message.clear_properties()
    with jmsish.connect(url) as connection:
        connection.create_session().create_producer("out").send(message, **options)
    assert "_AMQ_DUPL_ID" in message.properties


def by_template_after_pickling(url):
    with jmsish.JMSTemplate(url) as jms:
        jms.send("out", pickle.loads(pickle.dumps(take(url, "in")[0])))


def by_handler(url, **options):
    worker = jmsish.Worker(url)

    @worker.listener("in")
    def forward(message: jmsish.Message, context):
        context.send("out", message, **options)

    run_until(worker, processed=1)


def by_outbox(url, **options):
    row = create_row("out", take(url, "in")[0], ..., options)
    with jmsish.connect(url) as connection:
        send_row(connection.create_session().create_producer("out"), SimpleNamespace(**row))


def by_dead_letter(url):
    worker = jmsish.Worker(url)

    @worker.listener("in", dead_letter="out")
    def refuse(body: str):
        raise jmsish.DeadLetter("invalid")

    run_until(worker, dead_lettered=1)


def by_move(url):
    assert main(["move", url, "in", "out"]) == 0


def assert_only_data(message):
    assert not message.annotations.keys() & ANNOTATIONS.keys()
    assert not message.properties.keys() & INSTRUCTIONS.keys()
    assert message.properties.items() >= DATA.items()
    assert (message.body, message.annotations["x-opt-kept"]) == ("order", 1)


@pytest.mark.parametrize(
    "forward", [by_producer, by_template_after_pickling, by_handler, by_outbox, by_dead_letter, by_move]
)
def test_copy_has_the_data_and_no_instructions(url, forward):
    forward(url)
    assert_only_data(take(url, "out")[0])


def test_retry_has_the_data_and_no_instructions(url):
    worker = jmsish.Worker(url)
    seen = []

    @worker.listener("in", retry="requeue", backoff=0.001)
    def fail_once(message: jmsish.Message):
        seen.append(message)
        if len(seen) == 1:
            raise ValueError("try again")

    run_until(worker, processed=1)
    assert_only_data(seen[1])


@pytest.mark.parametrize("forward", [by_producer, by_handler, by_outbox])
def test_applications_own_instruction_is_sent_even_with_the_inherited_value(url, forward):
    forward(url, properties={"_AMQ_DUPL_ID": "7"})
    assert take(url, "out")[0].properties.keys() & INSTRUCTIONS.keys() == {"_AMQ_DUPL_ID"}
