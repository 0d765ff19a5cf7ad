"""Run one benchmark or, without arguments, all but those that have their own dependencies.

The modules `relay`, `scrape`, `store` and `worker` run separately, as in `python -m tests.bench.store`.
"""

import argparse
import sys

from tests.bench import (
    batches,
    broker,
    commit_calls,
    concurrency,
    database,
    depth,
    exchanges,
    forwarding,
    harness,
    large_send,
    load,
    rates,
    routers,
    short_calls,
    soak,
    startup,
    transactions,
    volume,
)

BENCHMARKS = {
    "rates": rates,
    "forwarding": forwarding,
    "batches": batches,
    "concurrency": concurrency,
    "database": database,
    "volume": volume,
    "commit-calls": commit_calls,
    "short-calls": short_calls,
    "large-send": large_send,
    "broker": broker,
    "depth": depth,
    "transactions": transactions,
    "exchanges": exchanges,
    "soak": soak,
    "routers": routers,
    "harness": harness,
    "startup": startup,
    "load": load,  # last, because it lowers the priority of this process
}
NEED_PEERS = ("forwarding", "batches", "concurrency", "database", "volume")


def main(arguments):
    parser = argparse.ArgumentParser(prog="python -m tests.bench", description=__doc__)
    commands = parser.add_subparsers(dest="name", required=True)
    for name, module in BENCHMARKS.items():
        command = commands.add_parser(name, help=module.__doc__.splitlines()[0], description=module.__doc__)
        command.formatter_class = argparse.ArgumentDefaultsHelpFormatter
        module.add_arguments(command)
    for command_line in [arguments] if arguments else [[name] for name in BENCHMARKS if name not in NEED_PEERS]:
        options = parser.parse_args(command_line)
        print(f"\n## {options.name}\n")
        BENCHMARKS[options.name].run(options)


if __name__ == "__main__":
    main(sys.argv[1:])
