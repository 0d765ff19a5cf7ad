"""Ends one call of a program early, at a chosen wait, while messages are in flight to the program."""

import asyncio
import dataclasses
import itertools
import signal
import threading
from contextlib import ExitStack, contextmanager
from typing import NamedTuple

import jmsish
from tests.generated.sweep.case import Case, PlannedError, call
from tests.generated.sweep.faults import DOWN, UP
from tests.support.jms.blocking import inline

ENDINGS = {
    "cancel": "the task is cancelled",
    "twice": "the call is cancelled or interrupted, and then its clean-up too",
    "anyio": "an AnyIO scope is cancelled, and with it every later wait",
    "ctrl-c": "a signal handler raises a BaseException",
    "alarm": "a signal handler raises TimeoutError",
    "gevent": "gevent.Timeout; needs python -m gevent.monkey --module tests.generated.sweep",
    "timeout": "the connection's own timeouts expire",
}
ASYNC_ENDINGS = ("cancel", "twice", "anyio", "timeout")
THREADED_ENDINGS = ("ctrl-c", "twice", "alarm", "timeout", "gevent")

# These times only decide which interleaving a case meets. The rules must hold for each.
_MOMENT = 0.01
_SHORT_TIMEOUT = 0.15
_LIVE_MESSAGES = 20


class Interrupt(BaseException):
    """Stands for KeyboardInterrupt, which would end pytest."""


class Ending(NamedTuple):
    """An early end at a call's wait `number`, counted from 1."""

    kind: str
    number: int

    def __str__(self):
        return f"{self.kind}:{self.number}"


class EarlyEndCase(Case):
    """A case in which the program passes one of its calls to `end_early`."""

    def __init__(self, site, broker, proxy, port, ending):
        super().__init__(site, broker, proxy, port)
        self.ending = ending
        self.is_rabbitmq = site.broker.startswith("rabbitmq")
        self.was_hit = False
        self.error = None
        """What the call has raised."""
        self._loop = asyncio.get_running_loop()
        self._stop_at = {ending.number, ending.number + 1} if ending.kind == "twice" else {ending.number}
        self._waits = itertools.count(1)
        self._thrown = None
        self._is_sending = False

    @property
    def plan(self):
        return (self.ending,)

    @property
    def was_cancelled(self):
        return self._thrown is asyncio.CancelledError

    def note(self, message):
        self.ledger.deliveries[message.jms_type] += 1  # The audit checks the order of what takes effect.
        return message.jms_type

    async def end_early(self, connection, function):
        """Return the result of `function`, or None if it raises."""
        if self._site.has_live_sender:
            await self._start_live_sender()
        run = self._run_in_thread if self._site.is_threaded else self._run_in_task
        result = None
        try:
            with self._short_timeouts(connection._core):
                result = await run(connection._driver, function)
        except BaseException as error:
            if not isinstance(error, (PlannedError, jmsish.JMSError, self._thrown or ())):
                raise
            if isinstance(error, jmsish.UnsupportedFeatureError):
                await self.wait_for_live_sender()
                raise
            self.error = error
        finally:
            del connection._driver.wait
            self._resume_later(_MOMENT)
        self.expect(isinstance(self.error, self._thrown or object), "an interrupt was swallowed", repr(self.error))
        return result

    @contextmanager
    def _short_timeouts(self, core):
        options = core.options
        if self.ending.kind == "timeout":
            names = ("request_timeout", "send_timeout", "close_timeout")
            core.options = dataclasses.replace(options, **dict.fromkeys(names, _SHORT_TIMEOUT))
        try:
            yield
        finally:
            core.options = options

    async def _run_in_task(self, driver, function):
        wait = driver.wait
        scope = None
        if self.ending.kind == "anyio":
            import anyio

            scope = anyio.CancelScope()
            if self._site.is_simulated:
                self._loop.expect_busy_waits()

        def cancel():
            if not task.done():
                self._thrown = asyncio.CancelledError
                (scope or task).cancel()

        async def counted_wait(future, deadline):
            if asyncio.current_task() is task and await self._stall(future):
                self._loop.call_soon(cancel)
            return await wait(future, deadline)

        async def run():
            with scope or ExitStack():
                return await function()
            raise asyncio.CancelledError

        driver.wait = counted_wait
        task = asyncio.create_task(run())
        return await task

    async def _run_in_thread(self, driver, function):
        wait = driver.wait
        thread = threading.get_ident()

        def counted_wait(future, deadline):
            if threading.get_ident() != thread or not inline(self._stall(future)):
                return wait(future, deadline)
            driver.flush()
            with self._gevent_timeout() if self.ending.kind == "gevent" else self._signal():
                return wait(future, deadline)

        driver.wait = counted_wait
        return await call(function())

    @contextmanager
    def _gevent_timeout(self):
        import gevent

        try:
            with gevent.Timeout(_MOMENT):
                yield
        except gevent.Timeout:
            self._thrown = gevent.Timeout
            raise

    @contextmanager
    def _signal(self):
        def throw(_, frame):
            # An interrupt outside a wait may end the connection. `test_signal_handlers` covers those.
            if frame.f_code.co_name in ("_wait", "acquire_lock"):
                self._thrown = TimeoutError if self.ending.kind == "alarm" else Interrupt
                raise self._thrown

        # A late SIGURG is harmless, because its default action is to ignore it.
        previous = signal.signal(signal.SIGURG, throw)
        self._later(_MOMENT, signal.pthread_kill, threading.get_ident(), signal.SIGURG)
        try:
            yield
        finally:
            signal.signal(signal.SIGURG, previous)

    async def _stall(self, future):
        """Count a wait, and hold back the broker's frames at the chosen one. Return whether to interrupt it."""
        if future.done() or next(self._waits) not in self._stop_at:
            return False
        if not self.was_hit:
            self.was_hit = True
            connection = self.proxy.connections[-1]
            for end in connection.ends.values():
                end.is_paused = True
            if not self._site.has_live_sender:
                await self.seed(2)
            self._later(0, connection.resume, UP)
            # Some calls complete before they raise, and so need the response.
            self._resume_later(4 * (_SHORT_TIMEOUT if self.ending.kind == "timeout" else _MOMENT))
        return self.ending.kind != "timeout"

    def _later(self, seconds, function, *arguments):
        self._loop.call_soon_threadsafe(self._loop.call_later, seconds, function, *arguments)

    def _resume_later(self, seconds):
        self._later(seconds, self.proxy.connections[-1].resume, DOWN)

    async def _start_live_sender(self):
        session = await call(self._direct_connection.create_session())
        producer = await call(session.create_producer(self.source))
        seeded = self.ledger.seeded
        keys = [f"m{len(seeded) + number}" for number in range(_LIVE_MESSAGES)]
        seeded += keys

        async def send():
            for key in keys:
                await call(producer.send("x", type=key))
                await self.sleep(_MOMENT / 10)
            self._is_sending = False

        self._is_sending = True
        if self._site.is_threaded:
            threading.Thread(target=inline, args=(send(),), daemon=True).start()
        else:
            self._sender = asyncio.create_task(send())

    async def wait_for_live_sender(self):
        await self.until(lambda: not self._is_sending, "the live sender hangs")
