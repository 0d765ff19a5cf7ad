"""Workers whose handler waits 20 ms, beside Qpid JMS, Celery, Dramatiq and FastStream, on a delayed network.

    wait      the rate with a backlog: transacted beside Qpid JMS on Artemis, and beside the others on classic queues
    shared    the same with batch_size="shared", its latency and its memory, on Artemis and the bundled broker
    ordered   the same in order, for 1,000 random message groups
    mixed     120 messages arrive each second and 2% take 1 s; the time until the others' handlers start
    empty     the rate of an empty handler at concurrency=1, which needs --baseline

The brokers have default settings. The method is that of `forwarding`. Needs Linux; `tox -e bench` installs the
peers.
"""

import sys
import tempfile
import time
from contextlib import ExitStack
from dataclasses import asdict, replace
from pathlib import Path
from statistics import median

from tests.bench import programs, report
from tests.bench.clients import forwarders
from tests.bench.forwarding import Bench, Contender, start_artemis_and_java
from tests.interop import brokers
from tests.support.delay_proxy import delayed_port

HANDLER = {"handler_seconds": 0.02}
START_UP_SECONDS = 6
PEERS = {
    "dramatiq": [(64, {}), *((count, {"pool": "gevent", "processes": 2}) for count in (128, 256))],
    "faststream": [(count, {"loop": "uvloop"}) for count in (64, 128)],
    "celery": [(32, {}), (32, {"pool": "threads"})],
}


def start_broker(stack, name):
    if name == "bundled":
        return Bench(stack, "Bundled broker", stack.enter_context(programs.bundled_broker())[0])
    if name == "artemis":
        return start_artemis_and_java(stack, persistent=True)
    server = stack.enter_context(brokers.RabbitMQ(Path(stack.enter_context(tempfile.TemporaryDirectory()))))
    server.queue_type = name
    return Bench(stack, f"{server.title}, {name} queues", server.url, server.declare_queue)


def worker(library, concurrency, work=HANDLER, folder=None):
    return Contender(library, 1, options={"concurrency": concurrency}, work=work, folder=folder)


def candidates_of(peer, concurrency):
    """Return a peer with each of the settings from which its best is chosen."""
    if peer == "qpid-jms":
        return [worker(peer, concurrency)]
    return [Contender(peer, count, options=options, work=HANDLER) for count, options in PEERS[peer]]


def compare_rates(bench, port, candidates, options, reference=None):
    """Measure the best of each list of candidates, and return a table of their rates as ratios to the best peer."""
    contenders = [max(each, key=lambda one: bench.size(one, port, options.seconds)) for each in candidates]
    for _ in range(options.repeat):
        for contender in contenders:
            bench.measure(contender, port)
    peers = [each for each in contenders if not each.library.startswith("jmsish")]
    reference = reference or max(peers or contenders[-1:], key=lambda each: median(each.rates))
    rows = []
    for each in contenders:
        ratios = [ours / theirs for ours, theirs in zip(each.rates, reference.rates, strict=True)]
        cpu, order = report.figure(median(each.cpu_us)), "yes" if each.in_order else "no"
        rows.append([each.title, report.spread(each.rates), report.spread(ratios), cpu, order])
    return contenders, ["Messages per second", "Ratio", "CPU µs", "In order"], rows


def compare_shared_commits(bench, port, peers, concurrency, options):
    """The ratios are to Qpid JMS with a commit for each message, or else to the default `aio.Worker`."""

    def contender(library, batch_size, **work):
        return Contender(library, batch_size, options={"concurrency": concurrency}, work=HANDLER | work)

    contenders = [contender(peer, batch_size) for peer in peers for batch_size in (1, 10)]
    for library in ("jmsish_aio", "jmsish"):
        contenders += [contender(library, 1), contender(library, "shared")]
        contenders.append(contender(library, "shared", has_observer=True))
    _, headings, rows = compare_rates(bench, port, [[each] for each in contenders], options, contenders[0])
    for each, row in zip(contenders, rows, strict=True):
        timed = Contender(each.library, each.setting, each.count, options=each.options)
        timed.work = each.work | {"reports_latency": True}  # in a run of its own, since it costs time
        bench.measure(timed, port)
        each.latencies = timed.latencies
        figures = [1000 * seconds for seconds in timed.latencies[0]] + [median(each.megabytes)]
        row[-1:] = map(report.figure, figures)
    return contenders, [*headings[:-1], "p50 ms", "p99 ms", "MB"], rows


def compare_waits(bench, port, contenders, options):
    total, waits = max(round(10 * options.seconds * forwarders.ARRIVAL_RATE), 20), [[] for _ in contenders]
    for _ in range(options.repeat):
        for contender, percentiles in zip(contenders, waits, strict=True):
            job = replace(bench.create_job(contender, port, total), arrivals_from=time.monotonic() + START_UP_SECONDS)
            with bench.start(job, contender.folder) as process:
                seconds = [float(process.stdout.readline()) for _ in range(total - total // forwarders.SLOW_EVERY)]
                if sorted(bench.receive_numbers(job)) != list(range(total)):
                    raise SystemExit(f"{contender.title} lost or duplicated messages")
            percentiles.append(1000 * report.percentile(seconds, 0.99))
    rows = [[each.title, report.spread(percentiles)] for each, percentiles in zip(contenders, waits, strict=True)]
    return contenders, ["Wait in ms, 99th percentile"], rows


def measure(work, bench, port, peers, baseline, options):
    many = options.concurrency[0]
    if work == "wait":
        folders = [None, baseline] if baseline else [None]
        candidates = [[worker(library, many, folder=each)] for library in ("jmsish_aio", "jmsish") for each in folders]
        candidates += [[worker("jmsish", count)] for count in options.concurrency[1:]]
        return compare_rates(bench, port, candidates + [candidates_of(peer, many) for peer in peers], options)
    if work == "shared":
        return compare_shared_commits(bench, port, peers, many, options)
    if work == "ordered":  # without a shared consumer, only concurrency=1 keeps the order on RabbitMQ
        grouped = {**HANDLER, "groups": 1000}
        return compare_rates(
            bench, port, [[worker("jmsish_aio", n, grouped, f)] for n, f in ((many, None), (1, baseline))], options
        )
    if work == "empty":
        return compare_rates(bench, port, [[worker("jmsish", 1, {}, folder)] for folder in (None, baseline)], options)
    few = min(many, 32)
    contenders = [worker("jmsish_aio", few), *[worker("jmsish_aio", few, folder=baseline)] * bool(baseline)]
    contenders += [candidates_of(peer, few)[0] for peer in peers if peer in ("dramatiq", "faststream")]
    return compare_waits(bench, port, contenders, options)


def add_arguments(parser):
    brokers_at, works = ("classic", "quorum", "artemis", "bundled"), ("wait", "shared", "ordered", "mixed", "empty")
    parser.add_argument(
        "--at", nargs="+", choices=brokers_at, default=brokers_at[:3], help="classic and quorum are RabbitMQ"
    )
    parser.add_argument("--only", nargs="+", choices=works, default=works, help="the kinds of work")
    parser.add_argument(
        "--concurrency", type=int, nargs="+", default=[200, 50], help="with a backlog; further values add a `Worker`"
    )
    parser.add_argument("--peers", nargs="+", choices=PEERS, default=list(PEERS), help="on classic queues")
    parser.add_argument("--warm-up", type=float, default=120, help="seconds of load for Artemis and Qpid JMS")
    parser.add_argument("--delay", type=float, default=5, help="milliseconds each way")
    parser.add_argument(
        "--seconds", type=float, default=2.0, help="the measured part of a run; ten times that for mixed"
    )
    parser.add_argument("--repeat", type=int, default=5, help="runs of each contender")
    parser.add_argument("--baseline", metavar="CHECKOUT", help="another version of jmsish to compare with")
    parser.add_argument("--json", metavar="FILE", help="record every run")


def run(options):
    print(report.machine())
    results = {}
    for name in options.at:
        with ExitStack() as stack:
            bench = start_broker(stack, name)
            port = stack.enter_context(delayed_port(bench.port, options.delay / 1000)) if options.delay else bench.port
            baseline = options.baseline and stack.enter_context(programs.package_from(options.baseline))
            if name == "artemis":
                rates = bench.warm_up(worker("qpid-jms", options.concurrency[0]), port, options.warm_up)
                print("Qpid JMS during the warm-up, per second:", "; ".join(map(report.figure, rates)), flush=True)
            peers = {"artemis": ["qpid-jms"], "classic": options.peers}.get(name, [])
            for work in options.only:
                if (work == "empty" and not baseline) or (work == "shared" and name not in ("artemis", "bundled")):
                    continue
                heading = f"{bench.title}: {work}"
                print(f"measuring: {heading}", file=sys.stderr, flush=True)
                contenders, headings, rows = measure(work, bench, port, peers, baseline, options)
                print("\n" + report.table([heading, *headings], rows), flush=True)
                results[heading] = [asdict(each) for each in contenders]
    report.write_json(options.json, results)
