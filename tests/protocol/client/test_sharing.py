"""Equal consumers of a session have one link: an open one's on Artemis, and a closed one's there and on Classic."""

import pytest

from jmsish import AcknowledgeMode, IllegalStateError, JMSError, Topic
from jmsish.client.commit import commit, rollback
from jmsish.client.dispatch import next_for_listener
from jmsish.client.held import HeldDeliveries
from jmsish.client.receive import receive as receive_message
from jmsish.client.subscriptions import Subscription
from jmsish.codec.states import AmqpError
from tests.protocol.client.test_artemis_order import AUTO, CLIENT, describe, list_releases
from tests.support.protocol.peer import SESSION_CALLS, Peer
from tests.support.protocol.racing_peer import RacingPeer

TRANSACTED = AcknowledgeMode.TRANSACTED


def start(mode=TRANSACTED, prefetch=10, sent=1, **options):
    """Return a peer, a session and a handle that has received message 1."""
    peer = RacingPeer(**options)
    session = peer.session(mode)
    first = peer.open(session, prefetch)
    peer.send(sent)
    assert poll(peer, first) == "1"
    peer.take_log()
    return peer, session, first


def poll(peer, *handles):
    return " ".join(describe(peer.run(each.draw(receive_message, None, wait=False))) for each in handles)


def test_second_consumer_opens_receives_and_closes_without_a_round_trip():
    peer, session, first = start(sent=4)
    second = peer.open(session)
    assert poll(peer, second, first) == "2 3"
    peer.run(second.close())
    assert poll(peer, first) == "4"
    assert [each for each in peer.take_log() if not each.startswith(("accepted", "credit"))] == []


def test_commit_releases_nothing():
    peer, session, _ = start(sent=3)
    peer.open(session)
    peer.run(commit(session))
    assert peer.take_log() == ["commit", "declare"]


def test_empty_poll_takes_one_round_trip():
    peer, session, first = start()
    second = peer.open(session)
    assert poll(peer, first) == "none"
    peer.take_log()
    assert poll(peer, second) == "none"
    assert peer.take_log() == ["drain", "credit 10"]


@pytest.mark.parametrize("prefetches", [(0, 0), (0, 10), (10, 0), (1, 10)])
@pytest.mark.parametrize("mode", [AUTO, AcknowledgeMode.DUPS_OK, CLIENT, AcknowledgeMode.INDIVIDUAL, TRANSACTED])
def test_message_that_a_poll_strands_comes_first_for_the_other_consumer(mode, prefetches):
    peer, session, first = start(mode, prefetches[0])
    second = peer.open(session, prefetches[1])
    peer.script(drain=[1])
    received = [poll(peer, first)]
    peer.send(2)
    received += poll(peer, second, first, second).split()
    assert [each for each in received if each != "none"] == ["2", "3", "4"]
    assert list_releases(peer) == []


@pytest.mark.parametrize("mode", [CLIENT, TRANSACTED])
def test_failed_messages_of_a_closed_consumer_come_first_for_the_other(mode):
    peer, session, first = start(mode, sent=3)
    second = peer.open(session)
    assert poll(peer, second) == "2"
    peer.run(first.close())
    peer.script(drain=[1])
    peer.run(session.recover() if mode is CLIENT else rollback(session))
    assert poll(peer, *[second] * 4) == "1* 2* 3 4"


@pytest.mark.parametrize("prefetch", [0, 1])
def test_rolled_back_message_precedes_the_large_ones_that_another_consumers_credit_has_stranded(prefetch):
    peer, session, _ = start(prefetch=30, prefetch_bytes=None)
    second = peer.open(session, prefetch)
    peer.strands_again = True
    peer.queue += peer.create(14, size=80_000)
    peer.run(rollback(session))
    assert poll(peer, *[second] * 15).split() == ["1*", *map(str, range(2, 16))]


@pytest.mark.parametrize("settings", [{"selector": "a = 1"}, {"priority": 1}, {"source": Topic("q")}], ids=str)
def test_unequal_consumer_gets_its_own_link(settings):
    peer, session, first = start()
    assert peer.open(session, **settings).consumer is not first.consumer


def test_consumers_of_a_plain_topic_get_a_link_each():
    peer, session, _ = start()
    assert peer.open(session, source=Topic("t")).consumer is not peer.open(session, source=Topic("t")).consumer


def test_link_of_a_worker_is_not_shared():
    peer, session, first = start()
    HeldDeliveries(first.consumer, on_loss=list)
    assert peer.open(session).consumer is not first.consumer


def test_unshared_subscription_still_refuses_a_second_consumer():
    peer = RacingPeer(client_id="shop")
    session, settings = peer.session(), {"source": Topic("t"), "subscription": Subscription("s", True, False)}
    peer.open(session, **settings)
    with pytest.raises(IllegalStateError, match="has a consumer already"):
        peer.open(session, **settings)


def test_link_reads_ahead_only_for_the_consumer_that_has_a_prefetch():
    peer, session, first = start(prefetch=0, sent=30)
    second = peer.open(session, 10)
    assert poll(peer, first) == "2"
    assert not first.consumer.may_hold_unread
    assert poll(peer, second) == "3"
    assert poll(peer, *[first] * 15).split() == [str(each) for each in range(4, 19)]
    assert not first.consumer.may_hold_unread
    assert list_releases(peer) == []


def test_close_releases_what_the_remaining_consumer_would_not_have_prefetched():
    peer, session, first = start(sent=4)
    second = peer.open(session, 0)
    peer.run(first.close())
    assert [(each.number, each.failures) for each in peer.queue] == [(2, 0), (3, 0), (4, 0)]
    assert not second.consumer.may_hold_unread
    assert poll(peer, second, second, second) == "2 3 4"


@pytest.mark.parametrize("prefetch", [0, 10])
def test_close_ends_only_its_own_receive_which_takes_no_message(prefetch):
    peer, session, first = start(prefetch=prefetch)
    second, third = peer.open(session, prefetch), peer.open(session, prefetch)
    receiving = peer.begin(second.draw(receive_message, None))
    peer.run(third.close())
    assert second.consumer.waiter is not None
    peer.send()
    peer.run(second.close())
    assert peer.run(receiving) is None
    assert poll(peer, first) == "2"


def test_cancellation_is_not_hidden_by_a_close():
    peer, session, _ = start()
    second = peer.open(session)
    receiving = second.draw(receive_message, None)
    next(receiving)
    second.begin_close()
    with pytest.raises(KeyboardInterrupt):
        receiving.throw(KeyboardInterrupt())


@pytest.mark.parametrize("overlaps", [False, True])
def test_closed_consumer_stays_closed_and_cannot_close_its_successor(overlaps):
    peer, session, first = start(sent=2)
    second = peer.open(session) if overlaps else None
    peer.run(first.close())
    second = second or peer.open(session)
    peer.run(first.close())
    assert first.closed
    assert first.receive_now() is None
    with pytest.raises(IllegalStateError, match="closed"):
        poll(peer, first)
    assert poll(peer, second) == "2"


def test_link_ends_with_the_last_consumer():
    peer, session, first = start(AUTO, sent=3)
    second = peer.open(session)
    first.begin_close()
    peer.run(second.close())
    peer.run(first.close())
    assert not session.links
    assert [each.number for each in peer.queue] == [2, 3]


def test_failure_of_the_link_reaches_every_consumer():
    peer, session, first = start()
    second = peer.open(session)
    peer.links[0].detach(closed=True, error=AmqpError("amqp:resource-deleted", "gone"))
    peer.pump()
    for handle in (first, second):
        with pytest.raises(JMSError, match="gone"):
            poll(peer, handle)


def test_listeners_take_turns_and_a_consumer_without_one_gets_nothing():
    peer, session, first = start(CLIENT, sent=6)
    second, third = peer.open(session), peer.open(session, 0)
    first.set_listener(print)
    third.set_listener(print)

    def call():
        consumer, delivery = next_for_listener(session)
        session.listeners.end_call()
        return consumer.user, describe(delivery)

    assert [call(), call(), call()] == [(first, "2"), (third, "3"), (first, "4")]
    peer.run(third.close())
    assert call() == (first, "5")
    peer.run(first.close())
    assert next_for_listener(session) is None
    assert poll(peer, second) == "6"


# Adoption


@pytest.mark.parametrize("mode", [TRANSACTED, CLIENT])
def test_successor_adopts_the_link_and_what_is_stranded_on_it(mode):
    peer, session, first = start(mode)
    peer.script(drain=[1])
    peer.run(first.close())
    peer.send(2)
    peer.run(peer.open(session).close())
    assert poll(peer, *[peer.open(session)] * 3) == "2 3 4"
    assert list(session.links) == [first.consumer]


@pytest.mark.parametrize("waits", range(3))
def test_successor_adopts_the_link_of_an_interrupted_close(waits):
    peer, session, first = start(sent=3)
    peer.script(drain=[2])
    peer.interrupt(first.close(), after=waits)
    second = peer.open(session)
    assert second.consumer is first.consumer
    assert poll(peer, *[second] * 4) == "2 3 4 5"


@pytest.mark.parametrize("prefetch", [0, 10])
@pytest.mark.parametrize("size", [0, 80_000])
@pytest.mark.parametrize(("unread", "stranded"), [(3, 2), (9, 3), (9, 9), (3, 12)])
def test_successor_finds_the_messages_that_the_fetch_of_a_proof_has_stranded(unread, stranded, size, prefetch):
    peer, session, first = start(prefetch=20, prefetch_bytes=None)
    peer.strands_again, peer.choose_fields = True, lambda: {"size": size}
    peer.send(unread)
    peer.script(drain=[stranded])
    peer.run(first.close())
    expected = [str(each) for each in range(2, peer.sent + 1)]
    assert poll(peer, *[peer.open(session, prefetch)] * len(expected)).split() == expected


def test_successor_keeps_the_unread_messages_of_a_group():
    peer, session, first = start()
    peer.send(2, group="a")
    peer.run(first.close())
    assert poll(peer, *[peer.open(session)] * 2) == "2 3"
    assert list_releases(peer) == []


def test_successor_gets_released_messages_in_their_place_among_those_of_a_group():
    peer, session, first = start(sent=2)
    peer.send(group="a")
    peer.send()
    peer.run(first.close())
    assert poll(peer, *[peer.open(session)] * 3) == "2 3 4"


def test_unread_message_of_a_group_that_has_overtaken_rolled_back_ones_stays_behind_them():
    peer, session, first = start(prefetch=2, sent=3)
    assert poll(peer, first, first) == "2 3"
    peer.choose_fields = lambda: {"group": "a"}
    peer.script(drain=[1])
    peer.run(rollback(session))
    assert describe(peer.run(first.draw(receive_message, None))) == "1*"
    peer.run(first.close())
    assert poll(peer, *[peer.open(session)] * 3) == "2* 3* 4"


@pytest.mark.parametrize("profile", ["artemis", "activemq"])
@pytest.mark.parametrize("mode", [TRANSACTED, CLIENT])
def test_subscription_reopens_before_its_message_is_finished(profile, mode):
    peer = Peer(profile=profile, client_id="shop")
    session, settings = peer.session(mode), {"source": Topic("t"), "subscription": Subscription("s", True, False)}
    peer.enqueue(1)
    first = peer.open(session, **settings)
    peer.receive(first.consumer, 1)
    peer.run(first.close())
    peer.open(session, **settings)
    peer.run(commit(session)) if mode is TRANSACTED else session.deliveries.acknowledge(None)
    peer.pump()
    assert "detach" not in peer.take_log()


@pytest.mark.parametrize("ending", ["commit", "rollback", "close", "successor"])
def test_closed_consumer_on_classic_releases_its_unread_messages_only_if_no_successor_comes(ending):
    peer = Peer(profile="activemq")
    session = peer.session()
    peer.enqueue(3)
    first = peer.open(session)
    peer.receive(first.consumer, 1)
    peer.run(first.close())
    assert list_releases(peer) == []
    if ending == "successor":
        assert len(peer.receive(peer.open(session).consumer, 2)) == 2
    else:
        peer.run(SESSION_CALLS[ending](session))
    assert list_releases(peer) == ([] if ending == "successor" else ["released 1-2"])


def test_shared_subscription_is_not_reopened_beside_a_consumer_with_another_selector():
    peer = Peer(profile="artemis", offers=("SHARED-SUBS",))
    session, settings = peer.session(), {"source": Topic("t"), "subscription": Subscription("s", False, True)}
    peer.enqueue(1)
    first = peer.open(session, **settings)
    peer.receive(first.consumer, 1)
    peer.run(first.close())
    peer.open(peer.session(), selector="a = 1", **settings)
    with pytest.raises(IllegalStateError, match="is in use"):
        peer.open(session, **settings)


@pytest.mark.parametrize(("profile", "closes_first"), [("activemq", False), ("broker-j", True)])
def test_other_brokers_get_a_further_link(profile, closes_first):
    peer = Peer(profile=profile)
    session = peer.session()
    peer.enqueue(1)
    first = peer.open(session)
    peer.receive(first.consumer, 1)
    if closes_first:
        peer.run(first.close())
    assert peer.open(session).consumer is not first.consumer
