"""The sweep: a spare link takes the new messages, while a drain fetches what is stranded without a proof."""

import pytest

from jmsish import AcknowledgeMode, Queue
from jmsish.client.commit import commit
from jmsish.client.consumer import ClientConsumer
from jmsish.client.receive import receive as receive_message
from jmsish.codec.states import AmqpError
from tests.protocol.client.test_artemis_order import AUTO, describe, receive, start
from tests.support.protocol.racing_peer import RacingPeer


def record_spares(peer):
    """Return a list that gets each link with a priority."""
    accept, spares = peer.answer_attach, []

    def answer_attach(link):
        if link.remote_properties:
            spares.append(link)
        accept(link)

    peer.answer_attach = answer_attach
    return spares


@pytest.mark.parametrize("closes_first", [False, True])
def test_sweep_frees_what_is_stranded_without_proof(closes_first):
    peer, session, first = start(sent=1)
    peer.script(drain=[1, 1, 1])
    peer.run(first.close() if closes_first else commit(session))
    second = peer.consumer(session)
    peer.send(2)
    assert receive(peer, second, 3) == "2 3 4"


def test_burst_that_overflows_the_spare_keeps_its_order():
    peer, session, first = start(prefetch=2, sent=1)
    peer.run(first.close())
    peer.send(4)
    assert receive(peer, peer.consumer(session), 4) == "2 3 4 5"


def test_poll_gets_what_its_own_drain_has_stranded_before_a_sibling_gets_a_later_message():
    peer, _, first, second = start_two()
    peer.script(drain=[1])
    assert receive(peer, first, 1) == "3"
    peer.send()
    assert receive(peer, second, 1) == "4"


@pytest.mark.parametrize("mode", [AUTO, AcknowledgeMode.TRANSACTED])
def test_first_poll_of_a_second_consumer_is_swept(mode):
    peer, session, first = start(mode, sent=1)
    second = peer.consumer(session)
    peer.script(drain=[1])
    assert receive(peer, second, 1) == "2"
    peer.send()
    assert receive(peer, first, 1) == "3"


def test_group_that_came_before_the_second_consumer_allows_a_spare_only_at_its_opening():
    peer = RacingPeer()
    session, spares = peer.session(AUTO), record_spares(peer)
    first = peer.consumer(session)
    peer.send(group="a")
    assert receive(peer, first, 1) == "1"
    second = peer.consumer(session)
    assert len(spares) == 1
    assert receive(peer, second, 1) == "none"
    assert len(spares) == 1


def start_two(mode=AUTO, **options):
    """Return a peer, a session and two consumers, of which the second has received message 2."""
    peer, session, first = start(mode, sent=1, **options)
    second = peer.consumer(session)
    peer.send()
    assert receive(peer, second, 1) == "2"
    peer.take_log()
    return peer, session, first, second


@pytest.mark.parametrize("mode", [AUTO, AcknowledgeMode.CLIENT])
def test_remaining_consumer_gets_credit_only_after_the_detach_that_frees_a_stranded_message(mode):
    peer, session, first, second = start_two(mode)
    peer.send()
    assert describe(peer.run(receive_message(second, None))) == "3"  # This leaves it with unused credit.
    session.deliveries.acknowledge(None)
    peer.pump()
    peer.take_log()
    peer.script(drain=[1], credit=[0, 1])
    peer.run(second.close())
    writes = peer.take_writes()
    assert receive(peer, first, 2) == "4 5"
    assert writes == "drain | detach | credit 10"


def test_sweep_adds_three_round_trips_to_an_empty_poll():
    peer, _, _, second = start_two()
    assert receive(peer, second, 1) == "none"
    assert peer.take_writes().endswith("drain | attach, credit 10, drain | drain | detach")


def test_message_that_stays_stranded_during_a_sweep_precedes_those_of_the_spare():
    peer, session, first, second = start_two(AcknowledgeMode.TRANSACTED)
    spares = record_spares(peer)
    peer.send(2)
    assert receive(peer, second, 2) == "3 4"

    def strand_two_and_send_one_to_the_spare(moment):
        if moment == "drain" and peer.sent == 4:
            return 2
        return int(moment == "frame" and peer.sent == 6 and any(each.credit for each in spares))

    peer.race = strand_two_and_send_one_to_the_spare
    assert receive(peer, second, 1) == "5"
    peer.run(commit(session))
    assert receive(peer, first, 2) == "6 7"


@pytest.mark.parametrize(("prefetch", "reopens"), [(0, True), (10, False)])
def test_close_before_the_commit_needs_no_spare(prefetch, reopens):
    peer, session, first = start(prefetch=prefetch, sent=1)
    spares = record_spares(peer)
    assert receive(peer, first, 1) == "none"
    peer.run(first.close())
    if reopens:
        assert receive(peer, peer.consumer(session, prefetch), 1) == "none"
    peer.run(commit(session))
    assert spares == []


def poll_with_two_consumers(peer, priority=0, **fields):
    """Let one of two consumers receive a message with these fields, and poll. Return the spares after that message."""
    session = peer.session(AUTO)
    first, second = (ClientConsumer(session, Queue("q"), prefetch=10, priority=priority) for _ in range(2))
    for consumer in (first, second):
        peer.run(session.add_consumer(consumer))
    peer.send(**fields)
    assert receive(peer, second, 1) == "1"
    spares = record_spares(peer)
    assert receive(peer, first, 1) == "none"
    return spares


def test_spare_outranks_its_consumer_by_one():
    [spare] = poll_with_two_consumers(RacingPeer(), priority=5)
    assert spare.remote_properties == {"priority": 6}


def test_queue_that_has_delivered_a_group_gets_no_spare():
    assert poll_with_two_consumers(RacingPeer(), group="a") == []


def test_queue_that_has_delivered_nothing_gets_no_spare_for_a_poll():
    peer = RacingPeer()
    session = peer.session(AUTO)
    first, _ = peer.consumer(session), peer.consumer(session)
    spares = record_spares(peer)
    assert receive(peer, first, 1) == "none"
    assert spares == []


def test_no_spare_goes_through_a_router():
    peer = RacingPeer(properties={"product": "qpid-dispatch-router"})
    spares = record_spares(peer)
    assert poll_with_two_consumers(peer) == []
    session = peer.session()
    first = peer.consumer(session)
    peer.send(2)
    receive(peer, first, 1)
    peer.run(first.close())
    peer.consumer(session)
    peer.run(session.close())
    assert spares == []


def test_refusal_of_a_spare_is_remembered_and_loses_no_message():
    peer, _, first, _ = start_two()
    accept, full = peer.answer_attach, AmqpError("amqp:internal-error", "AMQ229200")
    peer.answer_attach = lambda link: link.refuse(full) if link.remote_properties else accept(link)
    spares = record_spares(peer)
    peer.script(drain=[1])
    assert receive(peer, first, 3) == "3 none none"
    assert len(spares) == 1


@pytest.mark.parametrize("waits", range(4))
@pytest.mark.parametrize("race", [[], [1], [1, 1], [0, 1], [0, 0, 1]])
def test_interrupted_sweep_loses_and_counts_nothing_and_leaves_no_spare(waits, race):
    peer, session, first, second = start_two()
    peer.script(drain=race)
    polling = receive_message(first, None, wait=False)
    received = []
    try:
        peer.interrupt(polling, after=waits)
    except StopIteration as stop:
        received += [describe(stop.value)] if stop.value else []
    peer.script()
    peer.pump()
    peer.core.now += 60
    received += [each for each in receive(peer, second, 4).split() if each != "none"]
    received += [each for each in receive(peer, first, 2).split() if each != "none"]
    assert sorted(received) == [str(number) for number in range(3, peer.sent + 1)]
    assert list(session.links) == [first, second]
