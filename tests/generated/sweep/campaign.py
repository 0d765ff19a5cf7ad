"""Chooses the faults for a program, and runs each case in a simulation or on sockets."""

import asyncio
import itertools
import logging
import queue
import random
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple
from urllib.parse import urlsplit

import jmsish
from tests.generated.sweep.case import Case, PlannedError
from tests.generated.sweep.early_programs import EARLY_PROGRAMS
from tests.generated.sweep.endings import ASYNC_ENDINGS, THREADED_ENDINGS, EarlyEndCase, Ending
from tests.generated.sweep.faults import DOWN, HOST, KINDS, UP, Fault, Proxy
from tests.generated.sweep.programs import ONLY_BUNDLED, ONLY_RABBITMQ, ONLY_THREADED, PROGRAMS
from tests.generated.sweep.simulation import SimulatedBroker, simulate
from tests.support.jms.blocking import inline
from tests.support.rabbitmq_4_3 import scripted_4_3

MODES = {
    "batched": "simulated; the frames in flight arrive together",
    "split": "simulated; frames arrive one by one",
    "threads": "the threaded API on sockets",
    "asyncio": "the asyncio API on sockets",
}
EMULATED = ("artemis", "activemq", "broker-j", "rabbitmq")
SCRIPTED = "rabbitmq-4.3"
"""The emulation of RabbitMQ, with the script for that release."""

_QUEUES = {"plain.0": {}, "plain.1": {}, "plain.2": {}, "full.2": {"max_messages": 1, "overflow": "reject"}}
_MAX_WAITS = 15  # A browser can follow a live sender for longer.
_HANDSHAKE_FRAMES = 3  # The first fault has already hit these in every way.


class _BundledQueues:
    options = {}

    def __init__(self):
        self._numbers = itertools.count()

    def create_queue(self, behaviour="plain"):
        return jmsish.Queue(f"{behaviour}.{next(self._numbers)}")


class RealBroker:
    """Adapts a launcher from `tests.interop.brokers`."""

    def __init__(self, server, **options):
        url = urlsplit(server.url)
        self.port = url.port
        self.options = {"username": url.username, "password": url.password, **options}
        self.create_queue = server.create_queue


class _Run(NamedTuple):
    program: Callable
    plan: tuple
    create_case: Callable
    gets_signals: bool = False


@dataclass(frozen=True)
class Site:
    """Where cases run. Without a `real` broker, the bundled one emulates the product that `broker` names."""

    mode: str
    broker: str = "bundled"
    engine: str | None = None
    real: RealBroker | None = None
    timeout: float = 20.0
    has_live_sender: bool = False

    @property
    def is_simulated(self):
        return self.mode in ("batched", "split")

    @property
    def is_threaded(self):
        return self.mode == "threads"

    @property
    def kinds(self):
        """The faults that take no real time to speak of."""
        return tuple(KINDS) if self.is_simulated else ("cut", "after", "half")

    @property
    def endings(self):
        return THREADED_ENDINGS if self.is_threaded else ASYNC_ENDINGS

    def run(self, name, plan=()):
        """Run a program with the faults of `plan`, and return the finished `Case`."""
        return self._run(_Run(PROGRAMS[name], plan, partial(Case, self)))

    def end_early(self, name, ending):
        """Run a program whose call meets `ending`, and return the finished `EarlyEndCase`."""
        return self._run(_Run(EARLY_PROGRAMS[name], (), partial(EarlyEndCase, self, ending=ending), gets_signals=True))

    def _run(self, run):
        profile = {"bundled": None, SCRIPTED: "rabbitmq"}.get(self.broker, self.broker)
        settings = {"config": {"queues": _QUEUES}, "profile": profile}
        with _logged_exceptions() as logged, scripted_4_3() if self.broker == SCRIPTED else nullcontext():
            if self.is_simulated:
                case = simulate(self._run_simulated(run, settings), splits=self.mode == "split")
            elif self.real is not None:
                case = self._run_on_sockets(run, self.real, self.real.port)
            else:
                with jmsish.EmbeddedBroker(**settings) as broker:
                    case = self._run_on_sockets(run, _BundledQueues(), broker.listen(HOST, 0).port)
        case.expect(not logged, "an internal error was logged", logged)
        return case

    async def _run_simulated(self, run, settings):
        proxy = Proxy(SimulatedBroker(**settings).port, run.plan, self.timeout)
        case = run.create_case(_BundledQueues(), proxy, asyncio.get_running_loop().listen(proxy.accept))
        await self._watch(case, asyncio.create_task(case.run(run.program)))
        return case

    def _run_on_sockets(self, run, broker, port):
        async def serve(start):
            proxy = Proxy(port, run.plan, self.timeout)
            async with await asyncio.get_running_loop().create_server(proxy.accept, HOST, 0) as server:
                case = run.create_case(broker, proxy, server.sockets[0].getsockname()[1])
                await self._watch(case, start(case.run(run.program)))
                proxy.close()
            return case

        if not self.is_threaded:
            return asyncio.run(serve(asyncio.create_task))
        if not run.gets_signals:
            return asyncio.run(serve(partial(_run_threaded, _start_daemon)))
        # Only the main thread gets signals, so the proxy takes the other thread.
        programs = queue.Queue()
        with ThreadPoolExecutor(1) as executor:
            serving = executor.submit(asyncio.run, serve(partial(_run_threaded, programs.put)))
            serving.add_done_callback(lambda _: programs.put(serving.result))
            programs.get()()
            return serving.result()

    async def _watch(self, case, running):
        await asyncio.wait([running], timeout=10 * self.timeout)
        case.expect(running.done(), "the program hangs")
        if running.done():
            running.result()


def _start_daemon(function):
    """An executor would keep the process alive if the program hangs."""
    threading.Thread(target=function, daemon=True).start()


def _run_threaded(start, coroutine):
    """Pass a threaded program to `start`, and return a future of its result."""
    result = Future()
    wrapped = asyncio.wrap_future(result)

    def run():
        try:
            result.set_result(inline(coroutine))
        except Exception as error:
            result.set_exception(error)

    start(run)
    # Under gevent, `wrap_future` takes the program's greenlet for the loop's own thread, and does not wake the loop.
    loop = asyncio.get_running_loop()
    result.add_done_callback(lambda _: loop.is_closed() or loop.call_soon_threadsafe(lambda: None))
    return wrapped


@contextmanager
def _logged_exceptions():
    logged = []

    class Handler(logging.Handler):
        def emit(self, record):
            if record.exc_info and not isinstance(record.exc_info[1], (jmsish.JMSError, PlannedError)):
                logged.append(self.format(record))

    handler = Handler(logging.WARNING)
    logging.root.addHandler(handler)
    try:
        yield logged
    finally:
        logging.root.removeHandler(handler)


def _list_faults(connection, kinds, skipped=0):
    frames = [(way, number + 1) for way in (UP, DOWN) for number in range(skipped, connection.counts[way])]
    return [Fault(kind, *frame) for kind in kinds for frame in frames]


def sweep(site, name, *, kinds=None, every=1, second_faults=2, seed=0):
    """Yield the finished cases of a program, or none if the broker lacks a feature that it needs.

    The first case has no fault, and counts the frames. Of the faults at these frames, a random one in `every` is tried.
    Each cut is then combined with `second_faults` random faults on the next connection.
    """
    if name in ONLY_BUNDLED and site.broker != "bundled":
        return
    if name in ONLY_RABBITMQ and not site.broker.startswith("rabbitmq"):
        return
    if name in ONLY_THREADED and not site.is_threaded:
        return
    control = site.run(name)
    if not control.is_supported and site.broker != "bundled":
        return
    control.expect(control.is_supported, "the bundled broker lacks a feature")
    yield control
    kinds = kinds or site.kinds
    chance = random.Random(f"{seed} {name} {site.mode} {site.broker}")
    for first in _list_faults(control.proxy.connections[0], kinds):
        if chance.randrange(every):
            continue
        case = site.run(name, (first,))
        yield case
        if first.kind == "cut" and len(case.proxy.connections) > 1:
            seconds = _list_faults(case.proxy.connections[1], kinds, _HANDSHAKE_FRAMES)
            for second in chance.sample(seconds, min(second_faults, len(seconds))):
                yield site.run(name, (first, second))


def sweep_endings(site, name, *, endings, every=1, seed=0):
    """Yield a finished case for each wait of a program's call, with a random one in `every` of the endings."""
    chance = random.Random(f"{seed} {name} {site.mode} {site.broker}")
    for kind in endings:
        if kind not in site.endings or chance.randrange(every):
            continue
        for number in range(1, _MAX_WAITS + 1):
            case = site.end_early(name, Ending(kind, number))
            if not case.is_supported and site.broker != "bundled":
                return
            case.expect(case.is_supported, "the bundled broker lacks a feature")
            yield case
            if not case.was_hit:
                break


def describe_problems(site, name, cases):
    """Return a text for each broken rule, with the arguments that repeat its first case."""
    broken = {}
    for case in cases:
        for rule, detail in case.problems.items():
            broken.setdefault(rule, []).append((case.plan, detail))
    texts = []
    for rule, failures in broken.items():
        plan, detail = failures[0]
        broker = f"--{'real' if site.real else 'brokers'} {site.broker}"
        broker += " --live" if site.has_live_sender else ""
        arguments = f"--only {name} --modes {site.mode} {broker} --plan {' '.join(map(str, plan))}"
        texts.append(f"{len(failures)} x {rule}: {arguments}\n    {detail}".rstrip())
    return texts
