"""CPU time, page faults and memory of 1 MB synchronous sends to Artemis, in processes that do nothing else.

Earlier work in a process can change the state of its allocator, which decides the cost of these sends.
"""

import argparse
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from tests.bench import programs, rates, report
from tests.interop import fetch


def page_faults(pid):
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[7])


def measure(contenders, options):
    """Return each client's series. A run also has its page faults per send, and the memory in use after it."""
    results = {each.client.name: rates.Series(each, rates.WORKLOADS["send_1m"], options.n) for each in contenders}
    for name, series in results.items():
        for _ in range(options.warm_up if name == "qpid-jms" else 1):
            series.run()
    for _ in range(options.repeat):
        for series in results.values():
            pid = series.contender.client._process.pid
            before = page_faults(pid)
            run = series.run()
            faults = (page_faults(pid) - before) / options.n
            series.runs.append({**run, "faults": faults, "megabytes": programs.resident_bytes(pid) / 1e6})
    return results


def add_arguments(parser):
    parser.add_argument("-n", type=int, default=50, help="sends per run")
    parser.add_argument("--repeat", type=int, default=7, help="measured runs")
    parser.add_argument("--warm-up", type=int, default=20, help="runs that warm up Qpid JMS")
    parser.add_argument("--at", choices=["artemis", "tcp"], default="artemis", help="tcp is the bundled broker")
    parser.add_argument("--baseline", metavar="DIR", help="also measure the jmsish in another checkout")
    parser.add_argument("--json", metavar="FILE", help="also write the results to FILE")


def run(options):
    print(f"{report.machine()}; median (minimum–maximum) of {options.repeat} runs")
    clients = ["jmsish", "asyncio", "qpid-jms"]
    settings = argparse.Namespace(
        clients=clients, baseline=options.baseline, delay=0, profile=None, profile_broker=False
    )
    with ExitStack() as stack:
        try:
            results = measure(list(rates.start_contenders(stack, options.at, settings)), options)
        except fetch.Missing as missing:
            print(f"skipped: {missing}")
            return
    peer = results.get("qpid-jms")
    rows = [
        [
            name,
            report.spread(series.values("cpu_us")),
            "" if peer in (None, series) else report.spread(series.ratios(peer, "cpu_us")),
            *(report.figure(median(series.values(key))) for key in ("faults", "megabytes")),
        ]
        for name, series in results.items()
    ]
    print(report.table(["1 MB send", "CPU µs", "× Qpid JMS", "page faults", "resident MB"], rows))
    report.write_json(options.json, {name: series.runs for name, series in results.items()})


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add_arguments(parser)
    run(parser.parse_args())
