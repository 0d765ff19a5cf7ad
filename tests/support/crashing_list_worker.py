"""A worker for lists that dies on the body "crash", and appends each other list to a file.

Usage: URL SOURCE DEAD_LETTER FILE COUNT
It stops once it has dead-lettered a message, and the file has COUNT different bodies.
"""

import os
import sys
import time
from pathlib import Path

import jmsish

url, source, dead_letter, name, count = sys.argv[1:]
worker, path = jmsish.Worker(url), Path(name)
path.touch()


@worker.listener(source, dead_letter=dead_letter, list_size=20, max_deliveries=3)
def store(bodies: list[str]):
    if "crash" in bodies:
        time.sleep(0.05)  # lets the broker deliver whatever else the worker has asked for
        os._exit(70)
    with path.open("a") as file:
        print(*bodies, file=file)


with worker:
    while not worker.health.dead_lettered or len(set(path.read_text().split())) < int(count):
        time.sleep(0.01)
