"""Breaks the connection of short programs at every frame, and lists the guarantees that do not hold.

python -m tests.generated.sweep                                     # simulated, on the bundled broker and emulations
python -m tests.generated.sweep --only 'move*' --second-faults 999  # every pair of faults
python -m tests.generated.sweep --modes threads asyncio --brokers bundled
python -m tests.generated.sweep --real artemis --every 5
python -m tests.generated.sweep --only recover --modes split --brokers bundled --plan cut:up:9 after:down:6
python -m tests.generated.sweep --endings --live                    # ends calls early instead, at each of their waits
"""

import argparse
import itertools
import logging
import sys
import tempfile
from collections import Counter
from contextlib import ExitStack
from fnmatch import fnmatch
from pathlib import Path

from tests.generated.sweep.campaign import (
    EMULATED,
    MODES,
    SCRIPTED,
    RealBroker,
    Site,
    describe_problems,
    sweep,
    sweep_endings,
)
from tests.generated.sweep.early_programs import EARLY_PROGRAMS
from tests.generated.sweep.endings import ENDINGS, Ending
from tests.generated.sweep.faults import KINDS, Fault
from tests.generated.sweep.programs import PROGRAMS

# Each case leaves its queues behind, and a few thousand cases fill the heap of the tests' Artemis.
CASES_PER_BROKER = 1000


def parse_fault(text):
    kind, _, number = text.partition(":")
    return Ending(kind, int(number)) if kind in ENDINGS else Fault.parse(text)


def parse_arguments():
    terms = "\n".join(f"{name:9}{meaning}" for name, meaning in (MODES | KINDS | ENDINGS).items())
    parser = argparse.ArgumentParser(description=__doc__, epilog=terms, formatter_class=argparse.RawTextHelpFormatter)
    brokers = ("bundled", *EMULATED, SCRIPTED)
    parser.add_argument("--only", nargs="+", default=["*"], help="patterns for the names of programs")
    parser.add_argument("--modes", nargs="+", choices=MODES)
    parser.add_argument("--brokers", nargs="+", choices=brokers, default=brokers, help="what the bundled one emulates")
    parser.add_argument("--real", help="start a broker of tests/interop instead; rabbitmq-declare sets declare=True")
    parser.add_argument("--engine", choices=("native", "proton"), help="the client's engine")
    parser.add_argument("--kinds", nargs="+", choices=KINDS, help="on sockets, the default is cut, after and half")
    parser.add_argument("--endings", nargs="*", choices=ENDINGS, help="end calls early; by default, without gevent")
    parser.add_argument("--live", action="store_true", help="a sender goes on while a call ends early")
    parser.add_argument("--every", type=int, default=1, metavar="N", help="try a random one in N of the first faults")
    parser.add_argument("--second-faults", type=int, default=2, metavar="N", help="how many to try after each cut")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--timeout", type=float, default=Site.timeout, help="seconds for each call")
    parser.add_argument("--plan", nargs="*", type=parse_fault, help="run one case, and show its frames and log")
    options = parser.parse_args()
    if options.endings == [] or (options.plan and isinstance(options.plan[0], Ending)):
        options.endings = [kind for kind in ENDINGS if kind != "gevent"]
    programs = EARLY_PROGRAMS if options.endings else PROGRAMS
    options.names = [name for name in programs if any(fnmatch(name, pattern) for pattern in options.only)]
    options.modes = options.modes or (["threads", "asyncio"] if options.real else ["batched", "split"])
    if not options.names:
        parser.error(f"--only matches none of: {', '.join(programs)}")
    if options.real and any(Site(mode).is_simulated for mode in options.modes):
        parser.error("--real needs the mode threads or asyncio")
    return options


def start_broker(name, stack):
    from tests.interop.brokers import SERVERS

    folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    server = stack.enter_context(SERVERS[name.removesuffix("-declare")](folder))
    return RealBroker(server, declare=name.endswith("-declare"))


def run_cases(site, name, options):
    if options.plan is not None:
        return [site.end_early(name, *options.plan) if options.endings else site.run(name, options.plan)]
    sampling = {"every": options.every, "seed": options.seed}
    if options.endings:
        return sweep_endings(site, name, endings=options.endings, **sampling)
    return sweep(site, name, kinds=options.kinds, second_faults=options.second_faults, **sampling)


def main():
    options = parse_arguments()
    if options.plan is not None:
        logging.basicConfig(level=logging.INFO, format="%(name)s: %(message)s")
    totals = Counter()
    with ExitStack() as stack:
        real, replace_at = None, 0
        brokers = [options.real] if options.real else options.brokers
        for broker, mode, name in itertools.product(brokers, options.modes, options.names):
            if options.real and totals["cases"] >= replace_at:
                stack.close()
                real, replace_at = start_broker(broker, stack), totals["cases"] + CASES_PER_BROKER
            site = Site(mode, broker, options.engine, real, options.timeout, options.live)
            failed = []
            for case in run_cases(site, name, options):
                totals.update(cases=1, faults=int(case.was_hit) if options.endings else len(case.proxy.fired))
                if case.problems:
                    failed.append(case)
            totals.update(failed=len(failed))
            for text in describe_problems(site, name, failed):
                print(text, flush=True)
    print(f"{totals['cases']} cases, {totals['faults']} faults, {totals['failed']} failed")
    sys.exit(bool(totals["failed"]))


if __name__ == "__main__":
    main()
