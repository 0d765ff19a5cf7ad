"""The Proton backend behaves like the native one, including where Proton alone would not."""

import ctypes
import gc
import random

import pytest

from jmsish.codec.conditions import EngineStateError
from jmsish.codec.states import ACCEPTED, MODIFIED_FAILED, RELEASED, AmqpError, Rejected, TransactionalState
from jmsish.codec.termini import Source, Target
from jmsish.engine import events
from jmsish.engine.selection import load_backend
from tests.support.engine.markers import needs_proton
from tests.support.engine.pair import SOURCE, TARGET, Pair, RawPeer, expect, receiving
from tests.support.protocol.frames import AMQP_HEADER, SENDER, write

pytestmark = needs_proton

STATES = (
    ACCEPTED,
    RELEASED,
    MODIFIED_FAILED,
    TransactionalState(b"t", ACCEPTED),
    Rejected(AmqpError("a:b", "c\0d")),
    None,
)


@pytest.fixture(autouse=True)
def _on_proton(monkeypatch):
    monkeypatch.setenv("JMSISH_ENGINE", "proton")


def transfer(delivery_id):
    return write("transfer", 0, b"%d" % delivery_id, handle=0, delivery_id=delivery_id, delivery_tag=b"t")


def test_transfers_pipelined_before_our_open_are_delivered():
    peer = RawPeer()
    opening = (
        AMQP_HEADER
        + write("open", container_id="c")
        + write("begin", next_outgoing_id=0, incoming_window=9, outgoing_window=9)
    )
    peer.raw(opening + write("attach", name="a", handle=0, role=SENDER, initial_delivery_count=0) + transfer(0))
    _, (_, session), (_, link), (_, _, delivery) = peer.events()
    peer.engine.open()
    session.accept_begin()
    link.attach()
    session.disposition(delivery, ACCEPTED)
    frames = peer.read()
    assert [frame.name for frame in frames] == ["open", "begin", "attach", "disposition"]
    assert frames[0].container_id == "engine" and delivery.payload == b"0"


@pytest.mark.parametrize("state", STATES[:-1], ids=lambda state: type(state).__name__)
def test_dispositions_merge_into_one_range(state):
    peer, link = receiving(credit=1000)
    peer.raw(b"".join(map(transfer, range(1000))))
    for _, _, delivery in peer.events():
        link.session.disposition(delivery, state)
    [frame] = peer.read()
    assert (frame.first, frame.last, frame.settled) == (0, 999, True)


def test_gaps_in_delivery_ids_are_tolerated():
    peer, link = receiving()
    peer.raw(b"".join(map(transfer, (5, 6, 9, 7))))
    for _, _, delivery in peer.events():
        assert delivery.payload == b"%d" % delivery.id
        link.session.disposition(delivery, ACCEPTED)
    assert [(frame.first, frame.last) for frame in peer.read()] == [(5, 6), (9, 9), (7, 7)]


def test_nul_characters_are_preserved():
    pair = Pair(client={"container_id": "c\0d", "hostname": "h\0i"}).open()
    assert (pair.server.remote.container_id, pair.server.remote.hostname) == ("c\0d", "h\0i")
    source, target, error = Source(address="a\0b"), Target(address="a\0c"), AmqpError("a:b", "e\0f")
    pair.begin()[0].sender("n\0m", source=source, target=target).detach(error=error)
    pair.pump()
    (_, link), detached = expect(pair.server, events.ATTACHED, events.DETACHED)
    assert (link.name, link.remote_source, link.remote_target, detached[3]) == ("n\0m", source, target, error)


def test_repeated_flow_is_written_once_each_time():
    peer, link = receiving(credit=5)
    for _ in range(3):
        link.session.write_link_flow(link)
        link.session.write_flow()
        link_flow, session_flow = peer.read()
        assert (link_flow.handle, link_flow.link_credit) == (0, 5)
        assert (session_flow.name, session_flow.handle) == ("flow", None)


@pytest.mark.parametrize(("limit", "announced"), [(0, 0), (4095, 4095), (0xFFFF, 32_767)])
def test_announced_channel_max_is_within_protons_limit(limit, announced):
    assert Pair(server={"channel_max": limit}).open().client.remote.channel_max == announced


def test_session_above_the_announced_limit_is_left_to_the_engine():
    peer = RawPeer(channel_max=0).open()
    peer.engine.channel_max = 1  # As the broker does for a user with max_sessions.
    peer.begin(0)
    peer.begin(1)
    assert peer.engine.error is None


@pytest.mark.parametrize("seed", range(5))
def test_channel_is_reused_only_after_the_peers_end(seed):
    """RabbitMQ ignores a begin on the channel of a session that it is still ending."""
    pair, choose = Pair().open(), random.Random(seed).choice
    sessions, ending = [], []
    for _ in range(100):
        step = choose(["begin", "begin", "end", "respond"])
        if step == "end" and sessions:
            sessions.remove(ends := choose(sessions))
            ending.append(ends)
            ends[seed % 2].end()
        elif step == "respond" and ending:
            ending.remove(ends := choose(ending))
            ends[1 - seed % 2].end()
        else:
            session, other = pair.begin()
            for side, channel in enumerate((other.remote_channel, session.remote_channel)):
                # One side's channel is the other side's remote channel.
                assert channel not in [ends[1 - side].remote_channel for ends in ending if ends[side].local_closed]
            sessions.append((session, other))
        pair.pump()
        pair.client.take_events()
        pair.server.take_events()
    assert (pair.client.error, pair.server.error) == (None, None)


def test_channel_of_an_unanswered_begin_is_not_reused_either():
    peer = RawPeer(server=False).open()
    peer.engine.begin().end()
    peer.engine.begin()
    assert [(frame.name, frame.channel) for frame in peer.read()] == [("begin", 0), ("end", 0), ("begin", 1)]


def test_each_ending_session_costs_one_placeholder_however_many_begin(monkeypatch):
    peer, opened = RawPeer(server=False).open(), []
    backend = type(peer.engine.backend)
    open_session = backend._open_session
    monkeypatch.setattr(backend, "_open_session", lambda *arguments: opened.append(open_session(*arguments)))
    for _ in range(30):
        peer.engine.begin().end()
    assert len(opened) == 30 + 29


def test_frame_that_proton_rejects_closes_the_connection():
    peer = RawPeer(channel_max=0xFFFF).open()
    [close] = peer.send("begin", 40_000, next_outgoing_id=0, incoming_window=1, outgoing_window=1)
    assert close.condition == "amqp:connection:framing-error" and "40000" in close.description


def test_calls_keep_the_gil():
    from jmsish.engine.proton import bindings

    # Call PyGILState_Check through the prototype of a bound function that also takes no arguments.
    address = ctypes.cast(ctypes.pythonapi.PyGILState_Check, ctypes.c_void_p).value
    holds_gil = type(bindings.connection)(address)
    holds_gil.restype = ctypes.c_int
    assert holds_gil() == 1
    assert ctypes.CFUNCTYPE(ctypes.c_int)(address)() == 0


def test_proton_objects_are_freed():
    pair = Pair().open()
    session, remote_session = pair.begin()
    for _ in range(50):
        sender, receiver = pair.link(session)
        sender.send(b"settled after the detach")
        sender.detach()
        pair.pump()
        receiver.detach()
        remote_session.disposition(pair.server.take_events()[0][2], ACCEPTED)
        pair.pump()
    for engine in (pair.client, pair.server):
        [state] = engine.backend._sessions.values()
        assert not (state.links or state.link_names or state.incoming or state.outgoing) and len(state.detached) <= 3
    pair.close()
    assert not pair.client.backend._transport._finalizer.alive and not pair.server.backend._transport._finalizer.alive


class RandomRun:
    """Applies seeded random operations to two engines and logs the events that they report."""

    def __init__(self, engine, seed):
        self.rng = random.Random(seed)
        settings = {"backend": load_backend(engine), "max_frame_size": 512, "incoming_window": self.rng.choice([2, 50])}
        self.pair = Pair(settings, settings).open()
        for side in (self.pair.client, self.pair.server):
            side.backend.size_margin = load_backend("proton").size_margin  # Split messages at the same points.
        self.sessions, self.links, self.deliveries, self.log = [], [], [], []
        for _ in range(400):
            try:
                self.step()
            except EngineStateError as error:
                self.log.append(str(error))

    def step(self):
        rng = self.rng
        self.sessions = [session for session in self.sessions if not session.local_closed]
        self.links = [link for link in self.links if link.attached and link.session in self.sessions]
        [action] = rng.choices(
            ["begin", "end", "attach", "detach", "link", "delivery", "io"], [1, 0.5, 2, 2, 40, 20, 30]
        )
        if action == "begin" or not self.sessions:
            self.sessions.append(self.pair.client.begin())
        elif action == "end":
            rng.choice(self.sessions).end()
        elif action == "attach" or not self.links:
            session = rng.choice(self.sessions)
            attach = rng.choice([session.sender, session.receiver])
            self.links.append(attach(rng.choice("abc"), source=SOURCE, target=TARGET))
        elif action == "detach":
            rng.choice(self.links).detach(closed=rng.random() < 0.5)
        elif action == "link":
            self.use_link(rng.choice(self.links))
        elif action == "delivery" and self.deliveries:
            self.use_delivery(rng.choice(self.deliveries[-6:]))
        else:
            self.exchange(*rng.sample([self.pair.client, self.pair.server], 2))

    def use_link(self, link):
        rng = self.rng
        if not link.is_sender:
            link.flow(rng.randrange(8), drain=rng.random() < 0.2, echo=rng.random() < 0.1)
            self.deliveries += [link.current] if link.current else []
            return
        while link.credit > 0 and rng.random() < 0.7:
            payload, state = (
                rng.randbytes(rng.choice([0, 5, 5, 470, 1500])),
                rng.choice([None, TransactionalState(b"t")]),
            )
            self.deliveries.append(link.send(payload, settled=rng.random() < 0.3, state=state))
        link.drained()

    def use_delivery(self, delivery):
        session, choice = delivery.link.session, self.rng.random()
        if choice < 0.1:
            session.forget(delivery)
        elif choice < 0.3:
            session.abort(delivery)
        else:
            session.disposition(delivery, self.rng.choice(STATES), choice < 0.8)

    def exchange(self, source, sink):
        sink.receive(source.take_output())
        assert sink.error is None
        for event_type, endpoint, *arguments in sink.take_events():
            self.log.append(repr((events.NAMES[event_type], getattr(endpoint, "credit", None), arguments)))
            if event_type == events.BEGUN and not endpoint.local_open:
                endpoint.accept_begin()
                self.sessions.append(endpoint)
            elif event_type == events.ATTACHED and not endpoint.attached:
                endpoint.attach()
                self.links.append(endpoint)
            elif event_type == events.DELIVERED:
                self.deliveries.append(arguments[0])
                self.log.append((arguments[0].payload, arguments[0].remote_state))
            elif event_type == events.DETACHED:
                endpoint.detach()
            elif event_type == events.ENDED:
                endpoint.end()
            elif event_type == events.MISSED:
                self.log[-1] = arguments[1]  # The text contains a channel number, which Proton assigns differently.


@pytest.mark.parametrize("seed", range(30))
def test_random_operations_give_the_same_events_as_native(seed):
    assert RandomRun("proton", seed).log == RandomRun("native", seed).log


def test_collected_transport_outlives_the_generators_that_use_it(monkeypatch):
    from jmsish.engine.proton import transport as module

    events = []
    free = module._free
    transport = module.ProtonTransport()
    own_pointer = transport.pointer

    def record_free(pointer, connection):
        if pointer is own_pointer:
            events.append("freed")
        free(pointer, connection)

    def use(transport):
        try:
            yield
        finally:
            events.append("used")

    monkeypatch.setattr(module, "_free", record_free)
    transport.user = use(transport)
    next(transport.user)
    del transport
    gc.collect()
    gc.collect()
    assert events == ["used", "freed"]
