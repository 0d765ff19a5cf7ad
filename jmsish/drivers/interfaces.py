"""What a driver knows of the client it drives: bytes in, bytes out, a deadline, and calls to make outside.

What a driver knows of the broker it drives: bytes in, bytes out, deadlines, and questions to ask outside.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Mapping, Sequence
from concurrent.futures import Future
from types import BuiltinFunctionType, FunctionType
from typing import Any, Protocol, TypeVar, runtime_checkable

from jmsish.engine.native.connection import Engine
from jmsish.errors import JMSError
from jmsish.options import ConnectionTarget
from jmsish.sasl.negotiation import Question, Verdict


class ServerConnection(Protocol):
    """One connection inside the broker: bytes in, bytes out, deadline out."""

    @property
    def closed(self) -> bool:
        """Nothing more will be read or written."""

    @property
    def is_open(self) -> bool:
        """Its peer has said who it is, and opened."""

    @property
    def is_busy(self) -> bool:
        """What it brings is only kept, behind something that is worked off in portions: it should not bring more."""

    @property
    def unsent(self) -> int:
        """Octets of output that were not taken."""

    def receive(self, data: bytes) -> None: ...

    def receive_eof(self) -> None: ...

    def take_output(self) -> bytes: ...

    def tick(self, now: float) -> float | None: ...

    @property
    def login(self) -> Login: ...


class Login(Protocol):
    """Whom a question was asked for."""

    @property
    def crowd(self) -> str:
        """Those who wait for their turn together: a host."""

    def answered(self, answer: bytes | Verdict) -> None: ...


class BrokerCore(Protocol):
    """What the driver needs of a broker."""

    questions: list[tuple[Any, Question]]
    """Connections, and what is to be asked for them with no lock held."""

    dials: list[Any]
    """What is to be dialled, for the dialler that was given to the driver."""

    high_water: int
    """Octets that nobody has read of a connection, above which it is given no more."""

    def accept(
        self,
        *,
        trusted: bool,
        identity: str | None = None,
        peer: str = "",
        certificate: Mapping[str, Any] | None = None,
        exposed: bool = False,
        role: str | None = None,
    ) -> ServerConnection: ...

    def step(self) -> Sequence[ServerConnection]: ...

    @property
    def unfinished(self) -> bool:
        """A step left something for the next, so that others have their turn between."""

    def tick(self, now: float) -> float | None: ...

    def interrupted(self) -> None:
        """The program was interrupted in the middle of any of these, or of what was called as the owner."""

    def close(self) -> None: ...


@runtime_checkable
class SteppedClock(Protocol):
    """A clock that stands still until it is moved, and says so to those who asked (``jmsish.testing.VirtualClock``)."""

    def __call__(self) -> float: ...

    def subscribe(self, listener: Any) -> None: ...

    def unsubscribe(self, listener: Any) -> None: ...


def as_stepped_clock(clock: Callable[[], float]) -> SteppedClock | None:
    """The clock, where it is one that is moved.

    A plain function, such as ``time.time``, is not asked whether it has the methods: that is a fifth of what the start
    of a broker costs.
    """
    if isinstance(clock, (BuiltinFunctionType, FunctionType)):
        return None
    return clock if isinstance(clock, SteppedClock) else None


T = TypeVar("T")

Steps = Generator["tuple[Future[Any], float | None]", Any, T]
"""A procedure: yields what it waits for and until when (monotonic seconds), returns its result."""


class ClientCore(Protocol):
    """A sans-I/O client connection; every member is used by its owner only."""

    now: float
    shift: float
    """By how much ``now`` is ahead of monotonic time: as far as a test's clock was moved."""
    calls: list[tuple[Callable[..., Any], tuple[Any, ...]]]
    failure: JMSError | None
    exception_listener: Callable[[JMSError], Any] | None

    @property
    def offline(self) -> bool:
        """The connection is lost and is being made again: `reconnect` is to be run."""

    @property
    def dialling(self) -> Any:
        """A future that `reconnect` waits for, and that the driver makes come true: by a connection to its `place`."""

    @property
    def leaving(self) -> Any:
        """A future that `reconnect` waits for between two attempts: nothing is read meanwhile."""

    @property
    def output_size(self) -> int:
        """Octets waiting to be written."""

    def receive(self, data: bytes) -> None: ...

    def receive_eof(self) -> None: ...

    def take_output(self) -> bytes: ...

    def tick(self, now: float) -> float | None: ...

    def fail(self, error: JMSError) -> None: ...

    def lose(self, error: JMSError) -> None:
        """The wire is gone: the end, or the beginning of another connection."""

    @property
    def peer(self) -> str:
        """The broker's address, for errors and logs."""

    def close(self) -> Steps[None]: ...

    def reconnect(self) -> Steps[None]: ...

    def join(self, target: ConnectionTarget, make_engine: Callable[[str], Engine]) -> None:
        """The wire leads to `place` from now on, where an engine speaks that is made for a container id, or none."""
