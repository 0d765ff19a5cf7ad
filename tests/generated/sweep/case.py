"""One run of one program: the steps that programs share, and the checks that follow every program."""

import asyncio
import inspect
import io
import logging
import time
import traceback
from contextlib import asynccontextmanager, contextmanager, redirect_stderr, redirect_stdout, suppress

import jmsish
import jmsish.aio
from jmsish import AcknowledgeMode, ConnectionLostError, OperationTimeoutError
from jmsish.cli.main import main
from tests.generated.sweep.faults import HOST
from tests.generated.sweep.ledger import CONFIRMED, REFUSED, UNKNOWN, Ledger, outcome_of
from tests.support.jms.blocking import inline

LARGE = bytes(range(256)) * 800
_DELIVERY_LIMIT = 4

_log = logging.getLogger("sweep")


class PlannedError(Exception):
    """What a listener raises on purpose."""


async def call(result):
    """Finish a call of either API. With the threaded one, a program never suspends."""
    return await result if inspect.isawaitable(result) else result


@asynccontextmanager
async def entered(manager):
    if hasattr(manager, "__aenter__"):
        async with manager as value:
            yield value
    else:
        with manager as value:
            yield value


class Case:
    """A program takes messages from the queue `source`, and sends to `target`. `problems` maps rules to details."""

    def __init__(self, site, broker, proxy, port):
        self._site = site
        self._broker = broker
        self._api = jmsish if site.is_threaded else jmsish.aio
        self._url = f"amqp://{HOST}:{port}"
        self._opened = []
        self._allows_timeouts = any(fault.causes_timeouts for fault in proxy.plan)
        self.is_bundled = site.broker == "bundled"
        self.proxy = proxy
        self.timeout = proxy.timeout
        self.create_queue = broker.create_queue
        self.source = broker.create_queue()
        self.target = broker.create_queue()
        self.ledger = Ledger()
        self.problems = {}
        self.reported = []
        """The errors that the exception listener got."""
        self.allowed_reports = 0
        self.is_supported = True

    @property
    def plan(self):
        return self.proxy.plan

    @property
    def has_stalled(self):
        return any(fault.causes_timeouts for fault in self.proxy.fired)

    def expect(self, condition, rule, detail=""):
        if not condition:
            self.problems.setdefault(rule, str(detail))

    # Connections

    def _arguments(self, failover):
        options = self._broker.options | {"engine": self._site.engine, "url": self._url}
        options |= dict.fromkeys(("request_timeout", "send_timeout", "close_timeout"), self.timeout)
        if any(fault.kind == "hole" for fault in self.proxy.plan):
            options |= dict.fromkeys(("idle_timeout", "connect_timeout"), self.timeout / 4)
        if failover:
            options |= {"max_reconnect_delay": 0.05, "amqp_open_server_list_action": "IGNORE"}
            options["url"] = f"failover:({self._url})"
        return options

    async def connect(self, failover=True, **options):
        self.connection = await call(self._api.connect(**self._arguments(failover), **options))
        self.connection.exception_listener = self.reported.append
        self._opened.append(self.connection)
        return self.connection

    async def session(self, mode=AcknowledgeMode.AUTO, **options):
        connection = await self.connect(**options)
        return await call(connection.create_session(mode is AcknowledgeMode.TRANSACTED, mode))

    async def context(self, mode):
        context = await call(self._api.create_context(session_mode=mode, **self._arguments(failover=False)))
        self.connection = context._connection
        self._opened.append(context)
        return context

    def template(self, failover):
        self._opened.append(self._api.JMSTemplate(**self._arguments(failover)))
        return self._opened[-1]

    def command_url(self, is_direct=False, failover=False):
        """Return a URL for the command line, with the credentials and the timeouts."""
        options = self._arguments(failover=False)
        login = "{username}:{password}@".format(**options) if options.get("username") else ""
        address = f"{HOST}:{self.proxy.broker_port}" if is_direct else self._url.removeprefix("amqp://")
        url = f"failover:(amqp://{login}{address})" if failover else f"amqp://{login}{address}"
        timeouts = [f"jms.{name}={value}" for name, value in options.items() if name.endswith("_timeout")]
        return f"{url}?{'&'.join(timeouts)}"

    def run_command(self, *arguments):
        with redirect_stdout(io.StringIO()) as output, redirect_stderr(output):
            status = main(arguments)
        self.expect(status == 0 or self.proxy.fired, "a command failed without a fault", output.getvalue())

    # Other applications, whose connection bypasses the proxy

    async def seed(self, count, body="x", destination=None):
        async with entered(await call(self.direct.create_producer(destination or self.source))) as producer:
            for _ in range(count):
                key = f"m{len(self.ledger.seeded)}"
                await call(producer.send(body, type=key))
                self.ledger.seeded.append(key)

    async def seed_letters(self, kinds):
        """Replace the source with a RabbitMQ queue that has a delivery limit, and passes to the target what it drops.

        It gets an ordinary message for each "o" in `kinds`, and for each "X" a letter that has exhausted that limit.
        """

        async def declare(name, dead_letters):
            route = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead_letters.name}
            await call(template.declare_queue(name, arguments={"x-delivery-limit": _DELIVERY_LIMIT, **route}))
            return jmsish.Queue(name)

        url = f"amqp://{HOST}:{self.proxy.broker_port}"
        async with entered(self._api.JMSTemplate(url, **self._broker.options)) as template:
            self.source = await declare(f"{self.source.name}.letters", self.target)
            work = await declare(f"{self.source.name}.work", self.source)
            for count, kind in enumerate(kinds, 1):
                await self.seed(1, destination=work if kind == "X" else self.source)
                for _ in range(_DELIVERY_LIMIT + 1) if kind == "X" else ():
                    session = await call(self._direct_connection.create_session(False, AcknowledgeMode.CLIENT))
                    async with entered(session):
                        assert await call((await call(session.create_consumer(work))).receive(self.timeout))
                async for _ in self.attempts("a dead letter did not arrive"):
                    if (await call(template.queue_info(self.source))).available == count:
                        break

    async def start_responder(self):
        """Return a queue whose requests are answered with their own body."""
        queue = self.create_queue()
        session = await call(self._direct_connection.create_session())

        async def respond(request):
            # The reply queue ends with the requester's connection. RabbitMQ then ends a session that sends to it.
            with suppress(jmsish.JMSError):
                async with entered(await call(self._direct_connection.create_session())) as replying:
                    producer = await call(replying.create_producer(request.jms_reply_to))
                    await call(producer.send(request.body, correlation_id=request.jms_correlation_id))

        self.listen(await call(session.create_consumer(queue)), respond)
        return queue

    # Steps

    async def sleep(self, seconds):
        await call((time if self._site.is_threaded else asyncio).sleep(seconds))

    async def attempts(self, rule):
        """Yield at growing intervals, for longer than any fault lasts, and then fail."""
        deadline = time.monotonic() + 3 * self.timeout
        pause = 0.002
        while time.monotonic() < deadline:
            yield
            await self.sleep(pause)
            pause = min(pause * 1.5, 0.5)
        raise AssertionError(rule)

    async def until(self, condition, rule):
        async for _ in self.attempts(rule):
            if condition():
                return

    def listen(self, consumer, listener):
        consumer.listener = (lambda message: inline(listener(message))) if self._site.is_threaded else listener

    def note(self, message):
        """Record a delivery, and return its key."""
        key = message.jms_type
        deliveries = self.ledger.deliveries
        if key in deliveries and self.is_bundled:  # Other brokers do not promise the flag.
            self.expect(message.jms_redelivered, "a repeat lacks jms_redelivered", key)
        if key not in deliveries and not self.proxy.fired:
            self.expect(key == self.ledger.seeded[len(deliveries)], "deliveries are out of order", key)
        deliveries[key] += 1
        return key

    async def receive(self, consumer, polls=False):
        async for _ in self.attempts("a waiting message was not delivered"):
            message = await call(consumer.receive(0 if polls else 3 * self.timeout))
            if message is not None:
                return message
            # After a fault, the broker may still hold the message for the old connection.
            self.expect(self.proxy.fired, "a poll missed a waiting message")

    async def acknowledge(self, message):
        self.ledger.handled.add(self.note(message))
        await call(message.acknowledge())

    async def send(self, sender, key, *arguments, **options):
        try:
            await call(sender.send(*arguments, type=key, **options))
            self.ledger.sends[key] = CONFIRMED
        except (ConnectionLostError, OperationTimeoutError) as error:
            self.ledger.sends[key] = outcome_of(error)
            if type(error) is not ConnectionLostError:
                raise

    async def send_with_callback(self, producer, key, body="x", **options):
        def on_completion(message, error):
            self.ledger.callbacks.append(key)
            self.ledger.sends.setdefault(key, outcome_of(error))

        await call(producer.send(body, type=key, on_completion=on_completion, **options))
        self.ledger.expected_callbacks.append(key)

    async def forward(self, producer, message):
        """Send a copy in the open transaction, and return its key."""
        origin = self.note(message)
        key = f"{origin}/{self.ledger.deliveries[origin]}"
        self.ledger.is_moving = True
        self.ledger.sends[key] = REFUSED  # Until a commit says otherwise.
        await call(producer.send("x", type=key))
        return key

    async def commit(self, session, keys):
        try:
            await call(session.commit())
            outcome = CONFIRMED
        except jmsish.TransactionRolledBackError:
            outcome = REFUSED
        except jmsish.TransactionInDoubtError:
            outcome = UNKNOWN
        except OperationTimeoutError:
            if not self._allows_timeouts:
                raise
            return await self.commit(session, keys)  # No outcome was given, so the next commit must give the true one.
        self.ledger.record_transaction(keys, outcome)
        return outcome

    async def close_consumers(self, *consumers):
        for consumer in consumers:
            await call(consumer.close())
        await self.until(lambda: "receiver" not in dict(self.proxy.attached), "a closed consumer stays attached")

    # Running

    @contextmanager
    def recording_errors(self):
        try:
            yield
        except AssertionError as error:
            self.expect(False, str(error) or traceback.format_exc(-1))
        except Exception as error:
            _log.info("the program raised", exc_info=True)
            if isinstance(error, jmsish.UnsupportedFeatureError) and not self.proxy.plan:
                self.is_supported = False
            elif not self._is_excused(error):
                self.expect(False, f"a call raised {type(error).__name__}", error)

    def _is_excused(self, error):
        if isinstance(error, jmsish.InvalidClientIDError):
            # The first connect does not wait for the broker to drop a half-open connection.
            return self.proxy.fired and not self._opened
        return isinstance(error, OperationTimeoutError) and self._allows_timeouts

    async def run(self, program):
        url = f"amqp://{HOST}:{self.proxy.broker_port}"
        async with entered(self._api.connect(url, **self._broker.options)) as self._direct_connection:
            self.direct = await call(self._direct_connection.create_session())
            started = time.monotonic()
            with self.recording_errors():
                await program(self)
            for each in self._opened:
                with self.recording_errors():
                    await call(each.close())
            if self._site.is_simulated and not self._allows_timeouts:
                self.expect(time.monotonic() - started < self.timeout / 2, "a call waited for a timeout")
            with self.recording_errors():
                await self.until(lambda: self.proxy.is_idle, "a socket stays open after the close")
            self.expect(len(self.reported) <= self.allowed_reports, "the exception listener was called", self.reported)
            if self.is_supported:
                await self._audit()

    async def _audit(self):
        left = []
        arrived = []
        for patience in (0, self.timeout / 4):  # A real broker may requeue after it has closed the socket.
            left += await self._take_all(self.source, patience)
            arrived += await self._take_all(self.target, patience)
            broken = list(self.ledger.audit(left, arrived, is_undisturbed=not self.proxy.fired))
            if not broken:
                return
        for rule in broken:
            self.expect(False, rule, f"left {left}, arrived {arrived}, told {self.ledger.sends}")

    async def _take_all(self, queue, patience):
        keys = []
        async with entered(await call(self.direct.create_consumer(queue))) as consumer:
            while (message := await call(consumer.receive(patience))) is not None:
                self.expect(message.body in ("x", LARGE), "a damaged message arrived")
                keys.append(message.jms_type)
        return keys
