"""Runs the bundled broker under cProfile, and prints the profile of all its threads when standard input ends."""

from __future__ import annotations

import cProfile
import io
import pstats
import sys

import jmsish


def summary(profile: cProfile.Profile, lines: int = 35) -> str:
    """List the functions with the most time of their own."""
    text = io.StringIO()
    pstats.Stats(profile, stream=text).sort_stats("tottime").print_stats(lines)
    return text.getvalue()


def main() -> None:
    with cProfile.Profile() as profile, jmsish.EmbeddedBroker() as broker:
        print(f"listening on {broker.listen().url}", flush=True)
        sys.stdin.read()
    print(summary(profile), flush=True)


if __name__ == "__main__":
    main()
