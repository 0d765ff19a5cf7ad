"""`receive_many`, `dead_letter` and lost transactions, on the bundled broker."""

import asyncio
import itertools

import pytest

import jmsish
from jmsish import AcknowledgeMode, IllegalStateError, InvalidDestinationError, Queue, TransactionRolledBackError
from jmsish.broker import BrokerConfig
from jmsish.cli.main import main
from jmsish.testing import cut
from tests.support.jms.api import tcp_only
from tests.support.jms.blocking import TIMEOUT, unwrap
from tests.support.jms.steps import open_context
from tests.support.scenarios.batch_scenarios import BatchScenarios, Shop, list_bodies, numbered


@pytest.fixture
def broker():
    with jmsish.EmbeddedBroker() as broker:
        yield broker


class TestScenarios(BatchScenarios):
    @pytest.fixture
    def shop(self, broker):
        names = map("queue-{}".format, itertools.count())
        return Shop(broker.listen().url, lambda: Queue(next(names)))


async def start(api, bodies, mode=AcknowledgeMode.TRANSACTED, url=None, **options):
    """Return a connection, a session and a consumer of a queue with these bodies."""
    await send(api, bodies)
    connection = await api.connect(url, **options)
    session = await connection.create_session(acknowledge_mode=mode)
    return connection, session, await session.create_consumer("q")


async def send(api, bodies, **options):
    producer = await (await (await api.connect()).create_session()).create_producer("q")
    for body in bodies:
        await producer.send(body, **options)


# Batches


@pytest.mark.parametrize("mode", list(AcknowledgeMode))
async def test_each_mode_acknowledges_as_for_receive(api, mode):
    connection, session, consumer = await start(api, numbered(5), mode)
    assert list_bodies(await consumer.receive_many(9, TIMEOUT)) == numbered(5)
    await connection.close()
    is_automatic = mode in (AcknowledgeMode.AUTO, AcknowledgeMode.DUPS_OK, AcknowledgeMode.NONE)
    await api.observe("q").wait_for_depth(0 if is_automatic else 5)


async def test_individual_mode_acknowledges_one_message_of_a_batch(api):
    _, _, consumer = await start(api, numbered(3), AcknowledgeMode.INDIVIDUAL)
    await (await consumer.receive_many(3, TIMEOUT))[1].acknowledge()
    await api.barrier()
    assert api.observe("q").bodies == ["0", "2"]


async def test_linger_collects_later_messages(api):
    _, _, consumer = await start(api, ["0"])
    receiving = await api.spawn(consumer.receive_many(3, TIMEOUT, linger=TIMEOUT))
    await api.wait_until_receiving(consumer)
    await send(api, ["1", "2", "3"])
    assert list_bodies(await receiving) == ["0", "1", "2"]
    await api.observe("q").assert_depth(4, acquired=3)


async def test_close_during_a_linger_returns_the_messages_unmarked(api):
    _, session, consumer = await start(api, ["0"])
    receiving = await api.spawn(consumer.receive_many(3, TIMEOUT, linger=TIMEOUT))
    await api.eventually(lambda: consumer._core.waiter and consumer._core.buffer, lambda: "a linger")
    await consumer.close()
    assert await receiving == []
    await session.commit()
    assert (await (await session.create_consumer("q")).receive(TIMEOUT)).delivery_count == 1


def test_cancelled_linger_takes_and_keeps_nothing(broker):
    async def cancel():
        async with await jmsish.aio.connect(broker.url) as connection:
            session = await connection.create_session(transacted=True)
            await (await (await connection.create_session()).create_producer("q")).send("0")
            consumer = await session.create_consumer("q")
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(consumer.receive_many(3, linger=TIMEOUT), 0.05)
            await session.commit()
            other = await (await connection.create_session()).create_consumer("q")
            return await other.receive(TIMEOUT)

    assert asyncio.run(cancel()).delivery_count == 1


@pytest.mark.parametrize("mode", [AcknowledgeMode.TRANSACTED, AcknowledgeMode.CLIENT])
def test_interrupt_after_the_last_step_lets_nothing_consume_the_batch(broker, monkeypatch, mode):
    def interrupt(delivery):
        raise KeyboardInterrupt

    with jmsish.connect(broker.url) as connection:
        producer = connection.create_session().create_producer("q")
        for body in numbered(3):
            producer.send(body)
        session = connection.create_session(acknowledge_mode=mode)
        consumer = session.create_consumer("q")
        with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
            patch.setattr(session, "_to_message", interrupt)
            consumer.receive_many(3, TIMEOUT)
        if session.transacted:
            assert session.is_rollback_only
        else:
            assert list_bodies(consumer.receive_many(3, TIMEOUT)) == numbered(3)


async def test_batch_ends_before_a_redelivered_message(api):
    _, session, consumer = await start(api, ["old"])
    await consumer.receive_many(5, TIMEOUT)
    await session.rollback()
    await send(api, ["urgent"], priority=9)
    assert list_bodies(await consumer.receive_many(5, TIMEOUT)) == ["urgent"]
    await api.observe("q").assert_depth(2, acquired=1)
    [old] = await consumer.receive_many(5, TIMEOUT)
    assert old.delivery_count == 2


@pytest.mark.parametrize(
    ("options", "acquired"),
    [({}, 2), ({"prefetch": 1000}, 9), ({"queue_prefetch": 1000}, 9), ({"stream_threshold": 1000}, 9)],
)
async def test_first_batch_ends_only_a_default_prefetch(api, options, acquired):
    _, _, consumer = await start(api, numbered(9), **options)
    await api.observe("q").wait_prefetched(9)
    assert list_bodies(await consumer.receive_many(2, TIMEOUT)) == ["0", "1"]
    await api.observe("q").assert_depth(9, acquired=acquired)


async def test_prefetch_bytes_limits_a_batch(api):
    _, _, consumer = await start(api, numbered(9, 1_000_000), prefetch_bytes=3_500_000)
    assert len(await consumer.receive_many(9, TIMEOUT, linger=TIMEOUT)) == 3


@tcp_only
async def test_streamed_message_comes_alone(api):
    _, _, consumer = await start(api, [bytes(2_000_000), "small"], stream_threshold=1000, prefetch=10)
    [message] = await consumer.receive_many(5, TIMEOUT, linger=TIMEOUT)
    with pytest.raises(IllegalStateError, match="streamed body"):
        await consumer.dead_letter(message, "too large")


@pytest.mark.parametrize(
    ("arguments", "keywords", "error"),
    [
        ((0,), {}, ValueError),
        ((65536,), {}, ValueError),
        ((True,), {}, TypeError),
        ((2.0,), {}, TypeError),
        ((2, -1), {}, ValueError),
        ((2, "1"), {}, TypeError),
        ((2,), {"linger": float("nan")}, ValueError),
        ((2,), {"linger": None}, TypeError),
    ],
)
async def test_bad_argument_takes_no_message(api, arguments, keywords, error):
    _, session, consumer = await start(api, ["0"])
    with pytest.raises(error):
        await consumer.receive_many(*arguments, **keywords)
    await session.commit()
    await api.observe("q").assert_depth(1)


async def test_context_has_batches_and_dead_letters(api):
    await send(api, numbered(2))
    async with await open_context(api, AcknowledgeMode.TRANSACTED) as context:
        assert not context.is_rollback_only
        consumer = await context.create_consumer("q")
        batch = await consumer.receive_many(5, TIMEOUT)
        await consumer.dead_letter(batch[1], "bad")
        await context.commit()
    assert api.observe("q.dead").bodies == ["1"]


# Dead letters


@pytest.mark.parametrize(("ending", "depths"), [("commit", (0, 1)), ("rollback", (1, 0))])
async def test_letter_is_part_of_the_transaction(api, ending, depths):
    _, session, consumer = await start(api, ["0"])
    await consumer.dead_letter(await consumer.receive(TIMEOUT), "bad")
    await getattr(session, ending)()
    assert (api.observe("q").depth, api.observe("q.dead").depth) == depths


async def test_letter_acknowledges_nothing(api):
    _, _, consumer = await start(api, numbered(2), AcknowledgeMode.CLIENT)
    await consumer.dead_letter((await consumer.receive_many(2, TIMEOUT))[0], "bad")
    assert api.observe("q.dead").depth == 1
    await api.observe("q").assert_depth(2)


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ({"destination": "q"}, InvalidDestinationError),
        ({"destination": "topic://failures"}, InvalidDestinationError),
        ({"destination": 7}, InvalidDestinationError),
        ({"reason": None}, TypeError),
        ({"message": "0"}, TypeError),
        ({"message": jmsish.TextMessage("0")}, IllegalStateError),
    ],
)
async def test_failed_letter_prevents_the_commit(api, arguments, error):
    _, session, consumer = await start(api, ["0"])
    message = await consumer.receive(TIMEOUT)
    with pytest.raises(error):
        await consumer.dead_letter(**{"message": message, "reason": "bad"} | arguments)
    assert session.is_rollback_only
    with pytest.raises(TransactionRolledBackError, match="a dead letter was not sent"):
        await session.commit()
    assert not session.is_rollback_only
    await api.observe("q").assert_depth(1)


async def test_letter_for_a_temporary_queue_or_another_source_is_refused(api):
    _, session, consumer = await start(api, ["0"])
    message = await consumer.receive(TIMEOUT)
    with pytest.raises(InvalidDestinationError):
        await consumer.dead_letter(message, "bad", destination=await session.create_temporary_queue())
    with pytest.raises(IllegalStateError, match="not received by this consumer of queue://other"):
        await (await session.create_consumer("other")).dead_letter(message, "bad")


@pytest.mark.parametrize("receives_again", [False, True])
async def test_letter_after_the_rollback_is_refused(api, receives_again):
    _, session, consumer = await start(api, ["0"])
    message = await consumer.receive(TIMEOUT)
    await session.rollback()
    if receives_again:
        await consumer.receive(TIMEOUT)
    with pytest.raises(IllegalStateError, match="transaction has ended"):
        await consumer.dead_letter(message, "bad")


async def test_letter_near_the_size_limit_has_a_shorter_record(api):
    api.start_broker(config=BrokerConfig(max_message_size=2000))
    _, session, consumer = await start(api, ["x" * 1500])
    await consumer.dead_letter(await consumer.receive(TIMEOUT), "y" * 900)
    await session.commit()
    [letter] = api.broker.queue("q.dead").messages()
    assert "jmsish_error" not in letter.properties
    assert letter.properties["jmsish_original_destination"] == "queue://q"


async def test_reconnect_survives_a_deleted_dead_letter_queue(api):
    api.start_broker(config=BrokerConfig(auto_create=False))
    api.broker.declare_queue("q")
    api.broker.declare_queue("q.dead")
    url = f"failover:({api.url})?failover.initialReconnectDelay=300"
    connection, session, consumer = await start(api, numbered(2), url=url)
    await consumer.dead_letter(await consumer.receive(TIMEOUT), "bad")
    await lose_connection(api, connection, session)
    api.broker.delete_queue("q.dead")
    await session.rollback()
    message = await consumer.receive(TIMEOUT)
    assert message.body == "0"
    with pytest.raises(InvalidDestinationError):
        await consumer.dead_letter(message, "bad")


async def test_subscriber_names_the_queue_and_the_record_after_its_subscription(api):
    session = await (await api.connect(client_id="shop")).create_session()
    consumer = await session.create_durable_consumer("prices", "board")
    await (await session.create_producer("topic://prices")).send("0")
    await consumer.dead_letter(await consumer.receive(TIMEOUT), "bad")
    [letter] = api.broker.queue("board.dead").messages()
    assert letter.properties["jmsish_original_subscription"] == "board"
    assert letter.properties["jmsish_original_client_id"] == "shop"


def test_browse_explains_a_letter_and_move_returns_it(broker, capsys):
    url = broker.listen().url
    with jmsish.connect(url) as connection:
        session = connection.create_session()
        session.create_producer("q").send("0", priority=9)
        consumer = session.create_consumer("q", prefetch=0)
        consumer.dead_letter(consumer.receive(TIMEOUT), "no such product")
    assert main(["browse", url, "q.dead"]) == 0
    assert "no such product" in capsys.readouterr().err
    assert main(["move", url, "q.dead"]) == 0
    assert [(each.body, each.jms_priority) for each in broker.queue("q").messages()] == [("0", 9)]


# Lost transactions


async def lose_connection(api, connection, session):
    cut(unwrap(connection))
    await api.eventually(lambda: session.is_rollback_only, lambda: "the loss")


@pytest.mark.parametrize("call", ["receive", "receive_no_wait", "receive_body", "receive_many"])
async def test_receive_in_a_lost_block_raises_and_so_does_the_commit(api, call):
    connection, session, consumer = await start(api, numbered(2), url=f"failover:({api.url})")
    arguments = {"receive_body": (str,), "receive_many": (2,)}.get(call, ())
    with pytest.raises(TransactionRolledBackError, match="lost before the commit"):
        async with session.transaction():
            await consumer.receive(TIMEOUT)
            await lose_connection(api, connection, session)
            with pytest.raises(TransactionRolledBackError):
                await getattr(consumer, call)(*arguments)
    assert not session.is_rollback_only
    await api.barrier()  # This waits for the reconnect.
    await api.observe("q").wait_for_depth(2, acquired=0)
    assert (await consumer.receive(TIMEOUT)).body == "0"
    await api.observe("q").wait_prefetched(1 if call == "receive_many" else 2)


async def test_receive_outside_a_block_goes_on_after_a_loss(api):
    connection, session, consumer = await start(api, ["0"], url=f"failover:({api.url})")
    await consumer.receive(TIMEOUT)
    await lose_connection(api, connection, session)
    assert (await consumer.receive(TIMEOUT)).body == "0"
    assert session.is_rollback_only


async def test_block_without_work_goes_on_after_a_reconnect(api):
    connection, session, consumer = await start(api, [], url=f"failover:({api.url})")
    async with session.transaction():
        cut(unwrap(connection))
        await send(api, ["0"])
        assert (await consumer.receive(TIMEOUT)).body == "0"
    await api.observe("q").assert_depth(0)


async def test_listener_goes_on_after_its_block_was_lost(api):
    connection, session, consumer = await start(api, numbered(3), url=f"failover:({api.url})")
    calls = []

    async def listen(message):
        async with session.transaction():
            calls.append(message.body)
            if len(calls) == 1:
                await lose_connection(api, connection, session)

    await api.round_trips(1)  # Otherwise the test and the listener could each open the connection for polling.
    consumer.listener = listen
    await api.observe("q").wait_for_depth(0)
    assert calls == ["0", "0", "1", "2"]
