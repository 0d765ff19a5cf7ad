"""Delayed counts, the age of the oldest message, BROWSE, and PURGE with a state or a selector."""

import pytest

from jmsish.broker.management import messages
from jmsish.broker.management.operations import process_request
from jmsish.codec.message import AMQP_VALUE, Header, ReceivedMessage, encode_message
from jmsish.codec.states import Modified
from jmsish.types import Symbol
from tests.support.broker.management import manage, manage_as, request
from tests.support.broker.stored import StoredWorld
from tests.support.broker.world import World, body_of

CONFIG = {"queues": {"q": {"redelivery_delay": 30}}}
ODD = "n = 1 OR n = 3"


@pytest.fixture(params=["memory", "disk"])
def world(request, tmp_path):
    if request.param == "memory":
        yield World(CONFIG)
    else:
        world = StoredWorld(tmp_path, CONFIG, paged=True)
        yield world
        world.store.close()


def send(world, *numbers, delay=0, priority=4):
    sender = world.connect().sender()
    for number in numbers:
        payload = encode_message(
            header=Header(True, priority),
            annotations={Symbol("x-opt-delivery-delay"): delay * 1000} if delay else None,
            application_properties={"n": number},
            body=(AMQP_VALUE, f"m{number}"),
        )
        sender.transfer(payload)
    world.run()


def begin(world, operation, **arguments):
    return process_request(world.broker, request(operation, "queue", arguments, name="q"))[1]


def finish(world, pending):
    world.run()
    response = ReceivedMessage(pending if isinstance(pending, bytes) else pending.result(0))
    return response.application_properties()["statusCode"], response.body()[1]


def ask(world, operation, **arguments):
    status, body = finish(world, begin(world, operation, **arguments))
    assert status == 200
    return body


def browse(world, **arguments):
    return [body_of(payload) for payload in ask(world, "BROWSE", **arguments)["messages"]]


def fail_first(world):
    receiver = world.connect().receiver(credit=1)
    receiver.dispose(receiver.take(), Modified(delivery_failed=True))
    world.run()


def test_depth_is_available_plus_acquired_plus_delayed(world):
    send(world, 0, 1, 2, 3)
    send(world, 4, 5, delay=60)
    fail_first(world)
    world.connect().receiver(credit=1)
    counts = ask(world, "READ")
    assert [counts[name] for name in ("depth", "available", "acquired", "delayed")] == [6, 2, 1, 3]


def test_oldest_age_covers_all_priorities_and_acquired_messages(world):
    assert ask(world, "READ")["oldest_age"] == 0
    send(world, 0, priority=1)
    world.advance(5)
    send(world, 1, priority=9)
    world.advance(2)
    receiver = world.connect().receiver(credit=2)
    urgent, old = receiver.take()
    assert ask(world, "READ")["oldest_age"] == 7
    receiver.accept([old])
    assert ask(world, "READ")["oldest_age"] == 2
    receiver.accept([urgent])
    assert ask(world, "READ")["oldest_age"] == 0


def test_delayed_message_ages_once_it_is_due(world):
    send(world, 0, delay=60)
    world.advance(59)
    assert ask(world, "READ")["oldest_age"] == 0
    world.advance(1)
    world.advance(3)
    assert ask(world, "READ")["oldest_age"] == 3


def test_browse_shows_delayed_messages_in_due_order(world):
    send(world, 0, 9)
    send(world, 1, delay=60)
    send(world, 2, 3, delay=10)
    fail_first(world)
    assert browse(world) == ["m2", "m3", "m0", "m1"]
    assert browse(world, selector=ODD) == ["m3", "m1"]
    assert world.queue().depth == 5


def test_browse_shows_acquired_messages(world):
    send(world, 0, 1, 2, 3)
    fail_first(world)
    world.connect().receiver(credit=2)
    assert browse(world, state="acquired") == ["m1", "m2"]


@pytest.mark.parametrize("state", ["delayed", "acquired"])
def test_pages_continue_where_they_ended(world, monkeypatch, state):
    send(world, *range(5), delay=60 * (state == "delayed"))
    world.connect().receiver(credit=5)
    first = ask(world, "BROWSE", state=state, count=2)
    monkeypatch.setattr(messages, "MAX_PAGE_BYTES", 1)
    second = ask(world, "BROWSE", state=state, after=first["next"])
    monkeypatch.undo()
    last = ask(world, "BROWSE", state=state, after=second["next"])
    pages = [[body_of(payload) for payload in page["messages"]] for page in (first, second, last)]
    assert pages == [["m0", "m1"], ["m2"], ["m3", "m4"]]
    assert last["next"] is None


def test_purge_with_a_selector_leaves_other_acquired_and_delayed_messages(world):
    send(world, 1, 2, 3, 4)
    send(world, 3, delay=60)
    world.connect().receiver(credit=1)
    assert ask(world, "PURGE", selector=ODD) == {"purged": 1}
    assert world.bodies(acquired=True) == ["m1", "m2", "m4"]
    assert world.queue().delayed == 1


def test_purge_of_delayed_messages_leaves_the_rest_on_schedule(world):
    send(world, 1, 5)
    fail_first(world)
    send(world, 2, 3, delay=60)
    assert ask(world, "PURGE", state="delayed", selector=ODD) == {"purged": 2}
    world.advance(60)
    assert world.bodies() == ["m5", "m2"]


def test_purged_messages_stay_gone_after_a_crash(tmp_path):
    world = StoredWorld(tmp_path, CONFIG, paged=True)
    send(world, 0, 1, 2)
    fail_first(world)
    send(world, 3, delay=60)
    for arguments, count in (({"state": "delayed"}, 2), ({"selector": ODD}, 1)):
        version = world.broker.store_version
        assert ask(world, "PURGE", **arguments) == {"purged": count}
        assert world.broker.store_version != version  # the response waits for the sync
    world.crash()
    assert (world.bodies(), world.queue().depth) == (["m2"], 1)
    world.store.close()


def test_purge_of_delayed_messages_unblocks_producers():
    world = World({"queues": {"q": {"max_messages": 1, "overflow": "block"}}})
    send(world, 0, delay=60)
    sender = world.connect().sender()
    assert sender.link.credit == 0
    ask(world, "PURGE", state="delayed")
    assert sender.link.credit > 0


def test_long_purge_lets_traffic_through_and_spares_what_it_did_not_see():
    world = World(batch_size=50)
    send(world, *[1] * 600)
    pending = begin(world, "PURGE", selector=ODD)
    assert not pending.done()
    queue = world.broker.nodes.queues["q"]
    taken = queue.take()
    queue.append(taken.payload, 4)
    assert finish(world, pending) == (200, {"purged": 599})
    assert world.depth() == (1, 1)


def test_queue_deleted_during_a_scan():
    world = World(batch_size=50)
    send(world, *[1] * 600)
    pending = begin(world, "PURGE", selector=ODD)
    world.broker.delete_queue("q")
    assert finish(world, pending)[0] == 404


@pytest.mark.parametrize(
    ("operation", "arguments"),
    [
        ("PURGE", {"selector": ""}),
        ("PURGE", {"selector": " "}),
        ("PURGE", {"selector": "n ="}),
        ("PURGE", {"state": "acquired"}),
        ("BROWSE", {"count": 0}),
        ("BROWSE", {"after": "x"}),
    ],
)
def test_bad_arguments_remove_nothing(operation, arguments):
    world = World()
    send(world, 1)
    assert manage(world, operation, "queue", arguments, name="q")[0] == 400
    assert world.bodies() == ["m1"]


def test_browse_needs_permission_to_receive():
    group = {"users": ["*"], "remote_hosts": ["*"], "may_manage": True, "sources": ["open"]}
    world = World({"queues": {"q": {}, "open": {}}, "vhosts": {"$default": {"groups": {"staff": group}}}})
    peer = world.connect()
    assert manage_as(peer, "BROWSE", "queue", name="open")[0] == 200
    assert manage_as(peer, "BROWSE", "queue", name="q")[0] == 403


def test_browse_respects_the_owner_of_a_temporary_queue():
    world = World()
    owner, other = world.connect(), world.connect()
    owner.receiver(None, dynamic=True, capabilities=("temporary-queue",))
    (name,) = world.broker.nodes.queues
    assert manage_as(owner, "BROWSE", "queue", name=name)[0] == 200
    assert manage_as(other, "BROWSE", "queue", name=name)[0] == 403
