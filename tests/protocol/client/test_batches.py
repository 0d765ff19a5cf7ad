"""The frames of a batch, and what a lost transaction does to a receive."""

import pytest

from jmsish.client.batch import Batch
from jmsish.client.receive import receive
from tests.support.client.script import play, scripts
from tests.support.protocol.peer import Peer, message


@scripts("""
A batch without prefetch asks for one message, and then for the rest in one drain
    TRANSACTED; open prefetch=0; enqueue 4; batch 3 -> [m1 m2 m3] => credit 1, drain, accepted in a transaction 0-2

A redelivered message comes alone, and no other is requested
    CLIENT; open prefetch=0; enqueue delivery_count=1; enqueue 2; batch 3 -> [m1*2] => credit 1

A redelivered message behind a new one goes back
    CLIENT; open prefetch=0; enqueue; enqueue delivery_count=1; batch 2 -> [m1] => credit 1, drain, released 1

An expired message is skipped
    CLIENT; open; enqueue; enqueue expired=True; enqueue; batch 3 -> [m1 m3], warning: discarded...

A full buffer needs no frame
    CLIENT; open prefetch=100; enqueue 3; batch 2 -> [m1 m2] => nothing

A batch can exceed the prefetch
    CLIENT; open prefetch=2; enqueue 6; batch 5 -> [m1 m2 m3 m4 m5]

A linger ends when the batch is full
    CLIENT; open prefetch=0; enqueue; batch 2 linger=5 -> nothing; enqueue 2 -> [m1 m2] => nothing

A linger ends with a drain
    CLIENT; open prefetch=0; enqueue; batch 3 linger=5 -> nothing => credit 1, credit 2; wait 5 -> [m1] => drain

A silent broker makes the batch short
    CLIENT; open prefetch=0; enqueue; ignore drains; batch 3 -> nothing; wait 1 -> [m1]

A cancelled linger gives back its credit and its messages
    TRANSACTED; open prefetch=0; enqueue 2; batch 3 linger=5; cancel -> CancelledError => drain, released 0-1

The messages of a cancelled batch stay until no other can overtake them
    CLIENT; open prefetch=0; enqueue 2; ignore drains; batch 3 linger=5; cancel -> CancelledError => drain;
    answer_drain => released 0-1

A connection that is lost during a linger takes the messages with it
    TRANSACTED; open prefetch=0; enqueue; batch 3 linger=5 timeout=2; cut -> ...; wait 2 -> []

A blocked receive in a block learns of a lost connection during the outage
    TRANSACTED; open; enter_block; enqueue; receive -> m1; receive; cut -> ..., TransactionRolledBackError, ...

A blocked receive in a block learns of a lost control link
    TRANSACTED; open; enter_block; enqueue; receive -> m1; receive;
    expire_transaction -> TransactionRolledBackError, ...

A block without work outlasts a lost control link
    TRANSACTED; open; enter_block; receive; expire_transaction -> nothing; enqueue -> m1
""")
def test_script(script, caplog):
    play(script, caplog)


@pytest.mark.parametrize("has_arrived", [False, True])
def test_first_batch_delivers_the_messages_ahead_of_an_oversized_one(has_arrived):
    peer = Peer(max_message_size=100)
    handle = peer.open(peer.session(), 10)
    handle.batch_prefetch = 0
    peer.messages += [message(1), message(2), message("x" * 200)]
    if has_arrived:
        peer.pump()
    assert handle.consumer.is_blocked == has_arrived
    batch = Batch(5, 0)
    peer.run(handle.draw(batch.receive, None, True))
    assert [each.payload for each in batch.deliveries] == [message(1), message(2)]


def test_first_batch_returns_the_prefetched_messages_that_are_within_the_size_limit():
    peer = Peer(max_message_size=100)
    handle = peer.open(peer.session(), 10)
    handle.batch_prefetch = 0
    peer.enqueue(5)
    peer.run(handle.draw(Batch(2, 0).receive, None, True))
    assert not handle.consumer.buffer


def begin_first_batch():
    """Return a peer, a handle with a default prefetch, and its first batch, which has just written a detach."""
    peer = Peer(profile="activemq")
    handle = peer.open(peer.session(), 10)
    handle.batch_prefetch = 0
    peer.enqueue(3)
    batch = Batch(2, 0)
    steps = handle.draw(batch.receive, None, True)
    waiting, _ = next(steps)
    assert handle.consumer.link is None
    return peer, handle, steps, waiting


def test_close_ends_a_first_batch_that_is_replacing_its_link():
    peer, handle, steps, waiting = begin_first_batch()
    handle.begin_close()
    peer.pump()
    assert waiting.done()
    assert next(steps, None) is None


def test_poll_after_a_cancelled_first_batch_waits_for_the_new_link():
    peer, handle, steps, _ = begin_first_batch()
    steps.close()
    peer.messages.append(message(1))
    assert peer.run(handle.draw(receive, None, wait=False)) is not None
