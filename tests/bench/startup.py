"""CPU time of short programs, from the interpreter's start to its exit, with cached bytecode."""

import resource
from contextlib import ExitStack

from tests.bench import programs, report

SEND = """
import sys, jmsish
with jmsish.connect(sys.argv[1]) as connection:
    connection.create_session().create_producer("first").send("message")
"""
FIRST_MESSAGE = """
import jmsish
with jmsish.EmbeddedBroker() as broker, jmsish.connect(broker.url) as connection:
    session = connection.create_session()
    session.create_producer("first").send("message")
    assert session.create_consumer("first").receive(timeout=5).body == "message"
"""


def list_commands(url):
    return {
        "Python alone": ["-c", ""],
        "import jmsish": ["-c", "import jmsish"],
        "jmsish --help": ["-m", "jmsish", "--help"],
        "connect and send": ["-c", SEND, url],
        "first message through an embedded broker": ["-c", FIRST_MESSAGE],
    }


def measure_milliseconds(arguments, folder):
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    programs.run_python(arguments, folder)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return 1000 * (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)


def add_arguments(parser):
    parser.add_argument("--repeat", type=int, default=15, help="runs of each program")
    parser.add_argument("--baseline", metavar="DIR", help="also measure the jmsish in another checkout")
    parser.add_argument("--json", metavar="FILE", help="also write the results to FILE")


def run(options):
    print(report.machine(), end="\n\n")
    results = {}
    with ExitStack() as stack:
        url, _ = stack.enter_context(programs.bundled_broker())
        folders = programs.list_versions(stack, options.baseline)
        for title, arguments in list_commands(url).items():
            for folder in folders.values():
                programs.run_python(arguments, folder)  # fills the bytecode cache
            times = results[title] = {name: [] for name in folders}
            for _ in range(options.repeat):
                for name, folder in folders.items():
                    times[name].append(measure_milliseconds(arguments, folder))
    rows = [[title, *map(report.spread, times.values())] for title, times in results.items()]
    print(report.table(["CPU ms", *folders], rows))
    report.write_json(options.json, results)
