"""Fuzz the client core by mutating the responses of an in-memory broker.

The client opens, sends, receives, commits and closes. Any operation may raise a `JMSError`. Any other exception, an
internal engine error or a hang is a finding.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from random import Random
from typing import Any

from jmsish.client.commit import commit, rollback
from jmsish.client.receive import receive
from jmsish.codec.conditions import INTERNAL_ERROR
from jmsish.codec.decoder import DecodeError
from jmsish.errors import JMSError
from jmsish.modes import AcknowledgeMode
from tests.generated.fuzz.arena import HANG_SECONDS, Finding, instrumented, signature_of
from tests.generated.fuzz.cpu_limit import limit_cpu_time
from tests.generated.fuzz.frame_specs import Composite, FrameSpec, IssuedIds, encode_frame
from tests.generated.fuzz.mutation import Mutator, corrupt
from tests.support.client.rig import Rig, encode
from tests.support.protocol.frames import COMPOSITES, Frame, read

MODES = (AcknowledgeMode.TRANSACTED, AcknowledgeMode.AUTO, AcknowledgeMode.CLIENT)


def composite_of(frame: Frame) -> Composite:
    fields = {name: composite_of(value) if isinstance(value, Frame) else value for name, value in frame.fields.items()}
    return Composite(frame.name, fields)


def spec_of(frame: Frame) -> FrameSpec:
    """Convert a decoded frame into a mutable one."""
    if frame.name not in COMPOSITES:
        return FrameSpec(None, data=frame.data)
    return FrameSpec(composite_of(frame), frame.channel, frame.payload)


class ClientRun(Rig):
    """One client whose input is mutated."""

    def __init__(self, rng: Random, mutator: Mutator) -> None:
        super().__init__()
        self.rng = rng
        self.mutator = mutator
        self.clean_reads = rng.randint(0, 6)
        """The number of initial reads that pass through unchanged."""

    def pump(self) -> None:
        moved, rounds = True, 0
        while moved:
            moved, rounds = False, rounds + 1
            if rounds > 1000:
                raise Finding("client and broker never become idle")
            for core, server in self.pairs:
                data = core.take_output()
                if data:
                    server.receive(data)
                    moved = True
            self.broker.step()
            for core, server in self.pairs:
                data = server.take_output()
                if data:
                    core.receive(self.mutated(data))
                    moved = True

    def mutated(self, data: bytes) -> bytes:
        self.clean_reads -= 1
        if self.clean_reads >= 0 or self.rng.random() < 0.5:
            return data
        if self.rng.random() < 0.3:
            return corrupt(self.rng, data)
        try:
            frames = [spec_of(frame) for frame in read(data)]
        except DecodeError, AssertionError, KeyError:
            return data
        self.mutator.remember(frames)
        return b"".join(encode_frame(item, IssuedIds()) for item in self.mutator.mutate(frames))

    # --- The application

    def run_application(self) -> Counter[str]:
        """Run the application as far as possible, and count the result of each operation."""
        results: Counter[str] = Counter()

        def attempt(step: Callable[[], Any]) -> Any:
            try:
                result = step()
            except JMSError as error:
                results[type(error).__name__] += 1
                return None
            results["done"] += 1
            return result

        # Without a timeout, the client would retry an unanswered drain indefinitely.
        core = attempt(lambda: self.connect(request_timeout=5))
        if core is not None:
            session = attempt(lambda: self.session(core, self.rng.choice(MODES)))
            if session is not None:
                self.work(session, attempt)
                attempt(lambda: self.run(session.close()))
            attempt(lambda: self.run(core.close()))
        for item, _ in self.pairs:
            self.end(item)
        return results

    def work(self, session: Any, attempt: Callable[[Callable[[], Any]], Any]) -> None:
        producer = attempt(lambda: self.producer(session))
        consumer = attempt(lambda: self.consumer(session))
        for number in range(self.rng.randint(1, 3)):
            if producer is not None:
                attempt(lambda: self.run(producer.send(encode(f"m{number}"), None)))  # noqa: B023 - called at once
            if consumer is not None:
                attempt(lambda: self.run(receive(consumer, None, wait=False)))
            if session.mode is AcknowledgeMode.TRANSACTED and self.rng.random() < 0.5:
                ending = self.rng.choice((commit, rollback))
                attempt(lambda: self.run(ending(session)))  # noqa: B023 - called at once
        if consumer is not None:
            attempt(lambda: self.run(consumer.close()))

    def end(self, core: Any) -> None:
        """Close the transport and check that the engine had no internal error."""
        core.receive_eof()
        for _ in range(3):
            self.time += 40.0
            core.tick(self.time)
        error = core.engine.error
        if error is not None and error.condition == INTERNAL_ERROR:
            raise Finding(str(error))
        core.take_output()


def fuzz_client(
    number: int, seed: int = 0, on_finding: Callable[[int, BaseException], None] | None = None
) -> Counter[str]:
    """Run ``number`` clients and count their results. Findings go to ``on_finding``, or are raised."""
    results: Counter[str] = Counter()
    mutator = Mutator(Random(seed))
    with instrumented():
        for item in range(number):
            rng = mutator.rng = Random(f"{seed}/{item}")
            limit_cpu_time(HANG_SECONDS)
            try:
                results += ClientRun(rng, mutator).run_application()
            except BaseException as error:
                if on_finding is None or isinstance(error, KeyboardInterrupt):
                    raise
                results[signature_of(error)] += 1
                on_finding(item, error)
            limit_cpu_time(0)
    return results
