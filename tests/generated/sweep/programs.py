"""The programs of the sweep. They use only public names and, apart from the commands, run on both APIs."""

import itertools
from contextlib import suppress
from functools import partial

import jmsish
from jmsish import AcknowledgeMode, ConnectionLostError
from tests.generated.sweep.case import LARGE, PlannedError, call, entered
from tests.generated.sweep.ledger import CONFIRMED, REFUSED, UNKNOWN

CLIENT = AcknowledgeMode.CLIENT
TRANSACTED = AcknowledgeMode.TRANSACTED

PROGRAMS = {}


def program(**variants):
    """Register a program with its default arguments, and once more with those of each variant."""

    def register(function):
        PROGRAMS[function.__name__] = function
        for name, arguments in variants.items():
            PROGRAMS[f"{function.__name__}_{name}"] = partial(function, **arguments)
        return function

    return register


async def _open_links(case, mode=TRANSACTED, prefetch=None, **options):
    session = await case.session(mode, **options)
    consumer = await call(session.create_consumer(case.source, prefetch=prefetch))
    return session, consumer, await call(session.create_producer(case.target))


def _expect_few_failures(case, outcomes):
    failures = [outcome for outcome in outcomes if outcome != CONFIRMED]
    if not case.has_stalled:
        case.expect(len(failures) <= len(case.proxy.fired), "more calls failed than there were faults", failures)


# Transactions


@program(polling={"prefetch": 0, "polls": True})
async def move(case, prefetch=None, polls=False):
    await case.seed(3)
    session, consumer, producer = await _open_links(case, prefetch=prefetch)
    outcomes = []
    while not case.ledger.is_done():
        key = await case.forward(producer, await case.receive(consumer, polls))
        outcomes.append(await case.commit(session, [key]))
    _expect_few_failures(case, outcomes)
    await call(producer.close())
    await case.close_consumers(consumer)


@program(slowly={"pause": 0.05})
async def move_batches(case, pause=0):
    """Roll one batch back, and commit two. With a pause, a reconnect ends inside the transaction."""
    await case.seed(4)
    session, consumer, producer = await _open_links(case)
    for commits in (False, True, True):
        keys = []
        for _ in range(2):
            keys.append(await case.forward(producer, await case.receive(consumer)))
            await case.sleep(pause)
        if commits:
            await case.commit(session, keys)
        else:
            await call(session.rollback())
    await case.close_consumers(consumer)


@program(lingering={"linger": 0.02}, prefetching={"prefetch": 10})
async def move_many(case, linger=0, prefetch=None):
    """The first batch is rolled back. The second message goes to the target as a dead letter."""
    await case.seed(4)
    session, consumer, producer = await _open_links(case, prefetch=prefetch)
    has_rolled_back = False
    while not case.ledger.is_done():
        batch = await call(consumer.receive_many(3, 3 * case.timeout, linger=linger))
        if not batch:
            case.expect(False, "a waiting message was not delivered")
            break
        case.expect(len(batch) == 1 or not any(each.jms_redelivered for each in batch), "a redelivery was not alone")
        keys, letters = [], []
        try:
            for message in batch:
                if message.jms_type != "m1":
                    keys.append(await case.forward(producer, message))
                else:
                    letters.append(case.note(message))
                    await call(consumer.dead_letter(message, "bad", destination=case.target))
        except jmsish.TransactionRolledBackError:
            case.expect(session.is_rollback_only, "a failed dead letter left the commit possible")
        if not has_rolled_back:
            await call(session.rollback())
            has_rolled_back = True
        elif await case.commit(session, keys) != REFUSED:
            case.ledger.handled.update(letters)
    await case.close_consumers(consumer)


@program()
async def move_with_closed_links(case):
    await case.seed(2)
    session = await case.session(TRANSACTED)
    while not case.ledger.is_done():
        async with entered(await call(session.create_consumer(case.source))) as consumer:
            message = await case.receive(consumer)
        async with entered(await call(session.create_producer(case.target))) as producer:
            key = await case.forward(producer, message)
        await case.commit(session, [key])
    await case.close_consumers()


@program()
async def move_with_siblings(case):
    await case.seed(3)
    session, first, producer = await _open_links(case)
    second = await call(session.create_consumer(case.source))
    turns = itertools.cycle((second, first))
    consumer = next(turns)
    while not case.ledger.is_done():
        if await case.commit(session, [await case.forward(producer, await case.receive(consumer))]) != REFUSED:
            consumer = next(turns)  # On Classic, a rolled-back message stays with its consumer.
    await case.close_consumers(first, second)


@program()
async def move_beside_idle_consumer(case):
    """The first consumer has nothing to release, so on Artemis a poll of the second fetches from it."""

    async def move_all(consumer):
        while not case.ledger.is_done():
            await case.commit(session, [await case.forward(producer, await case.receive(consumer))])

    await case.seed(1)
    session, first, producer = await _open_links(case)
    await move_all(first)
    second = await call(session.create_consumer(case.source))
    if (message := await call(second.receive(0))) is not None:  # A commit in doubt may have been rolled back.
        case.expect(CONFIRMED not in case.ledger.sends.values(), "a committed message came back")
        await case.commit(session, [await case.forward(producer, message)])
    await case.seed(2)
    await move_all(second)
    await case.close_consumers(first, second)


@program()
async def move_in_listener(case):
    await case.seed(3)
    session, consumer, producer = await _open_links(case)

    async def move_one(message):
        with case.recording_errors():
            try:
                await case.commit(session, [await case.forward(producer, message)])
            except jmsish.OperationTimeoutError:
                await call(session.rollback())
                raise

    case.listen(consumer, move_one)
    await case.until(case.ledger.is_done, "the listener stopped")


@program()
async def move_with_refused_send(case):
    """One send of the first transaction is refused. Some brokers would commit the rest."""
    full = case.create_queue("full")
    filler = await call(case.direct.create_producer(full))
    with suppress(jmsish.JMSError):
        while True:
            await call(filler.send("x" * 100))
    await case.seed(1)
    session, consumer, producer = await _open_links(case)
    anonymous = await call(session.create_producer())
    key = await case.forward(producer, await case.receive(consumer))
    await call(anonymous.send("x" * 100, destination=full))
    outcome = await case.commit(session, [])
    if not case.is_bundled and case.proxy.accepted_sends == 2:  # On rare occasions, Classic finds room again.
        case.ledger.record_transaction([key], outcome)
        return
    case.expect(outcome != CONFIRMED, "a commit succeeded after a refused send", key)
    case.expect(case.is_bundled or not case.proxy.commits, "the client asked to commit after a refused send")
    await case.commit(session, [await case.forward(producer, await case.receive(consumer))])


@program()
async def commit_with_callbacks(case):
    session = await case.session(TRANSACTED)
    producer = await call(session.create_producer())
    for keys in ("ab", "cd"):
        for key in keys:
            case.ledger.sends[key] = REFUSED
            await case.send_with_callback(producer, key, destination=case.target)
        if await case.commit(session, keys) == CONFIRMED and not case.has_stalled:
            case.expect(keys[-1] in case.ledger.callbacks, "a commit returned before its callbacks")


# Receiving


@program(individually={"mode": AcknowledgeMode.INDIVIDUAL})
async def recover(case, mode=CLIENT):
    await case.seed(3)
    session = await case.session(mode)
    consumer = await call(session.create_consumer(case.source))
    for _ in range(2):
        case.note(await case.receive(consumer))
    await call(session.recover())
    while len(case.ledger.handled) < 2:
        await case.acknowledge(await case.receive(consumer))
    await case.close_consumers(consumer)


@program(recovering={"recovers": True})
async def leave_to_next_session(case, recovers=False):
    """A consumer and its session close with an unacknowledged message, so on Artemis a detach needs another."""
    await case.seed(1)
    session = await case.session(CLIENT)
    consumer = await call(session.create_consumer(case.source))
    case.note(await case.receive(consumer))
    with suppress(jmsish.OperationTimeoutError):
        await call(consumer.close())
        if recovers:
            await call(session.recover())
    with suppress(jmsish.OperationTimeoutError):
        await call(session.close())
    successor = await call((await case.session(CLIENT)).create_consumer(case.source))
    while not case.ledger.is_done():
        await case.acknowledge(await case.receive(successor))
    await case.close_consumers(successor)


async def _fail_once(case, message):
    key = case.note(message)
    if key == "m1" and case.ledger.deliveries[key] == 1:
        raise PlannedError
    case.ledger.handled.add(key)


@program()
async def listen(case):
    await case.seed(3)
    consumer = await call((await case.session()).create_consumer(case.source))
    case.listen(consumer, partial(_fail_once, case))
    await case.until(case.ledger.is_done, "the listener stopped")
    await case.close_consumers(consumer)


@program()
async def listen_without_failover(case):
    """No call is waiting, so only the exception listener can tell the program that its connection has ended."""
    await case.seed(3)
    with suppress(ConnectionLostError):
        consumer = await call((await case.session(failover=False)).create_consumer(case.source))
        case.listen(consumer, partial(_fail_once, case))
        await case.until(lambda: case.ledger.is_done() or case.reported, "the connection ended silently")
    case.allowed_reports = 1


@program(in_transaction={"mode": TRANSACTED})
async def receive_streams(case, mode=CLIENT):
    await case.seed(2, LARGE)
    session, consumer, producer = await _open_links(case, mode, stream_threshold=50_000)
    while not case.ledger.is_done():
        message = await case.receive(consumer)
        try:
            async with entered(message.open()) as body:
                case.expect(await call(body.read()) == LARGE, "a streamed body is damaged")
        except ConnectionLostError:
            await call(session.rollback() if mode is TRANSACTED else session.recover())
            continue
        if mode is TRANSACTED:
            await case.commit(session, [await case.forward(producer, message)])
        else:
            await case.acknowledge(message)
    await case.close_consumers(consumer)


@program(shared={"shared": True})
async def subscribe(case, shared=False):
    name = case.source.name.replace(".", "-")
    topic = jmsish.Topic(f"topic-{name}")
    session = await case.session(CLIENT, client_id=None if shared else name)
    create = session.create_shared_durable_consumer if shared else session.create_durable_consumer
    await case.close_consumers(await call(create(topic, name)))
    await case.seed(2, destination=topic)
    case.ledger.handled.update(case.ledger.seeded)  # The audit cannot look for them in the source.
    consumer = await call(create(topic, name))
    while len(case.ledger.deliveries) < 2:
        await case.acknowledge(await case.receive(consumer))
    await case.close_consumers(consumer)
    async for _ in case.attempts("the subscription stays in use"):
        try:
            return await call(session.unsubscribe(name))
        except jmsish.JMSError as error:
            if not (shared and error.condition):  # The broker may still count the old connection's consumer.
                raise


@program()
async def browse(case):
    await case.seed(5)
    browser = await call((await case.session(browser_prefetch=2)).create_browser(case.source))
    messages = [each async for each in browser] if hasattr(browser, "__aiter__") else list(browser)
    keys = [message.jms_type for message in messages]
    case.expect(keys == case.ledger.seeded, "a browser's list is wrong", keys)
    await case.close_consumers(browser)


@program()
async def poll_beside_former_listener(case):
    """The other consumer still has its listener's credit when the message is sent."""
    session, former, _ = await _open_links(case, CLIENT)
    consumer = await call(session.create_consumer(case.source))
    producer = await call(session.create_producer(case.source))
    former.listener = case.note
    former.listener = None
    await call(producer.send("x", type="a", delivery_mode=jmsish.DeliveryMode.NON_PERSISTENT))
    message = await call(consumer.receive_no_wait())
    case.expect(message is not None or case.proxy.fired, "a poll missed a waiting message")


@program(prefetched={"acknowledged": 8}, recovering={"recovers": True})
async def return_letters(case, acknowledged=0, recovers=False):
    """Exhausted dead letters go back. RabbitMQ 4.3 drops one that is held at a fault, but the client must lose none."""
    await case.seed_letters("o" * acknowledged + ("X" if recovers else "XoX"))
    session = await case.session(CLIENT)
    consumer = await call(session.create_consumer(case.source))
    while len(case.ledger.handled) < acknowledged:
        await case.acknowledge(await case.receive(consumer))
    for _ in range(0 if acknowledged else 3):
        await call(consumer.receive_no_wait())
    if recovers:
        await call(session.recover())
    else:
        await case.sleep(0.05)  # The prefetched messages arrive.
        await call(consumer.close())
    await call(session.close())
    if not case.proxy.fired:
        case.ledger.sends = dict.fromkeys(case.ledger.seeded, REFUSED)  # Nothing may be in the target.


# Sending


def _expect_all_confirmed(case):
    outcomes = set(case.ledger.sends.values())
    case.expect(outcomes == {CONFIRMED}, "a send failed in spite of resend_in_flight", case.ledger.sends)


@program(resending={"resends": True})
async def send(case, resends=False):
    case.ledger.allows_duplicates = resends
    producer = await call((await case.session(resend_in_flight=resends)).create_producer(case.target))
    for key in "abc":
        await case.send(producer, key, "x")
    _expect_few_failures(case, case.ledger.sends.values())
    if resends:
        _expect_all_confirmed(case)
    await call(producer.close())


@program(
    resending={"resends": True},
    anonymous_resending={"resends": True, "is_anonymous": True},
    session_resending={"closes": "session", "resends": True},
    connection={"closes": "connection"},
    connection_resending={"closes": "connection", "resends": True},
)
async def send_and_close(case, closes="producer", resends=False, is_anonymous=False):
    case.ledger.allows_duplicates = resends
    session = await case.session(resend_in_flight=resends)
    producer = await call(session.create_producer(None if is_anonymous else case.target))
    for key in "abcd":
        await case.send_with_callback(producer, key, destination=case.target if is_anonymous else None)
    try:
        await call({"producer": producer, "session": session, "connection": case.connection}[closes].close())
    finally:
        case.expect(len(case.ledger.callbacks) == 4, "a close ended before its callbacks", case.ledger.callbacks)
    # A session's close gives up if an attempt to reconnect fails.
    if resends and not case.has_stalled and (closes == "producer" or len(case.proxy.fired) < 2):
        _expect_all_confirmed(case)


@program()
async def send_non_persistent(case):
    session = await case.session()
    events = []
    case.connection.event_listener = events.append
    async with entered(await call(session.create_producer(case.target))) as producer:
        for key in "abc":
            await call(producer.send("x", type=key, delivery_mode=jmsish.DeliveryMode.NON_PERSISTENT))
    is_warned = any(getattr(event, "unconfirmed", 0) for event in events)
    case.ledger.sends = dict.fromkeys("abc", UNKNOWN if is_warned else CONFIRMED)


@program()
async def send_large(case):
    producer = await call((await case.session()).create_producer(case.target))
    await case.send(producer, "streamed", stream=iter((LARGE[:100_000], LARGE[100_000:])))
    await case.send(producer, "whole", LARGE)
    await case.send_with_callback(producer, "asynchronous", LARGE)


@program()
async def request(case):
    service = await case.start_responder()
    session = await case.session()
    replies = await call(session.create_temporary_queue())
    consumer = await call(session.create_consumer(replies))
    producer = await call(session.create_producer(service))
    async for _ in case.attempts("no reply arrived"):  # A reply to the address before a reconnect is lost.
        with suppress(ConnectionLostError):
            await call(producer.send("x", reply_to=replies))
        if await call(consumer.receive(0.3)) is not None:
            break
    await case.close_consumers(consumer)
    await call(replies.delete())


@program()
async def outlive_requester(case):
    """The broker closes a producer because its queue is deleted. The program goes on without closing it."""
    replies = await call(case.direct.create_temporary_queue())
    session = await case.session()
    orphan = await call(session.create_producer(replies))
    case.allowed_reports = 1
    await call(replies.delete())
    await case.until(lambda: orphan.is_closed and case.reported, "the end of a producer was not reported")
    producer = await call(session.create_producer(case.target))
    for key in "ab":
        await case.send(producer, key, "x")


@program()
async def close_in_outage(case):
    await case.seed(3)
    session, consumer, producer = await _open_links(case, CLIENT)
    temporary = await call(session.create_temporary_queue())
    case.note(await case.receive(consumer))
    await case.send_with_callback(producer, "a")
    case.proxy.stays_down = True
    for close in (consumer.close, producer.close, temporary.delete, session.close):
        await call(close())


# Templates


@program(failover={"failover": True})
async def template_send(case, failover=False):
    template = case.template(failover)
    for key in "abcd":
        await case.send(template, key, case.target, "x")
    _expect_few_failures(case, case.ledger.sends.values())


@program(failover={"failover": True})
async def template_transaction(case, failover=False):
    template = case.template(failover)
    outcomes = []
    for keys in ("ab", "cd", "ef"):
        case.ledger.sends.update(dict.fromkeys(keys, REFUSED))
        try:
            async with entered(template.transaction(pipeline=keys == "cd")) as transaction:
                for key in keys:
                    await call(transaction.send(case.target, "x", type=key))
            outcomes.append(CONFIRMED)
        except jmsish.TransactionInDoubtError:
            outcomes.append(UNKNOWN)
        except jmsish.TransactionRolledBackError, ConnectionLostError:
            outcomes.append(REFUSED)
        case.ledger.record_transaction(keys, outcomes[-1])
    _expect_few_failures(case, outcomes)


@program(failover={"failover": True})
async def template_request(case, failover=False):
    service = await case.start_responder()
    template = case.template(failover)
    errors = []
    for body in "abc":
        try:
            reply = await call(template.request(service, body, timeout=case.timeout))
            case.expect(reply.body == body, "a request got another's reply")
        except ConnectionLostError as error:
            errors.append(error)
    _expect_few_failures(case, errors)


# Commands


@program(source={"breaks_source": True}, failover={"failover": True})
async def move_command(case, breaks_source=False, failover=False):
    """The faults hit the connection to the target, or the one to the source. Each message must stay in one at least."""
    await case.seed(7)
    source = case.command_url(is_direct=not breaks_source)
    target = case.command_url(is_direct=breaks_source, failover=failover)
    case.run_command("move", source, case.source.name, case.target.name, "--to-url", target, "--window", "3")
    if not case.proxy.fired:
        case.ledger.is_moving = True
        case.ledger.sends = dict.fromkeys(case.ledger.seeded, CONFIRMED)


ONLY_THREADED = {name for name in PROGRAMS if name.startswith("move_command")}
ONLY_RABBITMQ = {name for name in PROGRAMS if name.startswith("return_letters")}
ONLY_BUNDLED = {"outlive_requester", "poll_beside_former_listener"}
"""Other brokers may keep a deleted queue's producer attached, or handle a poll before the send that precedes it."""
