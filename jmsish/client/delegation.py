"""Lets the caller of a commit wait once.

A commit waits for the outcomes of its sends, and then for that of the discharge. In between, its caller would wake only
to send the discharge and sleep again, which costs a thread two switches. So that step is *delegated*: whoever reads the
last outcome takes it, once the rest of that input has been handled.

The procedure is the same, and only runs sooner. It therefore still sends no discharge after a refusal. A caller that
has stopped waiting has withdrawn the step, so none follows a timeout or an interrupt either.
"""

from __future__ import annotations

from concurrent.futures import Future
from typing import Any

from jmsish.client.operations import Procedure, StepFuture
from jmsish.errors import JMSError, OperationTimeoutError, TransactionInDoubtError


class _Call(StepFuture[None]):
    """A procedure whose caller is asleep. This future completes when the caller must go on."""

    has_stepped = False
    end: BaseException | None = None
    """What the delegated step has raised, which is `StopIteration` if it has returned."""

    def __init__(self, owner: Delegation, procedure: Procedure[Any], wait: tuple[Future[Any], float | None]) -> None:
        super().__init__()
        self._owner = owner
        self._procedure = procedure
        self.future, self.deadline = wait
        self.future.add_done_callback(self._on_ready)

    def _on_ready(self, _: object) -> None:
        if self._owner.is_reading:
            self._owner.ready.append(self)
        else:  # Only a reader is sure to write the step's output.
            self.set_result(None)

    def step(self) -> None:
        """Take the delegated step, and let the caller sleep on if the next wait allows that."""
        if self.abandoned or self.future.exception() is not None:
            self.set_result(None)
            return
        alarm = self.deadline
        self.has_stepped = True
        try:
            self.future, self.deadline = self._procedure.send(self.future.result())
        except BaseException as raised:
            # An interrupt is meant for the reader's thread. A signal handler can raise any class.
            is_interrupt = not isinstance(raised, (JMSError, StopIteration))
            self.end = _interrupted_error() if is_interrupt else raised
            self.set_result(None)
            if is_interrupt:
                raise
            return
        # The caller's timer is still set to `alarm`, so the caller must wake now if the new deadline comes sooner.
        if self.deadline is None or (alarm is not None and alarm <= self.deadline):
            self.future.add_done_callback(self.wake)
        else:
            self.set_result(None)

    def wake(self, _: object = None) -> None:
        self.set_result(None)


class Delegation:
    """The delegated steps of one connection."""

    def __init__(self) -> None:
        self.is_reading = False
        self.ready: list[_Call] = []

    def delegate[T](self, procedure: Procedure[T]) -> Procedure[T]:
        """Run a procedure, and delegate the step that follows its first wait."""
        error: BaseException | None = None
        try:
            call = _Call(self, procedure, procedure.send(None))
            try:
                yield call, call.deadline
            except GeneratorExit:
                raise
            except OperationTimeoutError as timeout:
                error = None if call.has_stepped else timeout  # After the step, that deadline no longer applies.
            except BaseException as thrown:
                error = thrown
            finally:
                call.abandoned = True
            if call.end is not None:
                raise error or call.end
            future, deadline = call.future, call.deadline
            while True:
                if error is None:
                    try:
                        result = future.result() if future.done() else (yield future, deadline)
                    except GeneratorExit:
                        raise
                    except BaseException as thrown:
                        error = thrown
                future, deadline = procedure.send(result) if error is None else procedure.throw(error)
                error = None
        except StopIteration as stop:
            return stop.value  # type: ignore[no-any-return]
        except GeneratorExit:
            procedure.close()
            raise
        finally:
            error = None  # Its traceback refers to this frame.

    def take_steps(self) -> None:
        while self.ready:
            self.ready.pop(0).step()

    def wake_callers(self) -> None:
        """Leave the steps to their callers, because the input could not be handled."""
        while self.ready:
            self.ready.pop(0).wake()


def _interrupted_error() -> TransactionInDoubtError:
    text = "an interrupt in another thread ended the connection while the commit was being sent"
    return TransactionInDoubtError(text, scope="transaction")
