"""The thread that calls a session's listeners, one message after the other."""

from __future__ import annotations

import logging
import threading
import weakref
from collections.abc import Callable
from concurrent.futures import Future
from time import monotonic
from typing import TYPE_CHECKING, Any

from jmsish._api.session import NO_AUTOMATIC_ROLLBACK, PATIENCE, back_off
from jmsish.client.consumer import ClientConsumer
from jmsish.drivers.client import shutdown
from jmsish.drivers.client.callbacks import reject_coroutine
from jmsish.drivers.threads import log_exception
from jmsish.engine.native.delivery import Delivery
from jmsish.errors import IllegalStateError, JMSError
from jmsish.message import Message

if TYPE_CHECKING:
    from jmsish.sync.session import Session

log = logging.getLogger("jmsish.client")

#: Seconds that an exiting program waits for running listeners.
_EXIT_TIMEOUT = 1.0

_listener_threads: weakref.WeakSet[ListenerThread] = weakref.WeakSet()


class ListenerThread:
    """Hands messages to the listeners of one session, in the order in which they arrived."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._busy = threading.Lock()
        self.consumer: ClientConsumer | None = None
        """Whose listener is running."""
        self._thread = threading.Thread(target=self._run, name="jmsish listeners", daemon=True)
        self._thread.start()
        _listener_threads.add(self)

    @property
    def is_current(self) -> bool:
        """Whether the caller is a listener of this session."""
        return threading.current_thread() is self._thread

    @property
    def runner(self) -> int | None:
        """The thread that calls the listeners."""
        return self._thread.ident

    def wait_until_idle(self, timeout: float | None = None) -> None:
        """Wait for the listener that is running (JMS 3.1, 6.1.5: stop and close wait for it)."""
        if not self.is_current and self._thread.is_alive():  # it is not in a child made by fork
            limit = -1 if timeout is None else min(timeout, threading.TIMEOUT_MAX)
            if self._busy.acquire(timeout=limit):
                self._busy.release()

    def finish(self, timeout: float) -> None:
        """Stop delivering messages and wait for the running listener."""
        if self._thread.is_alive():
            self._session._driver.call(self._session._core.begin_close, self.consumer is not None)
            self.wait_until_idle(timeout)

    def forbid(self, what: str) -> None:
        if self.is_current:
            raise IllegalStateError(f"{what} from a listener of its own would wait for itself")

    def _run(self) -> None:
        session = self._session
        driver, core = session._driver, session._core
        while True:
            try:
                prompt: Future[None] | None = driver.call(core.dispatcher_wakeup)
                if prompt is None:
                    return
                if not prompt.done():  # nothing to do: the session is left to others
                    driver.wait(prompt, None)
                    continue
                session._exclusive.wait(looking=True)
                with self._busy:
                    try:
                        failures = self._deliver()
                    finally:
                        session._exclusive.leave()
                pause = back_off(failures)
                if pause:
                    self._pause(pause, failures)
            except JMSError as error:
                if core.closing or core.failure is not None:
                    log.debug("the listeners of a session end: %s", error)
                    return
                log.warning("the broker was late to answer what a failed listener asked of it: %s", error)

    def _deliver(self) -> int:
        """Call one listener; how often its message has failed in a row."""
        driver, core = self._session._driver, self._session._core
        driver.refresh()
        if core.controller is not None and core.controller.accepted is None:
            driver.run(core.wait_for_transaction())
        ready = driver.call(self._take)
        if ready is None:
            return 0
        consumer, delivery, listener = ready
        self._session._exclusive.is_looking = False
        try:
            reject_coroutine(listener(self._session._message(delivery)))
        except BaseException:
            log_exception(log, "a listener of %s failed", consumer.destination)
            return self._handle_failure(consumer)
        finally:
            self.consumer = None
        driver.call(core.deliveries.listener_returned)
        driver.flush_soon()
        return 0

    def _handle_failure(self, consumer: ClientConsumer) -> int:
        core = self._session._core
        if core.controller is not None and core.controller.has_work:
            log.warning(NO_AUTOMATIC_ROLLBACK, consumer.destination)
        return self._session._driver.run(core.listener_failed())

    def _take(self) -> tuple[ClientConsumer, Delivery, Callable[[Message], Any]] | None:
        """The next message and the listener it is for, chosen in one step: whoever closes the consumer, or takes its
        listener away, either comes before it or waits for it."""
        ready = self._session._core.next_for_listener()
        if ready is None:
            return None
        self.consumer = ready[0]
        listener = self._session._faces[self.consumer]._listener
        assert listener is not None
        return (*ready, listener)

    def _pause(self, seconds: float, failures: int) -> None:
        """Wait before the next try, or until the session closes."""
        if failures == PATIENCE + 1:
            log.warning("a message failed %d times in a row; its consumer backs off", failures)
        core, driver = self._session._core, self._session._driver
        try:
            driver.wait(core.ending, core.connection.now + seconds)
        except JMSError:
            return


def _finish_listeners() -> None:
    """Let running listeners return, so that the messages they have processed are acknowledged."""
    deadline = monotonic() + _EXIT_TIMEOUT
    for thread in list(_listener_threads):
        thread.finish(max(deadline - monotonic(), 0.0))


shutdown.before_close.append(_finish_listeners)
