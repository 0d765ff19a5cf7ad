"""One signal stops every worker and relay in the process."""

import signal
import threading

import pytest

from jmsish.app.signals import STOP_SIGNALS, StopSignals, request_stop, stop_on_hangup
from tests.support.platforms import WINDOWS


@pytest.fixture(params=STOP_SIGNALS, ids=lambda number: number.name)
def number(request):
    """A stop signal, and a list that records the calls of its usual handler."""
    calls = []
    previous = signal.signal(request.param, lambda *_: calls.append(1))
    yield request.param, calls
    signal.signal(request.param, previous)


@pytest.fixture
def other():
    """A block that is open in another thread."""
    other = StopSignals()
    thread = threading.Thread(target=other.__enter__)
    thread.start()
    thread.join()
    yield other
    other.__exit__()


def test_first_signal_reaches_the_main_thread_and_the_second_has_its_usual_effect(number):
    number, calls = number
    with StopSignals() as first, StopSignals() as second:
        signal.raise_signal(number)
        assert (first.received, second.received, calls) == (True, True, [])
        signal.raise_signal(number)
        assert calls == [1]


def test_other_threads_stop_after_the_last_block_of_the_main_thread(number, other):
    with StopSignals():
        with StopSignals():
            signal.raise_signal(number[0])
        assert not other.received
    assert other.received


def test_other_threads_go_on_if_the_main_thread_ends_its_block_without_a_signal(other):
    with StopSignals():
        pass
    assert not other.received


def test_request_reaches_other_threads_at_once_if_the_main_thread_runs_nothing(other):
    request_stop()
    assert other.received


def test_blocks_can_end_in_any_order(number):
    (number, calls), first, second = number, StopSignals().__enter__(), StopSignals().__enter__()
    first.__exit__()
    signal.raise_signal(number)
    second.__exit__()
    assert (second.received, calls) == (True, [])


def test_usual_handler_returns_after_the_last_block(number):
    (number, calls), first, second = number, StopSignals().__enter__(), StopSignals().__enter__()
    first.__exit__()
    second.__exit__()
    signal.raise_signal(number)
    assert calls == [1]


@pytest.fixture
def hangup():
    if WINDOWS:
        pytest.skip("Windows has no SIGHUP")
    previous = signal.signal(signal.SIGHUP, signal.SIG_DFL)
    yield signal.SIGHUP
    signal.signal(signal.SIGHUP, previous)


def test_hangup_stops_and_never_counts_as_the_second_signal(hangup, number):
    number, calls = number
    with stop_on_hangup(), StopSignals() as block:
        signal.raise_signal(hangup)
        signal.raise_signal(hangup)
        assert (block.received, calls) == (True, [])
        signal.raise_signal(number)
        assert calls == [1]
    assert signal.getsignal(hangup) == signal.SIG_DFL


@pytest.mark.parametrize("handler", [signal.SIG_IGN, lambda *_: None], ids=["ignored", "handled"])
def test_hangup_is_left_to_the_application(hangup, handler):
    signal.signal(hangup, handler)
    with stop_on_hangup(), StopSignals() as block:
        signal.raise_signal(hangup)
    assert not block.received
    assert signal.getsignal(hangup) == handler
