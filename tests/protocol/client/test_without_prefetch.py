"""A consumer with `prefetch=0` holds credit or a message only while the application waits for one."""

import asyncio

import pytest

from jmsish.client.receive import receive
from jmsish.errors import OperationTimeoutError
from jmsish.modes import AcknowledgeMode
from tests.support.protocol.peer import Peer, message


def interrupt(error):
    def end_wait(peer, consumer):
        receiving = receive(consumer, None)
        next(receiving)
        yield
        with pytest.raises(error):
            receiving.throw(error())

    return end_wait


def stop_during_receive(peer, consumer):
    receiving = receive(consumer, None)
    next(receiving)
    yield
    peer.core.stop()


def stop_with_listener(peer, consumer):
    consumer.set_listening(True)
    yield
    peer.core.stop()


def remove_listener(peer, consumer):
    consumer.set_listening(True)
    yield
    consumer.set_listening(False)


every_ending = pytest.mark.parametrize(
    "ending",
    [
        pytest.param(interrupt(asyncio.CancelledError), id="cancel"),
        pytest.param(interrupt(KeyboardInterrupt), id="ctrl-c"),
        stop_during_receive,
        stop_with_listener,
        remove_listener,
    ],
)


def start_waiting(ending, mode=AcknowledgeMode.AUTO, **options):
    """Return the peer, its waiting consumer, and a function that ends the wait."""
    peer = Peer(**options)
    consumer = peer.consumer(peer.session(mode), prefetch=0)
    peer.take_log()
    steps = ending(peer, consumer)
    next(steps)
    assert peer.take_log() == ["credit 1"]
    return peer, consumer, lambda: next(steps, None)


@every_ending
def test_the_credit_is_withdrawn(ending):
    peer, _, end_wait = start_waiting(ending)
    end_wait()
    assert peer.take_log() == ["drain"]
    peer.enqueue(1)
    assert peer.messages == [message(1)]


@every_ending
@pytest.mark.parametrize("has_arrived", [False, True])
def test_a_message_that_crosses_the_end_of_the_wait_is_released(ending, has_arrived):
    peer, consumer, end_wait = start_waiting(ending)
    peer.messages.append(message(1))
    if has_arrived:
        peer.pump()
    end_wait()
    assert peer.take_log()[-1] == "released 0"
    assert not consumer.buffer


def test_artemis_reads_the_drain_before_the_release():
    peer, _, end_wait = start_waiting(remove_listener, profile="artemis")
    peer.answers_drains = False
    peer.messages.append(message(1))
    end_wait()
    assert peer.take_log() == ["drain", "attach", "detach", "released 0"]


@pytest.mark.parametrize("profile", ["rabbitmq", "activemq", "dispatch"])
def test_the_message_is_kept_where_a_release_would_harm_it(profile):
    peer, consumer, end_wait = start_waiting(remove_listener, profile=profile)
    peer.messages.append(message(1))
    end_wait()
    assert peer.take_log() == ["drain"]
    assert peer.receive(consumer, 1) == [message(1)]


def test_a_presettled_message_is_kept():
    peer, consumer, end_wait = start_waiting(remove_listener, AcknowledgeMode.NONE)
    peer.links[0].send(message(1), settled=True)
    end_wait()
    peer.pump()
    assert peer.receive(consumer, 1) == [message(1)]


def test_a_message_that_arrives_after_a_slow_final_poll_is_released():
    peer = Peer()
    consumer = peer.consumer(peer.session(AcknowledgeMode.AUTO), prefetch=0)
    peer.answers_drains = False
    receiving = receive(consumer, 5.0)
    _, deadline = next(receiving)
    with pytest.raises(StopIteration):
        while True:
            peer.core.now = deadline
            _, deadline = receiving.throw(OperationTimeoutError("timed out"))
    peer.enqueue(1)
    assert peer.take_log()[-1] == "released 0"


def test_the_response_to_the_withdrawal_does_not_end_the_next_poll():
    peer, consumer, end_wait = start_waiting(remove_listener)
    end_wait()
    peer.engine.receive(peer.core.take_output())
    peer.links[0].drained()
    peer.messages.append(message(1))
    assert peer.receive(consumer, 1) == [message(1)]


def test_a_waiting_receive_gets_credit_again_when_the_connection_starts():
    peer = Peer()
    consumer = peer.consumer(peer.session(AcknowledgeMode.AUTO), prefetch=0)
    receiving = peer.begin(receive(consumer, None))
    peer.core.stop()
    peer.pump()
    peer.core.start()
    peer.enqueue(1)
    assert peer.run(receiving).payload == message(1)
