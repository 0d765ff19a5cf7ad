"""The client's function calls for one receive, send and commit, with many asyncio sessions on one connection.

The count includes built-in functions and the event loop. Unlike a time, it hardly depends on the machine.
"""

from contextlib import ExitStack

from tests.bench import programs, report

BROKERS = {"artemis": programs.artemis, "bundled": programs.bundled_broker}


def add_arguments(parser):
    parser.add_argument("--at", choices=BROKERS, default="bundled", help="the broker")
    parser.add_argument("--sessions", type=int, default=100, help="concurrent sessions")
    parser.add_argument("-n", type=int, default=60, help="transactions of each session")
    parser.add_argument("--repeat", type=int, default=5, help="runs of each version")
    parser.add_argument("--baseline", metavar="DIR", help="also measure the jmsish in another checkout")
    parser.add_argument("--json", metavar="FILE", help="also write the results to FILE")


def run(options):
    with ExitStack() as stack:
        url, _ = stack.enter_context(BROKERS[options.at]())
        folders = programs.list_versions(stack, options.baseline)
        arguments = ["-m", f"{programs.CLIENTS}.counted_commits", url, str(options.sessions), str(options.n)]
        counts = {name: [] for name in folders}
        for _ in range(options.repeat):
            for name, folder in folders.items():
                counts[name].append(float(programs.run_python(arguments, folder)))
    rows = [[name, report.spread(values)] for name, values in counts.items()]
    print(report.table(["Version", "Calls for each transaction"], rows))
    report.write_json(options.json, counts)
