"""Programs in which one call ends early. Each then bills its remaining orders on the same session or template."""

from contextlib import suppress
from functools import partial

import jmsish
from jmsish import AcknowledgeMode
from tests.generated.sweep.case import LARGE, PlannedError, call, entered
from tests.generated.sweep.ledger import CONFIRMED, REFUSED, UNKNOWN

EARLY_PROGRAMS = {}

_SETUPS = {
    "transacted": {},
    "polling": {"prefetch": 0},
    "siblings": {"has_sibling": True},
    "always": {"cancel_on_commit": "always"},
    "context": {"is_context": True},
    "client": {"mode": AcknowledgeMode.CLIENT},
    "individual": {"mode": AcknowledgeMode.INDIVIDUAL, "prefetch": 0},
    "narrow": {"mode": AcknowledgeMode.AUTO, "prefetch": 4},  # One new message is in flight, and one stays queued.
    "auto": {"mode": AcknowledgeMode.AUTO},
}
_TRANSACTED = ("transacted", "polling", "siblings", "always", "context")
_MIXED = ("transacted", "client", "auto")
_RABBITMQ_WARM_UP = 12  # Its prefetch grows with the acknowledgements.


class Shop:
    """Bills each order of the source, by sending a copy to the target."""

    def __init__(self, case):
        self.case = case
        self.billed = []

    async def open(self, mode=AcknowledgeMode.TRANSACTED, prefetch=10, has_sibling=False, is_context=False, **options):
        case = self.case
        self.prefetch = prefetch
        self.is_transacted = mode is AcknowledgeMode.TRANSACTED
        if is_context:
            self.session = await case.context(mode)
            self.send = partial((await call(self.session.create_producer())).send, case.target)
        else:
            self.session = await case.session(mode, failover=False, client_id=f"shop-{case.source.name}", **options)
            self.send = (await call(self.session.create_producer(case.target))).send
        self.orders = await self.create_consumer()
        if has_sibling:
            await self.create_consumer()
        warm_up = _RABBITMQ_WARM_UP if case.is_rabbitmq else 1
        await case.seed(warm_up + 3)
        for _ in range(warm_up):
            await self.bill(await self.receive())

    def create_consumer(self):
        return call(self.session.create_consumer(self.case.source, prefetch=self.prefetch))

    def end_early(self, function):
        return self.case.end_early(self.case.connection, function)

    async def receive(self):
        message = await call(self.orders.receive(self.case.timeout / 2))
        assert message is not None, "the consumer stops receiving"
        return message

    async def bill(self, message):
        if self.is_transacted:
            async with entered(self.session.transaction()):
                key = await self.case.forward(self, message)
        else:
            key = await self.case.forward(self, message)
            await call(message.acknowledge())
        self.record(key)

    def record(self, key):
        self.case.ledger.record_transaction([key], CONFIRMED)
        self.billed.append(key.partition("/")[0])

    async def catch_up(self):
        """Return once the proxy has passed all earlier frames."""
        await call((await call(self.case.connection.create_session())).close())

    async def bill_the_rest(self):
        case = self.case
        seeded = case.ledger.seeded
        while len(self.billed) < len(seeded):
            await self.bill(await self.receive())
        await case.wait_for_live_sender()
        await case.seed(1)
        await self.bill(await self.receive())
        case.expect(self.billed == seeded, "orders are billed out of turn", self.billed)


def program(*setups):
    def register(function):
        async def run(case, setup):
            shop = Shop(case)
            await shop.open(**_SETUPS[setup])
            await function(shop)
            await shop.bill_the_rest()

        for setup in setups:
            EARLY_PROGRAMS[f"{function.__name__}_{setup}"] = partial(run, setup=setup)
        return function

    return register


# Transactions and redelivery


async def _fail_block(shop, work):
    has_raised = False

    async def block():
        nonlocal has_raised
        async with entered(shop.session.transaction()):
            await shop.case.forward(shop, await shop.receive())
            await call(work())
            has_raised = True
            raise PlannedError

    await shop.end_early(block)
    is_replaced = has_raised and isinstance(shop.case.error, jmsish.JMSError)
    shop.case.expect(not is_replaced, "the block's exception is replaced", shop.case.error)


@program(*_TRANSACTED)
async def failed_block(shop):
    await _fail_block(shop, lambda: None)


@program("transacted")
async def failed_block_with_callback(shop):
    shop.case.ledger.sends["bad"] = REFUSED
    await _fail_block(shop, lambda: shop.send("x", type="bad", on_completion=lambda *_: None))


@program("transacted", "siblings")
async def failed_block_with_attach(shop):
    await _fail_block(shop, lambda: shop.session.create_producer(shop.case.target))


async def _commit_early(shop, function):
    """Receive and send, and leave the commit to `function`. Return the send's key unless a commit has been written."""
    key = await shop.case.forward(shop, await shop.receive())
    commits = shop.case.proxy.commits
    await shop.end_early(function)
    await shop.catch_up()
    if shop.case.proxy.commits == commits:
        shop.case.expect(not shop.case.was_cancelled, "a cancelled commit did not complete")
        return key
    shop.record(key)


@program(*_TRANSACTED)
async def good_block(shop):
    async def block():
        async with entered(shop.session.transaction()):
            pass

    await _commit_early(shop, block)


@program("transacted", "siblings", "always")
async def repeated_commit(shop):
    key = await _commit_early(shop, shop.session.commit)
    if key and not isinstance(shop.case.error, jmsish.TransactionRolledBackError):
        with suppress(jmsish.TransactionRolledBackError):  # The first call has given up on the send's outcome.
            await call(shop.session.commit())
            shop.record(key)


@program("transacted", "always")
async def commit_with_callback(shop):
    shop.send = partial(shop.send, on_completion=lambda *_: None)
    await _commit_early(shop, shop.session.commit)
    await call(shop.session.rollback())


@program(*_TRANSACTED)
async def rollback(shop):
    await shop.case.forward(shop, await shop.receive())
    await shop.end_early(shop.session.rollback)


@program("transacted")
async def rollback_before_listening(shop):
    case = shop.case

    async def bill(message):
        with case.recording_errors():
            await shop.bill(message)

    await rollback(shop)
    case.listen(shop.orders, bill)
    await case.until(case.ledger.is_done, "the listener stops receiving")
    await call(shop.orders.close())
    shop.orders = await shop.create_consumer()


@program("transacted", "polling")
async def rollback_before_polling(shop):
    await rollback(shop)
    await shop.bill(await shop.case.receive(shop.orders, polls=True))


@program("client", "individual")
async def recover(shop):
    await shop.receive()
    await shop.end_early(shop.session.recover)


# Creating and closing


async def _create(shop, function):
    if (created := await shop.end_early(function)) is not None:
        await call(created.delete() if hasattr(created, "delete") else created.close())


@program("transacted", "auto")
async def create_session(shop):
    await _create(shop, lambda: shop.case.connection.create_session(shop.is_transacted))


@program(*_MIXED)
async def create_consumer(shop):
    await _create(shop, shop.create_consumer)


@program("transacted", "auto")
async def create_producer(shop):
    await _create(shop, lambda: shop.session.create_producer(shop.case.target))


@program("auto")
async def create_temporary_queue(shop):
    await _create(shop, shop.session.create_temporary_queue)


@program("auto")
async def delete_temporary_queue(shop):
    await shop.end_early((await call(shop.session.create_temporary_queue())).delete)


@program("auto")
async def subscribe(shop):
    topic = jmsish.Topic(f"news-{shop.case.source.name.rpartition('/')[2]}")

    def resume():
        return call(shop.session.create_durable_consumer(topic, "reader"))

    await call((await resume()).close())
    await _create(shop, resume)
    await call((await call(shop.session.create_producer(topic))).send("news"))
    async with entered(await resume()) as consumer:
        assert await call(consumer.receive_body(str, shop.case.timeout)) == "news", "a subscription loses a message"


@program("auto")
async def unsubscribe(shop):
    await call((await call(shop.session.create_durable_consumer("news", "reader"))).close())
    await shop.end_early(lambda: shop.session.unsubscribe("reader"))


@program(*_MIXED, "narrow")
async def close_consumer(shop):
    await shop.end_early(shop.orders.close)
    shop.orders = await shop.create_consumer()


@program("transacted", "client")
async def close_consumer_in_use(shop):
    message = await shop.receive()
    await shop.end_early(shop.orders.close)
    await shop.bill(message)
    shop.orders = await shop.create_consumer()


@program("auto")
async def close_producer(shop):
    await shop.end_early((await call(shop.session.create_producer(shop.case.target))).close)


@program("transacted", "client")
async def close_session(shop):
    case = shop.case
    message = await shop.receive()
    if shop.is_transacted:
        await case.forward(shop, message)
    await shop.end_early(shop.session.close)
    shop.session = await call(case.connection.create_session(acknowledge_mode=shop.session.acknowledge_mode))
    shop.send = (await call(shop.session.create_producer(case.target))).send
    shop.orders = await shop.create_consumer()


# Sending and receiving


@program("polling", "siblings", "individual")
async def receive(shop):
    if (message := await shop.end_early(shop.receive)) is not None:
        await shop.bill(message)


@program("polling", "individual")
async def poll(shop):
    if (message := await shop.end_early(shop.orders.receive_no_wait)) is not None:
        await shop.bill(message)


@program("transacted", "polling", "individual")
async def receive_many(shop):
    """The batch stays short, so the call lingers and then drains."""
    batch = await shop.end_early(lambda: shop.orders.receive_many(20, shop.case.timeout / 2, linger=0.01))
    for message in batch or ():
        await shop.bill(message)


@program("polling")
async def receive_body(shop):
    if await shop.end_early(lambda: shop.orders.receive_body(str, 0)):
        await call(shop.session.rollback())


@program("polling")
async def browse(shop):
    async def read():
        browser = await call(shop.session.create_browser(shop.case.source))
        return [each async for each in browser] if hasattr(browser, "__aiter__") else list(browser)

    await shop.end_early(read)


@program("auto")
async def send(shop):
    shop.case.ledger.sends["maybe"] = UNKNOWN
    await shop.end_early(lambda: shop.send("x", type="maybe"))


@program("auto")
async def send_stream(shop):
    shop.case.ledger.sends["maybe"] = UNKNOWN
    await shop.end_early(lambda: shop.send(stream=iter([LARGE[:1000], LARGE[1000:]]), type="maybe"))


# Templates


def template_program(function):
    async def run(case):
        template = case.template(failover=False)
        await call(template.ping())
        connection = await call(template._resources().connection.get())
        await function(case, template, partial(case.end_early, connection))
        await case.wait_for_live_sender()

    EARLY_PROGRAMS[function.__name__] = run
    return function


async def _send_in_block(case, template, key, fails=False):
    async with entered(template.transaction()) as transaction:
        case.ledger.sends[key] = REFUSED
        await call(transaction.send(case.target, "x", type=key))
        if fails:
            raise PlannedError
        case.ledger.sends[key] = UNKNOWN
    case.ledger.sends[key] = CONFIRMED


@template_program
async def failed_template_block(case, template, end_early):
    await end_early(lambda: _send_in_block(case, template, "bad", fails=True))
    await _send_in_block(case, template, "good")


@template_program
async def good_template_block(case, template, end_early):
    await end_early(lambda: _send_in_block(case, template, "maybe"))
    await _send_in_block(case, template, "good")


@template_program
async def template_send(case, template, end_early):
    case.ledger.sends["maybe"] = UNKNOWN
    await end_early(lambda: template.send(case.target, "x", type="maybe"))
    await case.send(template, "good", case.target, "x")


@template_program
async def template_queue_info(case, template, end_early):
    await case.send(template, "good", case.target, "x")  # Some brokers create the queue only now.
    await end_early(lambda: template.queue_info(case.target))
    assert await call(template.queue_info(case.target)) is not None, "a queue is not found"


@template_program
async def template_request(case, template, end_early):
    queue = await case.start_responder()
    await end_early(lambda: template.request(queue, "first"))
    assert (await call(template.request(queue, "second"))).body == "second", "a request gets another's reply"
