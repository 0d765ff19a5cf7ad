"""The time of calls that mostly wait for round trips: a close, a change of consumer, and `jmsish move`.

Each version runs in a process of its own, and checks the order of what it receives. The brokers have default settings,
and RabbitMQ has quorum queues.
"""

import json
import tempfile
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from urllib.parse import urlsplit

from tests.bench import programs, report
from tests.bench.clients.timed_calls import OPERATIONS
from tests.interop import brokers
from tests.support.delay_proxy import delayed_port


def start_broker(stack, name):
    """Return the broker's port, and the query of its URL."""
    if name == "rabbitmq":
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        return stack.enter_context(brokers.SERVERS[name](folder)).port, "?jms.declare=true"
    url, _ = stack.enter_context(programs.artemis() if name == "artemis" else programs.bundled_broker())
    return urlsplit(url).port, ""


def add_arguments(parser):
    parser.add_argument("--at", choices=("artemis", "rabbitmq", "bundled"), default="bundled", help="the broker")
    parser.add_argument("--only", nargs="+", choices=OPERATIONS, default=list(OPERATIONS), help="the operations")
    parser.add_argument("--delay", type=float, default=1, help="milliseconds each way")
    parser.add_argument("-n", type=int, default=10, help="operations in a run, which counts their median")
    parser.add_argument("--repeat", type=int, default=5, help="runs of each version")
    parser.add_argument("--baseline", metavar="DIR", help="also measure the jmsish in another checkout")
    parser.add_argument("--json", metavar="FILE", help="also write the results to FILE")


def run(options):
    print(report.machine())
    with ExitStack() as stack:
        port, query = start_broker(stack, options.at)
        delayed = stack.enter_context(delayed_port(port, options.delay / 1000))
        urls = [f"amqp://127.0.0.1:{each}{query}" for each in (port, delayed)]
        folders = programs.list_versions(stack, options.baseline)

        def measure(operation, folder):
            arguments = ["-m", f"{programs.CLIENTS}.timed_calls", *urls, operation, str(options.n)]
            return median(json.loads(programs.run_python(arguments, folder))) * 1000

        times = {operation: {name: [] for name in folders} for operation in options.only}
        for operation, series in times.items():
            measure(operation, programs.ROOT)  # This warms up the broker.
            for _ in range(options.repeat):
                for name, folder in folders.items():
                    series[name].append(measure(operation, folder))
    rows = []
    for operation, series in times.items():
        columns = list(series.values())
        if options.baseline:
            columns.append([new / old for new, old in zip(*columns, strict=True)])
        rows.append([operation, *map(report.spread, columns)])
    headings = ["Operation", *(f"{name}, ms" for name in folders), *["Ratio of times"] * bool(options.baseline)]
    print(report.table(headings, rows))
    report.write_json(options.json, times)
