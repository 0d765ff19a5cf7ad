"""Runs many random systems, on any broker and database, and lists those that fail.

python -m tests.generated.accounting --seeds 2000
python -m tests.generated.accounting --seeds 100 --broker artemis --database postgresql
python -m tests.generated.accounting --seeds 100 --database mariadb
python -m tests.generated.accounting --seeds 100 --broker rabbitmq-declare  # declare=True creates every queue
python -m tests.generated.accounting --seeds 100 --only batch_size=shared concurrency=3
python -m tests.generated.accounting --seeds 100 --only list_size=3,20
python -m tests.generated.accounting --first 17 --seeds 1 --log     # repeat one
"""

import argparse
import logging
import sys
import tempfile
import traceback
from contextlib import ExitStack
from pathlib import Path

from tests.generated.accounting.features import FEATURES, cover_pairs, draw
from tests.generated.accounting.system import run
from tests.support.app import TIMEOUT

_ONLY_BUNDLED = {"broker": FEATURES["broker"][1:], "full": FEATURES["full"][1:]}
_HAS_LIMITS = _ONLY_BUNDLED | {"full": ["reject", "block"]}  # the launcher has one kind of bounded queue
EXCLUDED = {
    "bundled": {},
    # Artemis moves a message to its own DLQ after ten deliveries. tests/interop has a storm of nine cuts.
    "artemis": _HAS_LIMITS | {"storm": [True]},
    "broker-j": _ONLY_BUNDLED | {"incident": ["deployments", "purge"]},  # by default, it spreads a group over processes
    "classic": _ONLY_BUNDLED
    | {"source": ("shared", "shared-durable", "client-ids", "wildcard"), "instructions": [True], "incident": ["purge"]},
    "rabbitmq": _HAS_LIMITS | {"source": FEATURES["source"][1:], "selector": [True], "retry": ["requeue"]},
    "rabbitmq-declare": _ONLY_BUNDLED | {"selector": [True]},
}
"""The values of features that a broker lacks, or that the model can set only on the bundled one."""


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seeds", type=int, default=2000, help="the number of systems")
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--pairs", action="store_true", help="take the systems that cover every pair of features")
    parser.add_argument("--only", nargs="+", default=[], metavar="FEATURE=VALUE", help="choices for every system")
    parser.add_argument("--broker", choices=EXCLUDED, default="bundled")
    parser.add_argument("--database", choices=("sqlite", "postgresql", "mariadb", "mysql"), default="sqlite")
    parser.add_argument("--patience", type=float, default=TIMEOUT, help="seconds after which a message counts as lost")
    parser.add_argument("--log", action="store_true", help="show jmsish's log")
    options = parser.parse_args()
    logging.basicConfig(level=logging.INFO if options.log else logging.CRITICAL)
    logging.root.handlers[0].setLevel(logging.root.level)  # an incident turns on warnings in order to read them
    seeds = range(options.first, options.first + options.seeds)
    excluded = dict(EXCLUDED[options.broker])
    for name, _, text in (each.partition("=") for each in options.only):
        for value in (values := text.split(",")):
            if value not in map(str, FEATURES.get(name, ())):
                parser.error(f"no feature {name} has the value {value}")
        excluded[name] = [each for each in FEATURES[name] if str(each) not in values]
    systems = cover_pairs()[seeds.start : seeds.stop] if options.pairs else [draw(n, excluded) for n in seeds]
    failures = 0
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        server, url = None, f"sqlite:///{folder}/shop.db"
        if options.broker != "bundled":
            from tests.interop.brokers import SERVERS

            server = stack.enter_context(SERVERS[options.broker.removesuffix("-declare")](folder / "broker"))
        if options.database != "sqlite":
            from tests.interop.outbox.mysql import MariaDB, MySQL
            from tests.interop.outbox.postgres import PostgreSQL

            launcher = {"postgresql": PostgreSQL, "mariadb": MariaDB, "mysql": MySQL}[options.database]
            url = stack.enter_context(launcher()).create_database()
        for features in systems:
            try:
                run(features, url, server, options.patience, options.broker.endswith("-declare"))
            except Exception as error:
                failures += 1
                text = (
                    str(error)[:600] if isinstance(error, AssertionError) and str(error) else traceback.format_exc(-3)
                )
                print(f"FAILED {features}\n    {text}", flush=True)
    print(f"{len(systems) - failures} of {len(systems)} systems accounted for every message")
    sys.exit(bool(failures))


if __name__ == "__main__":
    main()
