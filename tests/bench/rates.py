"""Rate, CPU time and latency of several clients on the same workloads.

Each client is warmed up on a workload until it stops getting faster. The clients then take turns, so that other load
affects them equally, and ratios are computed per round.
"""

import uuid
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from importlib.util import find_spec
from statistics import median
from urllib.parse import urlsplit

from tests.bench import programs, report
from tests.bench.clients.profilers import PROFILERS
from tests.bench.clients.protocol import BATCH, SMALL
from tests.interop import fetch
from tests.support.delay_proxy import delayed_port

# A client is steady after this many runs that neither beat its best rate by TOLERANCE nor spend that share in the JIT.
STEADY_RUNS = 3
TOLERANCE = 0.05
MAX_QUEUED_MESSAGES = 100_000
MAX_QUEUED_BYTES = 150_000_000


@dataclass(frozen=True)
class Workload:
    title: str
    method: str
    consumes: int = 0
    produces: int = 0
    size: int = SMALL
    targets: dict = field(default_factory=dict)
    """The rate to reach, as a multiple of each peer's."""
    circulates: int = 0
    """How many messages stay in the queue, because the client replaces each one that it takes."""

    @property
    def max_count(self):
        return min(MAX_QUEUED_MESSAGES, MAX_QUEUED_BYTES // self.size) // max(self.consumes, 1)


WORKLOADS = {
    "async_send": Workload("asynchronous send", "async_send", produces=1, targets={"proton": 5}),
    "completion_send": Workload("send with completion", "completion_send", produces=1),
    "receive": Workload("streaming receive", "receive", consumes=1, targets={"proton": 8}),
    "sync_send": Workload("synchronous send", "sync_send", produces=1, targets={"proton": 3}),
    "transacted_single": Workload("1 in + 1 out + commit", "transacted_single", 1, 1),
    "transacted": Workload("10 in + 10 out + commit", "transacted", BATCH, BATCH, targets={"proton": 6}),
    "rollback": Workload("rollback, then commit", "transacted_retry", circulates=1),
    "rollback_100": Workload("rollback, then commit, 100 prefetched", "transacted_retry", circulates=100),
    "request_reply": Workload("request and reply", "request_reply"),
    "send_10k": Workload("synchronous send, 10 kB", "sync_send", produces=1, size=10_000),
    "receive_10k": Workload("streaming receive, 10 kB", "receive", consumes=1, size=10_000),
    "send_1m": Workload("synchronous send, 1 MB", "sync_send", produces=1, size=1_000_000),
    "receive_1m": Workload("streaming receive, 1 MB", "receive", consumes=1, size=1_000_000),
}

# Each client's module in `clients`, and the package that it needs.
PYTHON_CLIENTS = {
    "jmsish": ("jmsish_sync", "jmsish"),
    "asyncio": ("jmsish_aio", "jmsish"),
    "uvloop": ("jmsish_uvloop", "uvloop"),
    "proton-engine": ("jmsish_proton", "proton"),
    "presettled": ("jmsish_presettled", "jmsish"),
    "proton": ("proton_python", "proton"),
    "proton-examples": ("proton_examples", "proton"),
    "stomp.py": ("stomp_python", "stomp"),
    "raw": ("raw_frames", "jmsish"),
    "echo": ("socket_echo", "socket"),
}
LIMITED_TO = {
    # Proton keeps its prefetched messages at a rollback, so they would overtake the failed one.
    "proton": [name for name in WORKLOADS if name != "rollback_100"],
    "presettled": ["transacted_single", "transacted"],
    "proton-examples": ["transacted"],
    "stomp.py": ["sync_send"],
    "raw": ["sync_send", "transacted_single", "transacted", "request_reply"],
    "echo": ["sync_send"],
}
TITLES = {
    "tcp": "Bundled broker over TCP",
    "vm": "Embedded broker over vm:// (CPU time includes the broker)",
    "artemis": "Artemis without persistence, over TCP",
}


@dataclass
class Contender:
    """A measured client. Its helper fills and empties queues and responds to requests, and is not timed."""

    client: programs.Client
    helper: programs.Client
    broker_pid: int | None


class Series:
    """The runs of one client on one workload."""

    def __init__(self, contender, workload, count):
        self.contender, self.workload, self.count = contender, workload, count
        self.queue = f"bench.{uuid.uuid4().hex[:8]}"
        self.warm_up_runs, self.runs, self.latencies = [], [], []
        self.is_steady = True

    def run(self):
        """Run once, and return the rate and the costs in microseconds per operation."""
        client, helper, pid = self.contender.client, self.contender.helper, self.contender.broker_pid
        workload, count, queue = self.workload, self.count, self.queue
        if backlog := count * workload.consumes + workload.circulates:
            helper.run("async_send", backlog, queue, workload.size)
        needs_responder = workload.method == "request_reply" and helper is not client
        if needs_responder:
            helper.start("respond", count, queue)
        before = programs.cpu_seconds(pid) if pid else 0
        result = client.run(workload.method, count, queue, workload.size)
        broker_cpu = programs.cpu_seconds(pid) - before if pid else 0
        if needs_responder:
            helper.result()
        if workload.produces and client.name != "echo":
            output = f"{queue}.out" if workload.consumes else queue
            helper.run("receive", count * workload.produces, output, workload.size)
        if workload.circulates:
            helper.run("receive", workload.circulates, queue, workload.size)
        if result.get("profile"):
            print(f"\n### Profile: {client.name}, {workload.title}\n{result['profile']}")
        self.latencies += result["latencies"]
        return {
            "seconds": result["seconds"],
            "rate": count / result["seconds"],
            "cpu_us": result["cpu"] / count * 1e6,
            "broker_cpu_us": broker_cpu / count * 1e6,
            "jit_share": result.get("jit", 0) / result["seconds"],
        }

    def warm_up(self, run_seconds, max_seconds):
        """Run until the rate is steady, adjusting `count` so that a run takes about `run_seconds`."""
        best = elapsed = steady_runs = 0
        while steady_runs < STEADY_RUNS and elapsed < max_seconds:
            run = self.run()
            self.warm_up_runs.append(run)
            is_improving = run["rate"] > best * (1 + TOLERANCE) or run["jit_share"] > TOLERANCE
            steady_runs = 0 if is_improving else steady_runs + 1
            best, elapsed = max(best, run["rate"]), elapsed + run["seconds"]
            self.count = max(min(int(run["rate"] * run_seconds), self.workload.max_count), 10)
        self.is_steady = steady_runs == STEADY_RUNS
        self.latencies.clear()

    def values(self, key):
        return [run[key] for run in self.runs]

    def ratios(self, other, key):
        pairs = zip(self.values(key), other.values(key), strict=True)
        return [ours / theirs if theirs else float("inf") for ours, theirs in pairs]

    def percentiles(self):
        return [report.percentile(self.latencies, share) * 1e6 for share in (0.5, 0.99, 0.999) if self.latencies]

    def as_json(self):
        return {"warm_up": self.warm_up_runs, "runs": self.runs, "latency_us": self.percentiles()}


def start_contenders(stack, broker, options):
    """Start the broker and yield the contenders. The baseline uses its own version of the bundled broker."""

    def start_broker(cwd=None):
        if broker == "vm":
            return "vm", None
        if broker == "artemis":
            return stack.enter_context(programs.artemis())
        return stack.enter_context(programs.bundled_broker(profiling=options.profile_broker, cwd=cwd))

    def add_delay(url):
        if not options.delay or broker == "vm":
            return url
        return f"amqp://127.0.0.1:{stack.enter_context(delayed_port(urlsplit(url).port, options.delay / 1000))}"

    def contender(client, helper, pid):
        for process in (client, helper):
            stack.enter_context(closing(process))
        return Contender(client, client if broker == "vm" else helper, pid)

    url, pid = start_broker()
    helper = programs.python_client("helper", "jmsish_sync", url)
    url = add_delay(url)
    for name in ["jmsish"] if broker == "vm" else options.clients:
        if name in ("qpid-jms", "stomp.py", "presettled", "raw") and broker != "artemis":
            continue
        if name == "qpid-jms":
            yield contender(programs.java_client(url), helper, pid)
            continue
        module, package = PYTHON_CLIENTS[name]
        if find_spec(package):
            yield contender(programs.python_client(name, module, url, profiler=options.profile), helper, pid)
        else:
            print(f"skipping {name}: it is not installed")
    if options.baseline:
        cwd = stack.enter_context(programs.package_from(options.baseline))
        if broker == "tcp":
            url, pid = start_broker(cwd)
            helper = programs.python_client("helper", "jmsish_sync", url, cwd=cwd)
            url = add_delay(url)
        client = programs.python_client("baseline", "jmsish_sync", url, profiler=options.profile, cwd=cwd)
        yield contender(client, helper, pid)


def measure(contenders, name, options):
    """Return each client's series for one workload."""
    workload = WORKLOADS[name]
    count = min(options.n or 50, workload.max_count)
    results = {
        contender.client.name: Series(contender, workload, count)
        for contender in contenders
        if name in LIMITED_TO.get(contender.client.name, WORKLOADS)
    }
    if not options.n:
        for series in results.values():
            series.warm_up(options.seconds, options.warm_up)
    for _ in range(options.repeat):
        for series in results.values():
            series.runs.append(series.run())
    return results


def format_results(workload, results):
    rows = []
    for name, series in results.items():
        ours = results.get("jmsish", series)
        rows.append(
            [
                name if series.is_steady else f"{name} (not steady)",
                report.spread(series.values("rate")),
                report.figure(median(series.values("cpu_us"))),
                report.figure(median(series.values("broker_cpu_us"))),
                " / ".join(map(report.figure, series.percentiles())),
                *("" if series is ours else report.spread(ours.ratios(series, key)) for key in ("rate", "cpu_us")),
                str(workload.targets.get(name, "")),
            ]
        )
    headings = ["per second", "CPU µs", "broker µs", "p50 / p99 / p99.9 µs", "jmsish rate ×", "jmsish CPU ×", "target"]
    return report.table([workload.title, *headings], rows)


def format_summary(results):
    """Return one table of the median rates, given each workload's series by client."""
    clients = list(dict.fromkeys(client for by_client in results.values() for client in by_client))
    rows = []
    for name, by_client in results.items():
        rates = {client: report.figure(median(series.values("rate"))) for client, series in by_client.items()}
        rows.append([WORKLOADS[name].title, *(rates.get(client, "") for client in clients)])
    return report.table(["per second", *clients], rows)


def add_arguments(parser):
    clients = [*PYTHON_CLIENTS, "qpid-jms"]
    parser.add_argument("-n", type=int, help="operations per run; this skips the warm-up")
    parser.add_argument("--seconds", type=float, default=1.0, help="duration of a run")
    parser.add_argument("--warm-up", type=float, default=60.0, help="longest warm-up of a client, in seconds")
    parser.add_argument("--repeat", type=int, default=5, help="measured runs")
    parser.add_argument("--passes", type=int, default=1, help="passes over all workloads; the first warms up Artemis")
    parser.add_argument("--only", nargs="+", choices=WORKLOADS, default=list(WORKLOADS), help="workloads")
    parser.add_argument("--clients", nargs="+", choices=clients, default=clients, help="clients")
    parser.add_argument("--at", nargs="*", choices=TITLES, default=["tcp", "vm"], help="brokers")
    parser.add_argument("--artemis", action="store_true", help="add Artemis to the brokers")
    parser.add_argument("--delay", type=float, default=0, help="milliseconds each way, for the measured clients")
    parser.add_argument("--baseline", metavar="DIR", help="also measure the jmsish in another checkout")
    parser.add_argument("--profile", nargs="?", const="time", choices=PROFILERS, help="profile each run; use with -n")
    parser.add_argument("--profile-broker", action="store_true", help="profile the bundled broker over TCP")
    parser.add_argument("--json", metavar="FILE", help="also write the results to FILE")


def run(options):
    figures = {"machine": report.machine()}
    print(f"{figures['machine']}; median (minimum–maximum) of {options.repeat} runs")
    for broker in dict.fromkeys(options.at + ["artemis"] * options.artemis):
        print(f"\n### {TITLES[broker]}\n")
        with ExitStack() as stack:
            try:
                contenders = list(start_contenders(stack, broker, options))
            except fetch.Missing as missing:
                print(f"skipped: {missing}")
                continue
            last_pass = {}
            for name in options.only * options.passes:
                results = last_pass[name] = measure(contenders, name, options)
                print(format_results(WORKLOADS[name], results), end="\n\n", flush=True)
                passes = figures.setdefault(broker, {}).setdefault(name, [])
                passes.append({client: series.as_json() for client, series in results.items()})
                report.write_json(options.json, figures)
            print(format_summary(last_pass))
