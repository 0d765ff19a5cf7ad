"""Provoke races by making garbage collections frequent, and letting other threads run during some of them.

In a real program, a finalizer lets other threads run, for example by closing a file.
"""

from __future__ import annotations

import contextlib
import gc
import random
import time
from collections.abc import Iterator

_NEVER = 10**9


@contextlib.contextmanager
def yielding_collections(seed: int) -> Iterator[None]:
    rng = random.Random(seed)
    hoard: list[object] = []

    def on_collection(phase: str, info: object) -> None:
        if phase == "start" and rng.random() < 0.1:
            time.sleep(0.0001)
        elif phase == "stop":
            # Use up the interpreter's spare pairs and dictionaries, because reusing one starts no collection.
            hoard.extend([(number, {}) for number in range(rng.randrange(24))])

    thresholds = gc.get_threshold()
    hoard.extend([(number, {}) for number in range(2000)])
    gc.set_threshold(4, _NEVER, _NEVER)
    gc.callbacks.append(on_collection)
    try:
        yield
    finally:
        gc.callbacks.remove(on_collection)
        gc.set_threshold(*thresholds)
