"""Round trips through a broker with 10,000 queues, while it is idle and while it is scraped without a pause."""

import argparse
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import jmsish
from tests.support.monitoring import fetch


def round_trips(url, is_done):
    """Send and receive one message at a time, and return the milliseconds that each took."""
    times = []
    with jmsish.connect(url) as connection:
        session = connection.create_session()
        producer, consumer = session.create_producer(jmsish.Queue("q0")), session.create_consumer(jmsish.Queue("q0"))
        while not is_done():
            start = time.perf_counter()
            producer.send("order")
            consumer.receive(timeout=60)
            times.append((time.perf_counter() - start) * 1000)
    return times


def measure(url, http, scrapes):
    with ThreadPoolExecutor(1) as pool:
        fetch(http, "/metrics")  # imports prometheus-client
        start = time.perf_counter()
        sizes = pool.submit(lambda: [len(fetch(http, "/metrics")[1]) for _ in range(scrapes)])
        scraped = round_trips(url, sizes.done)
        seconds = (time.perf_counter() - start) / scrapes
        idle = round_trips(url, pool.submit(time.sleep, 2).done)
    print(f"one scrape: {seconds:.2f} s, {sizes.result()[0] / 1e6:.1f} MB")
    for name, times in (("idle", idle), ("scraped", scraped)):
        median, p99 = statistics.median(times), statistics.quantiles(times, n=100, method="inclusive")[98]
        print(f"{name:8} median {median:.2f} ms, 99% {p99:.2f} ms, longest {max(times):.1f} ms")
    print(f"ratio of the medians: {statistics.median(scraped) / statistics.median(idle):.1f}")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--queues", type=int, default=10_000)
    parser.add_argument("--scrapes", type=int, default=3)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        config = Path(directory, "broker.toml")
        config.write_text("".join(f"[queues.q{number}]\n" for number in range(arguments.queues)), encoding="utf-8")
        command = [sys.executable, "-m", "jmsish", "broker", "--port=0", "--http=127.0.0.1:0", f"--config={config}"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as broker:
            try:
                url = broker.stdout.readline().split()[-1]
                http = next(line for line in broker.stderr if "monitoring on" in line).split()[-1]
                measure(url, http, arguments.scrapes)
            finally:
                broker.terminate()


if __name__ == "__main__":
    main()
