"""Chooses the faults for a program, and runs each case in a simulation or on sockets."""

import asyncio
import itertools
import logging
import random
import threading
from concurrent.futures import Future
from contextlib import contextmanager
from dataclasses import dataclass
from urllib.parse import urlsplit

import jmsish
from tests.generated.sweep.case import Case, PlannedError
from tests.generated.sweep.faults import DOWN, HOST, KINDS, UP, Fault, Proxy
from tests.generated.sweep.programs import ONLY_BUNDLED, ONLY_THREADED, PROGRAMS
from tests.generated.sweep.simulation import SimulatedBroker, simulate
from tests.support.jms.blocking import inline

MODES = {
    "batched": "simulated; the frames in flight arrive together",
    "split": "simulated; frames arrive one by one",
    "threads": "the threaded API on sockets",
    "asyncio": "the asyncio API on sockets",
}
EMULATED = ("artemis", "activemq", "broker-j", "rabbitmq")

_QUEUES = {"plain.0": {}, "plain.1": {}, "plain.2": {}, "full.2": {"max_messages": 1, "overflow": "reject"}}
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


@dataclass(frozen=True)
class Site:
    """Where cases run. Without a `real` broker, the bundled one emulates the product that `broker` names."""

    mode: str
    broker: str = "bundled"
    engine: str | None = None
    real: RealBroker | None = None
    timeout: float = 20.0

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

    def run(self, name, plan=()):
        """Run a program with the faults of `plan`, and return the finished `Case`."""
        settings = {"config": {"queues": _QUEUES}, "profile": None if self.broker == "bundled" else self.broker}
        with _logged_exceptions() as logged:
            if self.is_simulated:
                case = simulate(self._run_simulated(PROGRAMS[name], plan, settings), splits=self.mode == "split")
            elif self.real is not None:
                case = asyncio.run(self._run_on_sockets(PROGRAMS[name], plan, self.real, self.real.port))
            else:
                with jmsish.EmbeddedBroker(**settings) as broker:
                    port = broker.listen(HOST, 0).port
                    case = asyncio.run(self._run_on_sockets(PROGRAMS[name], plan, _BundledQueues(), port))
        case.expect(not logged, "an internal error was logged", logged)
        return case

    async def _run_simulated(self, program, plan, settings):
        proxy = Proxy(SimulatedBroker(**settings).port, plan, self.timeout)
        case = Case(self, _BundledQueues(), proxy, asyncio.get_running_loop().listen(proxy.accept))
        await self._watch(case, program)
        return case

    async def _run_on_sockets(self, program, plan, broker, port):
        proxy = Proxy(port, plan, self.timeout)
        async with await asyncio.get_running_loop().create_server(proxy.accept, HOST, 0) as server:
            case = Case(self, broker, proxy, server.sockets[0].getsockname()[1])
            await self._watch(case, program)
            proxy.close()
        return case

    async def _watch(self, case, program):
        running = _start_thread(case.run(program)) if self.is_threaded else asyncio.create_task(case.run(program))
        await asyncio.wait([running], timeout=10 * self.timeout)
        case.expect(running.done(), "the program hangs")
        if running.done():
            running.result()


def _start_thread(coroutine):
    """Run a threaded program. An executor would keep the process alive if it hangs."""
    result = Future()

    def run():
        try:
            result.set_result(inline(coroutine))
        except Exception as error:
            result.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return asyncio.wrap_future(result)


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


def describe_problems(site, name, cases):
    """Return a text for each broken rule, with the arguments that repeat its first case."""
    broken = {}
    for case in cases:
        for rule, detail in case.problems.items():
            broken.setdefault(rule, []).append((case.proxy.plan, detail))
    texts = []
    for rule, failures in broken.items():
        plan, detail = failures[0]
        broker = f"--{'real' if site.real else 'brokers'} {site.broker}"
        arguments = f"--only {name} --modes {site.mode} {broker} --plan {' '.join(map(str, plan))}"
        texts.append(f"{len(failures)} x {rule}: {arguments}\n    {detail}".rstrip())
    return texts
