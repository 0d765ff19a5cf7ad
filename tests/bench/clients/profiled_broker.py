"""Runs the bundled broker under cProfile, and prints each thread's profile when standard input ends."""

from __future__ import annotations

import cProfile
import io
import pstats
import sys
import threading
from typing import Any

import jmsish


def summary(profile: cProfile.Profile, lines: int = 35) -> str:
    """List the functions with the most time of their own."""
    text = io.StringIO()
    pstats.Stats(profile, stream=text).sort_stats("tottime").print_stats(lines)
    return text.getvalue()


def main() -> None:
    profiles: list[tuple[str, cProfile.Profile]] = []

    def start_profiler(*event: Any) -> None:
        """Start a profiler at the first event in each new thread."""
        profile = cProfile.Profile()
        profiles.append((threading.current_thread().name, profile))
        profile.enable()

    threading.setprofile(start_profiler)
    with jmsish.EmbeddedBroker() as broker:
        print(f"listening on {broker.listen().url}", flush=True)
        sys.stdin.read()
    threading.setprofile(None)
    for name, profile in profiles:
        print(f"\nthread {name}\n{summary(profile)}", flush=True)


if __name__ == "__main__":
    main()
