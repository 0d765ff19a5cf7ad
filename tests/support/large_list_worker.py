"""A worker for lists of padded bodies. It dies on the body "crash", and on a list that is longer than LENGTH.

Usage: URL SOURCE FILE COUNT LENGTH
It appends each other list to the file, and stops once that has COUNT different bodies.
"""

import os
import sys
import time
from pathlib import Path

import jmsish

url, source, name, count, length = sys.argv[1:]
worker, path = jmsish.Worker(url), Path(name)
path.touch()


@worker.listener(source, list_size=10, list_wait=0.2)
def store(padded: list[str]):
    bodies = [body.strip() for body in padded]
    if "crash" in bodies or len(bodies) > int(length):
        os._exit(70)
    with path.open("a") as file:
        file.write(" ".join(bodies) + "\n")


with worker:
    while len(set(path.read_text().split())) < int(count):
        time.sleep(0.01)
