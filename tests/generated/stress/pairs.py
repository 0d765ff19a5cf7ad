"""Run pairs of calls concurrently on one session under adversarial scheduling.

    python -m tests.generated.stress.pairs --api aio --at vm --seeds 1:2000 [--first receive] [--second session.close]

With asyncio, callbacks are shuffled and calls are cancelled at random. With threads, locks get random pauses. Each
call must finish with a documented result, and the session and connection must still close. The queue must then hold
exactly the unconsumed messages, in order, marked as redelivered only if they were delivered.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import faulthandler
import random
import sys
import threading
import time
import traceback
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

import jmsish
from jmsish import AcknowledgeMode, aio
from tests.generated.stress.lock_jitter import lock_jitter
from tests.generated.stress.shuffled_loop import run_shuffled
from tests.generated.stress.tracker import MessageTracker
from tests.support.jms.blocking import Blocking, Running, inline

QUEUE = "q"
HANG_SECONDS = 20
MODES = {
    "auto": {"acknowledge_mode": AcknowledgeMode.AUTO},
    "dups_ok": {"acknowledge_mode": AcknowledgeMode.DUPS_OK},
    "client": {"acknowledge_mode": AcknowledgeMode.CLIENT},
    "transacted": {"transacted": True},
}


class InvariantError(AssertionError):
    """A violated invariant."""


class Case:
    """A randomly configured session and the two calls to run on it."""

    def __init__(self, api: str, at: str, seed: int, first: str | None, second: str | None) -> None:
        self.rng = rng = random.Random(f"{api} {at} {seed}")
        self.api, self.at = api, at
        self.mode = rng.choice(list(MODES))
        self.names = [first or rng.choice(list(CALLS)), second or rng.choice(list(CALLS))]
        self.prefetch = rng.choice([0, 1, 3, 100])
        self.sibling = rng.random() < 0.4
        self.listening = rng.random() < 0.15
        self.count = rng.randint(0, 6)
        self.taken = rng.randint(0, 2)
        self.cancels = [rng.randint(0, 30) if api == "aio" and rng.random() < 0.4 else None for _ in range(2)]
        self.waits = [rng.random() * 0.004 if api == "aio" and rng.random() < 0.1 else None for _ in range(2)]
        self.offset = rng.randint(0, 12)
        self.tracker = MessageTracker(self.mode in ("auto", "dups_ok"), api == "aio")
        self.number = 0
        self.stopped = False
        """No message may be delivered while this is set."""
        self.message: Any = None
        self.finished = False

    def __repr__(self) -> str:
        fields = ("mode", "names", "prefetch", "sibling", "listening", "count", "taken", "cancels", "waits", "offset")
        return ", ".join(f"{name}={getattr(self, name)}" for name in fields)

    @property
    def transacted(self) -> bool:
        return self.mode == "transacted"

    # --- Setup

    async def set_up(self, url: str) -> None:
        self.connection = await self.connect(url)
        feeder = await self.connect(url)
        session = await feeder.create_session()
        producer = await session.create_producer(session.create_queue(QUEUE))
        for number in range(self.count):
            await producer.send(f"m{number}")
            self.tracker.queued.add(f"m{number}")
        await feeder.close()
        self.session = await self.connection.create_session(**MODES[self.mode])
        self.queue = self.session.create_queue(QUEUE)
        self.consumer = await self.session.create_consumer(self.queue, prefetch=self.prefetch)
        if self.sibling:
            self.other = await self.session.create_consumer(self.queue, prefetch=self.prefetch)
        self.producer = await self.session.create_producer(self.queue)
        self.browser = await self.session.create_browser(self.queue)
        for _ in range(min(self.taken, self.count)):
            self.record_delivery(await self.consumer.receive(timeout=5), 0)
        if self.listening:
            self.consumer.listener = self.listen

    async def connect(self, url: str) -> Any:
        return await aio.connect(url) if self.api == "aio" else Blocking(jmsish.connect(url))

    def record_delivery(self, message: Any, started: int) -> None:
        if message is None:
            return
        self.message = message
        self.tracker.received(message.text, started)
        if self.tracker.strict and self.stopped:
            self.tracker.failures.append(f"{message.text} was delivered after a stop or a close")

    async def listen(self, message: Any) -> None:
        started = self.tracker.epoch
        if self.tracker.strict and self.stopped:
            self.tracker.failures.append(f"a listener got {message.text} after a stop or a close")
        if self.api == "aio":
            for _ in range(self.rng.randint(0, 3)):
                await asyncio.sleep(0)
        self.record_delivery(message, started)
        if any(name == "connection.close" and self.is_cancelled(at) for at, name in enumerate(self.names)):
            self.tracker.unknown.add(message.text)  # A cancelled close does not wait for the listener.

    # --- The calls

    def is_cancelled(self, at: int) -> bool:
        return self.cancels[at] is not None or self.waits[at] is not None

    async def call(self, at: int) -> None:
        name = self.names[at]
        if self.api == "aio":
            for _ in range(self.offset if at else 0):
                await asyncio.sleep(0)
        try:
            work = CALLS[name](self)
            if self.waits[at] is not None:
                await asyncio.wait_for(work, self.waits[at])
            else:
                await work
        except TimeoutError, asyncio.CancelledError:
            if self.cancels[at] is None and self.waits[at] is None:
                raise
        except jmsish.JMSError as error:
            if not self.allows(at, error):
                raise

    def allows(self, at: int, error: jmsish.JMSError) -> bool:
        name, other = self.names[at], self.names[1 - at]
        if name in CLOSES:
            return False
        if isinstance(error, jmsish.ConcurrencyError):
            return other not in {"stop", "start", "browser.close", "consumer.close", "producer.close"} or self.listens
        if isinstance(error, jmsish.IllegalStateError):
            return (
                self.finished or other in CLOSES or self.listens or (name in ("commit", "rollback")) != self.transacted
            )
        return False

    @property
    def listens(self) -> bool:
        return self.listening or "listener" in self.names or "no listener" in self.names

    # --- Shutdown and audit

    async def close(self) -> None:
        self.finished = True
        batch = self.tracker.begin_settle()
        await self.session.close()
        self.stopped = True
        self.tracker.finish_settle(batch, False)
        await self.connection.close()

    def audit(self, broker: jmsish.EmbeddedBroker) -> list[str]:
        failures, tracker = list(self.tracker.failures), self.tracker
        view = broker.queue(QUEUE)
        deadline = time.monotonic() + 5
        while broker.queue(QUEUE).acquired and time.monotonic() < deadline:
            threading.Event().wait(0.001)
        view = broker.queue(QUEUE)
        if view.acquired:
            failures.append(f"{view.acquired} messages are still acquired")
        messages = list(view.messages(acquired=True))
        texts = [message.get_body(str) for message in messages]
        if len(texts) != len(set(texts)):
            failures.append(f"duplicates: {texts}")
        uncertain = tracker.in_doubt | tracker.unknown
        failures += [f"{text} is lost: {texts}" for text in tracker.queued - uncertain if text not in texts]
        failures += [f"{text} should not be queued: {texts}" for text in tracker.removed - uncertain if text in texts]
        failures += [f"{text} is queued but was never sent" for text in texts if text not in tracker.queued | uncertain]
        old = [text for text in texts if text[0] == "m"]
        if old != sorted(old):
            failures.append(f"out of order: {texts}")
        for message, text in zip(messages, texts, strict=True):
            if text not in tracker.delivered | uncertain and (message.delivery_count > 1 or message.jms_redelivered):
                failures.append(f"{text} is marked as redelivered but was never delivered")
        return failures


Call = Callable[[Case], Coroutine[Any, Any, None]]


def receiving(action: Callable[[Case], Awaitable[Any]]) -> Call:
    async def call(case: Case) -> None:
        started = case.tracker.epoch
        case.record_delivery(await action(case), started)

    return call


def closing(action: Callable[[Case], Awaitable[Any]], ends_session: bool = True) -> Call:
    """Wrap a close call. With `ends_session`, it also undoes unsettled work and stops delivery."""

    async def call(case: Case) -> None:
        if not ends_session:
            await action(case)
            return
        batch = case.tracker.begin_settle()
        try:
            await action(case)
        except BaseException:
            case.tracker.finish_settle(batch, None)
            raise
        case.tracker.finish_settle(batch, False)
        case.stopped = True

    return call


def settling(action: Callable[[Case], Awaitable[Any]], applies: bool) -> Call:
    async def call(case: Case) -> None:
        batch = case.tracker.begin_settle()
        try:
            await action(case)
        except jmsish.IllegalStateError, jmsish.ConcurrencyError:
            case.tracker.cancel_settle(batch) if not case.finished else case.tracker.finish_settle(batch, None)
            raise
        except BaseException:
            case.tracker.finish_settle(batch, None)
            raise
        case.tracker.finish_settle(batch, applies)

    return call


async def body(case: Case) -> None:
    started = case.tracker.epoch
    text = await case.consumer.receive_body(str, timeout=0.01)
    if text is not None:
        case.tracker.received(text, started)
        if case.tracker.strict and case.stopped:
            case.tracker.failures.append(f"{text} was delivered after a stop or a close")


async def iterate(case: Case) -> None:
    started = case.tracker.epoch
    async for message in case.consumer:
        case.record_delivery(message, started)
        return


async def send(case: Case, **arguments: Any) -> None:
    case.number += 1
    text = f"s{case.number}"
    started = case.tracker.epoch
    case.tracker.in_doubt.add(text)
    try:
        await case.producer.send(text, **arguments)
    except jmsish.IllegalStateError, jmsish.ConcurrencyError:
        case.tracker.in_doubt.discard(text)
        case.tracker.removed.add(text)
        raise
    case.tracker.in_doubt.discard(text)
    case.tracker.sent(text, case.transacted, started)


async def send_with_completion(case: Case) -> None:
    case.number += 1
    text = f"s{case.number}"
    case.tracker.in_doubt.add(text)

    def completed(message: Any, error: Any) -> None:
        if error is not None:
            case.tracker.failures.append(f"the completion of {text} failed with {error!r}")

    await case.producer.send(text, on_completion=completed)


async def browse(case: Case) -> None:
    async for message in case.browser:
        assert message.text[0] in "ms"


async def acknowledge(case: Case) -> None:
    message = case.message
    if message is not None and case.mode == "client":
        await settling(lambda _: message.acknowledge(), True)(case)


async def recover(case: Case) -> None:
    if case.mode == "client":
        await settling(lambda case: case.session.recover(), False)(case)
    elif not case.transacted:
        await case.session.recover()


async def stop(case: Case) -> None:
    await case.connection.stop()
    if "start" not in case.names:
        case.stopped = True


async def listener(case: Case) -> None:
    case.consumer.listener = case.listen


async def no_listener(case: Case) -> None:
    case.consumer.listener = None


async def temporary(case: Case) -> None:
    queue = await case.session.create_temporary_queue()
    with contextlib.suppress(jmsish.IllegalStateError):
        await queue.delete()


async def another_session(case: Case) -> None:
    session = await case.connection.create_session(transacted=case.rng.random() < 0.5)
    await session.close()


CALLS: dict[str, Call] = {
    "receive": receiving(lambda case: case.consumer.receive(timeout=0.01)),
    "receive without timeout": receiving(lambda case: case.consumer.receive()),
    "receive_no_wait": receiving(lambda case: case.consumer.receive_no_wait()),
    "receive on sibling": receiving(lambda case: (case.other if case.sibling else case.consumer).receive(timeout=0.01)),
    "receive_body": body,
    "iterate": iterate,
    "send": send,
    "send non-persistent": lambda case: send(case, delivery_mode=jmsish.DeliveryMode.NON_PERSISTENT),
    "send with completion": send_with_completion,
    "commit": settling(lambda case: case.session.commit(), True),
    "rollback": settling(lambda case: case.session.rollback(), False),
    "recover": recover,
    "acknowledge": acknowledge,
    "browse": browse,
    "browser.close": lambda case: case.browser.close(),
    "consumer.close": closing(lambda case: case.consumer.close(), ends_session=False),
    "producer.close": lambda case: case.producer.close(),
    "session.close": closing(lambda case: case.session.close()),
    "connection.close": closing(lambda case: case.connection.close()),
    "stop": stop,
    "start": lambda case: case.connection.start(),
    "listener": listener,
    "no listener": no_listener,
    "create_consumer": lambda case: case.session.create_consumer(case.queue),
    "create_producer": lambda case: case.session.create_producer(case.queue),
    "temporary queue": temporary,
    "another session": another_session,
}
CLOSES = {"browser.close", "consumer.close", "producer.close", "session.close", "connection.close"}


async def with_tasks(case: Case, url: str) -> None:
    await case.set_up(url)
    tasks = [asyncio.create_task(case.call(at), name=case.names[at]) for at in (0, 1)]

    async def cancel(at: int) -> None:
        for _ in range(case.cancels[at] or 0):
            await asyncio.sleep(0)
        tasks[at].cancel()

    cancelling = [asyncio.create_task(cancel(at)) for at in (0, 1) if case.cancels[at] is not None]
    await asyncio.wait(
        tasks, timeout=0.02 if "receive without timeout" in case.names or "iterate" in case.names else HANG_SECONDS
    )
    await case.close()
    _, late = await asyncio.wait(tasks, timeout=HANG_SECONDS)
    if late:
        stacks = "\n".join(f"{item}" for item in late)
        raise InvariantError(f"calls still running after close: {stacks}")
    for task in [*tasks, *cancelling]:
        if not task.cancelled():
            await task
    for _ in range(20):
        await asyncio.sleep(0)
    left = [task for task in asyncio.all_tasks() if task is not asyncio.current_task()]
    if left:
        raise InvariantError(f"tasks still running after close: {left}")


def with_threads(case: Case, url: str) -> None:
    inline(case.set_up(url))
    threads = [Running(case.call(at), case.names[at]) for at in (0, 1)]
    deadline = time.monotonic() + (
        0.02 if "receive without timeout" in case.names or "iterate" in case.names else HANG_SECONDS
    )
    while not all(thread.done() for thread in threads) and time.monotonic() < deadline:
        threading.Event().wait(0.001)
    inline(case.close())
    for thread in threads:
        thread._result.result(HANG_SECONDS)


def play(api: str, at: str, seed: int, first: str | None = None, second: str | None = None) -> tuple[Case, list[str]]:
    case = Case(api, at, seed, first, second)
    try:
        with jmsish.EmbeddedBroker(config={"queues": {QUEUE: {"max_delivery_attempts": 0}}}) as broker:
            url = broker.url if at == "vm" else f"amqp://127.0.0.1:{broker.listen().port}"
            if api == "aio":
                run_shuffled(seed, lambda: with_tasks(case, url), case.rng.random() * 0.5)
            else:
                with lock_jitter(case.rng):
                    with_threads(case, url)
            return case, case.audit(broker)
    except BaseException as error:
        if isinstance(error, KeyboardInterrupt):
            raise
        return case, ["".join(traceback.format_exception(error))]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--api", choices=["aio", "threads"], default="aio")
    parser.add_argument("--at", choices=["vm", "tcp"], default="vm")
    parser.add_argument("--seeds", default="1:1000")
    parser.add_argument("--first", choices=CALLS)
    parser.add_argument("--second", choices=CALLS)
    parser.add_argument("--keep-going", action="store_true", help="continue after a failure")
    args = parser.parse_args()
    found = 0
    started = time.monotonic()
    first, last = map(int, args.seeds.split(":"))
    for seed in range(first, last):
        faulthandler.dump_traceback_later(4 * HANG_SECONDS, exit=True)
        case, failures = play(args.api, args.at, seed, args.first, args.second)
        if failures:
            found += 1
            print(f"seed {seed}: {case}\n  " + "\n  ".join(failures[:5]), flush=True)
            if not args.keep_going:
                sys.exit(1)
    print(f"{last - first} pairs, {found} failures, {time.monotonic() - started:.0f} s")
    sys.exit(bool(found))


if __name__ == "__main__":
    main()
