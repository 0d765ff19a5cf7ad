"""Garbage collector tuning in `jmsish broker`."""

from __future__ import annotations

import gc
import subprocess
import weakref
from collections.abc import Iterator

import pytest

import jmsish
from jmsish.cli import gc_tuning as module
from jmsish.cli.gc_tuning import THRESHOLDS, GCTuner
from tests.support.platforms import FREE_THREADED, PythonProcess

COUNT = 1000


class Cycle:
    """A reference cycle."""

    def __init__(self) -> None:
        self.itself = self
        self.more = [object() for _ in range(20)]


class FakeClock:
    """Wall-clock and CPU time under the test's control."""

    def __init__(self) -> None:
        self.wall = 1000.0
        self.processor = 10.0

    def advance(self, seconds: float, share: float) -> None:
        self.wall += seconds
        self.processor += seconds * share


@pytest.fixture(autouse=True)
def time(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeClock]:
    clock = FakeClock()
    monkeypatch.setattr(module, "monotonic", lambda: clock.wall)
    monkeypatch.setattr(module, "process_time", lambda: clock.processor)
    yield clock
    gc.collect()
    gc.freeze()  # restore the state set up by tests/conftest.py


@pytest.fixture
def full_collections() -> Iterator[list[int]]:
    """Record each full collection."""
    seen: list[int] = []

    def note(phase: str, info: dict[str, int]) -> None:
        if phase == "start" and info["generation"] == 2:
            seen.append(1)

    gc.callbacks.append(note)
    yield seen
    gc.callbacks.remove(note)


def is_scanned(thing: object) -> bool:
    """Return whether the object is scanned by collections, that is, not frozen."""
    return any(each is thing for each in gc.get_objects())


def frozen_cycles(count: int = COUNT) -> weakref.ref[Cycle]:
    """Create cycles that become garbage after being frozen, and return a weak reference to one."""
    cycles = [Cycle() for _ in range(count)]
    gc.collect(1)
    assert not is_scanned(cycles[0])
    return weakref.ref(cycles[0])


@pytest.mark.skipif(FREE_THREADED, reason="the free-threaded collector has no generations")
def test_survivors_are_frozen() -> None:
    before = Cycle()
    with GCTuner(lambda: 0):
        assert not is_scanned(before)
        created = [Cycle() for _ in range(COUNT * 10)]
        assert sum(is_scanned(each) for each in created[:: COUNT // 2]) <= 1
        gc.collect(1)
        assert not is_scanned(created[-1])
    assert is_scanned(before)


def test_short_lived_cycle_is_freed() -> None:
    with GCTuner(lambda: 0):
        cycle = weakref.ref(Cycle())
        gc.collect(0)
        assert cycle() is None


def test_growth_causes_no_full_collection(full_collections: list[int]) -> None:
    with GCTuner(lambda: 0):
        full_collections.clear()
        kept = [Cycle() for _ in range(COUNT * 50)]
        assert not full_collections and kept


def test_frozen_cycles_are_freed_when_idle(time: FakeClock) -> None:
    with GCTuner(lambda: 0, allowance=COUNT * 10) as tuner:
        cycle = frozen_cycles()
        gc.collect()  # skips frozen objects
        assert cycle() is not None
        time.advance(30, 0.5)
        tuner.check()
        assert cycle() is not None
        time.advance(30, 0.01)
        tuner.check()
        assert cycle() is None


def test_concurrent_collection_does_not_refreeze(time: FakeClock, monkeypatch: pytest.MonkeyPatch) -> None:
    """Another thread may collect between `gc.unfreeze` and the full collection."""
    unfreeze = gc.unfreeze

    def unfreeze_then_collect() -> None:
        unfreeze()
        gc.collect(1)

    monkeypatch.setattr(gc, "unfreeze", unfreeze_then_collect)
    with GCTuner(lambda: 0, allowance=COUNT * 10) as tuner:
        cycle = frozen_cycles()
        time.advance(30, 0.01)
        gc.disable()
        tuner.check()
        gc.enable()
        assert cycle() is None
        assert not is_scanned(tuner)


def test_large_excess_is_collected_under_load(time: FakeClock) -> None:
    with GCTuner(lambda: 0, allowance=COUNT * 4) as tuner:
        cycle = frozen_cycles()
        time.advance(30, 1.0)
        tuner.check()
        assert cycle() is None


def test_explained_memory_is_ignored(time: FakeClock, full_collections: list[int]) -> None:
    estimate = [0]
    with GCTuner(lambda: estimate[0], allowance=COUNT) as tuner:
        kept = [Cycle() for _ in range(COUNT)]
        estimate[0] = COUNT * 30
        full_collections.clear()
        time.advance(30, 0.0)
        tuner.check()
        assert not full_collections and kept


def test_estimate_is_computed_only_after_growth(time: FakeClock) -> None:
    calls: list[int] = []

    def explained() -> int:
        calls.append(1)
        return 0

    with GCTuner(explained, allowance=COUNT * 100) as tuner:
        calls.clear()
        time.advance(30, 0.0)
        tuner.check()
        assert not calls


def test_allowance_doubles_after_futile_collection(time: FakeClock, full_collections: list[int]) -> None:
    with GCTuner(lambda: 0, allowance=COUNT * 10) as tuner:
        kept = [Cycle() for _ in range(COUNT)]
        full_collections.clear()
        for _ in range(3):
            time.advance(30, 0.0)
            tuner.check()
        assert len(full_collections) == 1
        kept += [Cycle() for _ in range(COUNT // 2)]  # above the initial allowance, below the doubled one
        time.advance(30, 0.0)
        tuner.check()
        assert len(full_collections) == 1


def test_settings_are_restored() -> None:
    before = gc.get_threshold(), list(gc.callbacks)
    with GCTuner(lambda: 0):
        assert gc.get_threshold()[:2] == THRESHOLDS[:2]
    assert (gc.get_threshold(), list(gc.callbacks)) == before


def test_embedded_broker_does_not_tune_gc() -> None:
    before = gc.get_threshold(), list(gc.callbacks), gc.get_freeze_count()
    with jmsish.EmbeddedBroker() as broker:
        broker.listen()
        with jmsish.connect(broker.url):
            assert (gc.get_threshold(), list(gc.callbacks)) == before[:2]
            assert gc.get_freeze_count() <= before[2]


@pytest.mark.parametrize("config", ["", '[router]\nid = "A"\nmode = "interior"\n'])
def test_broker_process_tunes_gc(config: str, tmp_path: object) -> None:
    path = f"{tmp_path}/broker.toml"
    with open(path, "w", encoding="utf-8") as file:
        file.write(config)
    code = (
        "import gc, os, signal, jmsish.cli.gc_tuning as module\n"
        "from jmsish.cli.main import main\n"
        "class GCTuner(module.GCTuner):\n"
        "    def __enter__(self):\n"
        "        made = super().__enter__()\n"
        "        self.check()\n"
        "        print(gc.get_freeze_count() > 1000, self._estimate_blocks() > 0, flush=True)\n"
        "        return made\n"
        "import jmsish.cli.commands.broker as command\n"
        "command.GCTuner = GCTuner\n"
        f"main(['broker', '--port', '0', '--config', {path!r}])\n"
    )
    with PythonProcess(["-c", code], stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        assert process.stdout.readline().startswith("listening on ")
        assert process.stdout.readline().startswith("True ")
        process.terminate()
        assert process.wait(30) == 0
