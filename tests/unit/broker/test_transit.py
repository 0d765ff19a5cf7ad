"""Large messages on their way to or from the broker stay within the memory budget, and never deadlock."""

import pytest

from jmsish.broker.common.downloads import WAIT_SECONDS
from jmsish.broker.server.uploads import STALL_SECONDS
from jmsish.codec.states import ACCEPTED
from tests.support.broker.stored import StoredWorld
from tests.support.broker.world import World, message

MIB = 1 << 20
LARGE = message("x" * 6 * MIB, durable=True)


class Upload:
    """A sender whose bytes reach the broker only when the test says so. Like a driver, it respects a pause."""

    def __init__(self, world, peer=None, *, trusted=False, payload=LARGE):
        self.world, self.peer = world, peer or world.connect(trusted=trusted)
        self.sender = self.peer.sender(session=self.peer.begin())
        self.payload = payload
        if peer is None:
            world.peers.remove(self.peer)
            self.begin()

    def begin(self):
        self.answers = self.sender.transfer(self.payload)

    @property
    def waits(self):
        return self.peer.connection.is_busy

    def advance(self, pieces=1):
        """Send up to about 1 MiB for each piece."""
        for _ in range(pieces):
            if not self.waits:
                self.peer.flush()
            self.world.run()
            self.peer.poll()


def pass_time(world, uploads, seconds):
    for _ in range(int(seconds)):
        world.advance(1)
        for upload in uploads:
            upload.peer.connection.tick(world.monotonic)
            upload.peer.poll()


@pytest.fixture
def world():
    return World({"limits": {"max_memory": 7 * MIB, "idle_timeout": 30, "frame_timeout": 30}})


@pytest.fixture
def stored(tmp_path):
    world = StoredWorld(tmp_path, paged=True)
    world.broker.memory.__init__(None, 60 * MIB)  # a budget of 20
    yield world
    world.store.close()


def crowd(world):
    """Return a leader, and an upload that waits for it."""
    leader, follower = Upload(world), Upload(world)
    leader.advance()
    follower.advance(5)
    assert (leader.waits, follower.waits) == (False, True)
    return leader, follower


@pytest.mark.parametrize("sharing", ["sockets", "in-process", "one connection"])
def test_uploads_that_do_not_fit_together_take_turns(world, sharing):
    peer = world.connect(trusted=False) if sharing == "one connection" else None
    uploads = [Upload(world, peer, trusted=sharing == "in-process") for _ in range(4)]
    if peer is not None:
        world.peers.remove(peer)
        for upload in uploads:
            upload.begin()
    peak = 0
    for _ in range(40):
        for upload in uploads:
            upload.advance()
            world.queue().purge()
            peak = max(peak, world.broker.memory_used())
    assert [upload.answers for upload in uploads] == [[ACCEPTED]] * 4
    assert 6 * MIB < peak < 15 * MIB
    assert world.broker.memory_used() == 0


def test_uploads_that_fit_do_not_wait_for_a_stalled_one():
    world = World({"limits": {"max_memory": 30 * MIB}})
    stalled, other = Upload(world), Upload(world)
    stalled.advance()
    other.advance(7)
    assert other.answers == [ACCEPTED]
    pass_time(world, [stalled], 2 * STALL_SECONDS)
    stalled.advance(7)
    assert stalled.answers == [ACCEPTED]


def test_send_must_fit_beside_the_oldest_upload(world):
    leader, _ = crowd(world)
    leader.advance(4)
    sender = world.connect().sender()
    assert sender.send("small") == [[ACCEPTED]]
    ((answer,),) = sender.send(*["x" * 100_000] * 25)[-1:]
    assert "limits.max_memory" in str(answer.error)


def test_stalled_leader_loses_its_connection(world):
    leader, follower = crowd(world)
    pass_time(world, [leader, follower], STALL_SECONDS + 1)
    assert "limits.max_memory" in str(leader.peer.closed)
    follower.advance(5)
    assert follower.answers == [ACCEPTED]
    assert world.queue().depth == 1


def test_waiting_for_a_slow_leader_is_not_idleness(world):
    leader, follower = crowd(world)
    for _ in range(4):
        pass_time(world, [leader, follower], STALL_SECONDS - 1)
        leader.advance()
    leader.advance(2)
    world.queue().purge()
    follower.advance(5)
    assert leader.answers == follower.answers == [ACCEPTED]


@pytest.mark.parametrize("ending", ["lost", "detached"])
def test_next_upload_continues_when_the_leader_gives_up(world, ending):
    leader, follower = crowd(world)
    if ending == "lost":
        leader.peer.connection.receive_eof()
    else:
        leader.sender.link.detach()
        leader.advance()
    follower.advance(5)
    assert follower.answers == [ACCEPTED]
    assert world.broker.uploads.size == 0


def test_upload_continues_when_consumers_make_room(world):
    world.connect().sender().send("x" * 5 * MIB)
    uploads = Upload(world), Upload(world)
    for upload in uploads:
        upload.advance(2)
    assert uploads[1].waits
    world.queue().purge()
    pass_time(world, uploads, 1)
    assert not uploads[1].waits


@pytest.mark.parametrize("trusted", [False, True])
def test_uploads_wait_for_a_slow_disk_instead_of_being_rejected(stored, trusted):
    uploads = [Upload(stored, trusted=trusted) for _ in range(4)]
    for stored.sync_held in (True, False):
        for _ in range(25):
            for upload in uploads:
                upload.advance()
        pass_time(stored, uploads, STALL_SECONDS + 2)
    assert [upload.answers for upload in uploads] == [[ACCEPTED]] * 4


def test_low_max_memory_bounds_the_uploads_that_wait_for_the_disk(stored):
    stored.broker.memory.__init__(20 * MIB, 3000 * MIB)
    uploads = [Upload(stored) for _ in range(8)]
    stored.sync_held = True
    for _ in range(60):
        for upload in uploads:
            upload.advance()
    assert 6 * MIB < stored.broker.store.unsynced_bytes < 20 * MIB
    stored.sync_held = False
    for _ in range(60):
        for upload in uploads:
            upload.advance()
    assert [upload.answers for upload in uploads] == [[ACCEPTED]] * 8


def slow_receivers(world, count):
    """Return receivers of one large message each, which read nothing until their peers join the world again."""
    for _ in range(count):
        assert world.connect().sender().send_payload(LARGE) == [ACCEPTED]
    receivers = [world.connect().receiver() for _ in range(count)]
    for receiver in receivers:
        world.peers.remove(receiver.peer)
        receiver.flow(1, run=False)
        receiver.peer.flush()
        world.run()
    return receivers


def read(world, receiver):
    world.peers.append(receiver.peer)
    world.run()
    return [len(delivery.payload) > 6 * MIB for delivery in receiver.take()]


def test_downloads_that_do_not_fit_together_take_turns(stored):
    first, second = slow_receivers(stored, 2)
    assert 6 * MIB < stored.broker.memory_used() < 7 * MIB
    assert read(stored, second) == []
    assert read(stored, first) == [True]
    assert len(second.take()) == 1
    assert stored.broker.memory_used() < MIB


def test_consumer_that_does_not_read_only_delays_the_others(stored):
    _, second = slow_receivers(stored, 2)
    stored.advance(WAIT_SECONDS)
    assert read(stored, second) == [True]


def test_lost_consumers_free_their_downloads(stored):
    first, second, third = slow_receivers(stored, 3)
    for lost in (second, first):
        lost.peer.connection.receive_eof()
    assert read(stored, third) == [True]
    assert stored.broker.downloads.size == 0
    assert stored.depth() == (2, 1)


@pytest.mark.parametrize("size", [10, 3 * MIB // 2])
def test_unsettled_message_is_not_kept_in_memory(stored, size):
    peer = stored.connect()
    peer.sender().send("x" * size, durable=True)
    (received,) = peer.receiver(credit=1).take()
    assert received.payload.endswith(b"x" * size)
    (session,) = peer.connection.engine.remote_sessions.values()
    assert [delivery.payload for delivery in session.outgoing.values()] == [b""]
