"""State machine for link routes: no duplicates, no lost commits and no unanswered requests."""

from __future__ import annotations

from typing import Any

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from jmsish.codec.states import ACCEPTED, MODIFIED_FAILED, RELEASED, AmqpError, Declared, Rejected, TransactionalState
from jmsish.codec.transactions import Declare, Discharge
from tests.support.broker.world import Controller, Peer, Receiver, Sender, message
from tests.support.router.messages import bodies
from tests.support.router.network import Network, RouterAdapter

TOPOLOGY = "EA1-INT.A-INT.B-EB1"
ROUTERS = ("EA1", "INT.A", "INT.B", "EB1")
ROUTES = {"orders": ("INT.B", "broker"), "bills": ("INT.A", "other")}
ADDRESSES = ("orders.a", "orders.b", "bills.a")
SIZES = (10, 10, 10, 30_000, 600_000)
GONE = AmqpError("test:gone", "gone")
YES, NO, MAYBE = "yes", "no", "maybe"
numbers = st.integers(0, 1 << 16)


class Txn:
    """A transaction whose result is committed, rolled back or in doubt."""

    def __init__(self, controller: Controller, id: bytes) -> None:
        self.controller = controller
        self.id = id
        self.responses: list[Any] | None = None
        """Responses to the discharge, or None before it is sent."""
        self.fail = False

    @property
    def peer(self) -> Peer:
        return self.controller.peer

    @property
    def is_live(self) -> bool:
        return self.responses is None and is_usable(self.controller)

    @property
    def committed(self) -> str:
        if self.responses is None or self.fail:
            return NO
        if not self.responses:
            return MAYBE
        return NO if isinstance(self.responses[0], Rejected) else YES


class SentMessage:
    """A sent message with its outcomes and acknowledgements."""

    def __init__(self, number: int, sender: Sender, address: str, outcomes: list[Any], txn: Txn | None) -> None:
        self.number = number
        self.sender = sender
        self.address = address
        self.outcomes = outcomes
        self.txn = txn
        self.settled = self.aborted = False
        self.acks: list[Txn | None] = []
        """The transaction of each acknowledgement, or None if it was not transactional."""
        self.acknowledged = NO

    def __repr__(self) -> str:
        return f"<Sent {self.number} to {self.address!r}{' settled' * self.settled} {self.outcomes} {self.enqueued}>"

    @property
    def enqueued(self) -> str:
        """Whether the broker enqueued the message."""
        if self.aborted:
            return NO
        remote_state = self.outcomes[-1] if self.outcomes else None
        if self.txn is not None:
            if isinstance(remote_state, TransactionalState):
                remote_state = remote_state.outcome
            if remote_state is not None and remote_state != ACCEPTED:
                return NO
            passed = self.txn.committed
            certain = remote_state == ACCEPTED or (
                self.settled and self.sender.link.session is self.txn.controller.link.session
            )
            return passed if passed != YES or certain else MAYBE
        if remote_state is None:
            return MAYBE
        return YES if remote_state == ACCEPTED else NO

    @property
    def consumed(self) -> str:
        """Whether the message was permanently consumed."""
        passed = [self.acknowledged, *(txn.committed for txn in self.acks if txn is not None)]
        return YES if YES in passed else MAYBE if MAYBE in passed else NO


def is_usable(end: Any) -> bool:
    """Return whether a link is still usable."""
    peer = end.peer
    gone = peer.cut_off or peer.closed or peer.failed or end.detached or end.link.local_closed or end.error is not None
    return not gone and bool(end.link.remote_attached)


class LinkRouting(RuleBasedStateMachine):
    """Clients use two brokers through four routers, while links, connections and routers fail."""

    @initialize(at=st.lists(st.sampled_from(ROUTERS), min_size=2, max_size=3))
    def begin(self, at: list[str]) -> None:
        self.network = Network(TOPOLOGY, routes=ROUTES)
        self.peers: list[Peer] = []
        self.senders: list[Sender] = []
        self.receivers: list[Receiver] = []
        self.controllers: list[Controller] = []
        self.addresses: dict[Any, str] = {}
        self.messages: dict[int, SentMessage] = {}
        self.txns: list[Txn] = []
        self.unsettled: list[tuple[Receiver, Any]] = []
        self.down: list[str] = []
        self.attaching: list[Any] = []
        """Links that expect an attach response."""
        for name in at:
            self.connect(name)

    def pick(self, items: list[Any], number: int) -> Any:
        return items[number % len(items)]

    # --- clients

    @rule(at=st.sampled_from(ROUTERS))
    def connect(self, at: str) -> None:
        if len(self.peers) < 5 and at not in self.down:
            self.peers.append(self.network.connect(at))
            number = len(self.peers) - 1
            address = ADDRESSES[number % 3]
            self.open_sender(number, address, False)
            self.open_receiver(number, address, 3, False)
            self.open_controller(number, False)
            if self.controllers:
                self.declare(len(self.controllers) - 1)

    def session(self, peer: Peer, own_session: bool) -> Any:
        if own_session or peer.session.writing_stopped:
            return peer.begin()
        return peer.session

    @precondition(lambda self: self.peers)
    @rule(number=numbers, address=st.sampled_from(ADDRESSES), own_session=st.booleans())
    def open_sender(self, number: int, address: str, own_session: bool) -> None:
        peer = self.pick(self.peers, number)
        self.opened(self.senders, peer.sender(address, session=self.session(peer, own_session)), address)

    @precondition(lambda self: self.peers)
    @rule(number=numbers, address=st.sampled_from(ADDRESSES), credit=st.integers(0, 4), own_session=st.booleans())
    def open_receiver(self, number: int, address: str, credit: int, own_session: bool) -> None:
        peer = self.pick(self.peers, number)
        receiver = peer.receiver(address, session=self.session(peer, own_session))
        self.opened(self.receivers, receiver, address)
        if is_usable(receiver) and credit:
            receiver.flow(credit)

    @precondition(lambda self: self.peers)
    @rule(number=numbers, own_session=st.booleans())
    def open_controller(self, number: int, own_session: bool) -> None:
        peer = self.pick(self.peers, number)
        self.opened(self.controllers, peer.controller(session=self.session(peer, own_session)), "")

    def opened(self, group: list[Any], end: Any, address: str) -> None:
        if address and end.peer.connection.node.link_routes.broker_for(address) is None:
            end.detach()  # the route is currently unknown, so this became a mobile address
            return
        group.append(end)
        self.attaching.append(end)
        self.addresses[end] = address

    # --- transactions

    @precondition(lambda self: self.controllers)
    @rule(number=numbers)
    def declare(self, number: int) -> None:
        controller = self.pick(self.controllers, number)
        if is_usable(controller) and controller.link.credit > 0:
            (response,) = controller.command(Declare())
            if isinstance(response, Declared):
                self.txns.append(Txn(controller, response.txn_id))

    @precondition(lambda self: any(txn.is_live for txn in self.txns))
    @rule(number=numbers, fail=st.booleans(), run=st.booleans())
    def discharge(self, number: int, fail: bool, run: bool) -> None:
        txn = self.pick([txn for txn in self.txns if txn.is_live], number)
        if txn.controller.link.credit > 0:
            txn.fail = fail
            txn.responses = txn.controller.command(Discharge(txn.id, fail), run=run)
            if run and is_usable(txn.controller):
                assert len(txn.responses) == 1

    def txn_of(self, peer: Peer, txn_index: int) -> Txn | None:
        """Pick one of the client's live transactions, or None."""
        live = [txn for txn in self.txns if txn.is_live and txn.peer is peer]
        return self.pick([None, *live], txn_index)  # type: ignore[no-any-return]

    # --- messages

    @precondition(lambda self: self.senders)
    @rule(
        number=numbers, size=st.sampled_from(SIZES), settled=st.booleans(), abort=st.booleans(), run=st.booleans(),
        txn_index=numbers,
    )  # fmt: skip
    def send(self, number: int, size: int, settled: bool, abort: bool, run: bool, txn_index: int) -> None:
        sender = self.pick(self.senders, number)
        if not is_usable(sender) or sender.link.credit <= 0:
            return
        txn = self.txn_of(sender.peer, txn_index)
        if txn is not None and self.addresses[sender][:6] != self.broker_for(txn):
            return
        outcomes: list[Any] = []
        identity = len(self.messages)
        state = None if txn is None else TransactionalState(txn.id, None)
        payload = message(f"{identity}:" + "x" * size)
        delivery = sender.link.send(payload, state=state, settled=settled, context=outcomes)
        sent = self.messages[identity] = SentMessage(identity, sender, self.addresses[sender], outcomes, txn)
        sent.settled = settled
        if abort and size > 500_000:
            sender.peer.flush()
            self.network.ready.update(sender.peer.connection.node.step())
            if any(item.delivery is delivery for item in (*sender.link.session.backlog, *sender.link.held)):
                sender.link.abort(delivery)
                sent.aborted = True
        if run:
            self.network.run()
            if is_usable(sender) and not (settled or sent.aborted):
                assert outcomes, f"{sent} was not answered"

    def broker_for(self, txn: Txn) -> str:
        """Return the address prefix of the broker that owns the transaction."""
        ends = [end for end in (*self.senders, *self.receivers) if end.link.session is txn.controller.link.session]
        return next((self.addresses[end][:6] for end in ends if is_usable(end)), "")

    @precondition(lambda self: self.receivers)
    @rule(number=numbers, credit=st.integers(0, 5), drain=st.booleans(), run=st.booleans())
    def flow(self, number: int, credit: int, drain: bool, run: bool) -> None:
        receiver = self.pick(self.receivers, number)
        if not is_usable(receiver):
            return
        receiver.flow(credit, drain=drain, run=run)
        if run and drain and is_usable(receiver):
            assert receiver.link.credit == 0, "a drain was not answered"

    @precondition(lambda self: self.unsettled)
    @rule(number=numbers, state=st.sampled_from([ACCEPTED, ACCEPTED, RELEASED, MODIFIED_FAILED]), txn_index=numbers,
          run=st.booleans())  # fmt: skip
    def dispose(self, number: int, state: Any, txn_index: int, run: bool) -> None:
        receiver, delivery = entry = self.pick(self.unsettled, number)
        self.unsettled.remove(entry)
        if not is_usable(receiver) or delivery.settled:
            return
        sent = self.messages[identity_of(delivery)]
        txn = self.txn_of(receiver.peer, txn_index) if state is ACCEPTED else None
        if txn is not None and self.addresses[receiver][:6] != self.broker_for(txn):
            return
        remote_state = state if txn is None else TransactionalState(txn.id, state)
        receiver.session.disposition(delivery, remote_state, True)
        if state is ACCEPTED:
            sent.acks.append(txn)
            if txn is None:
                sent.acknowledged = MAYBE
        if run:
            self.network.run()
            if state is ACCEPTED and txn is None and is_usable(receiver):
                sent.acknowledged = YES

    @precondition(lambda self: self.senders)
    @rule(number=numbers, count=st.integers(1, 5), txn_index=numbers)
    def send_several(self, number: int, count: int, txn_index: int) -> None:
        for index in range(count):
            self.send(number, SIZES[(number + index) % 4], index % 3 == 2, False, True, txn_index)

    @precondition(lambda self: self.receivers)
    @rule(number=numbers, count=st.integers(1, 5), txn_index=numbers)
    def receive_several(self, number: int, count: int, txn_index: int) -> None:
        self.flow(number, count, False, True)
        self.collect()
        for index in range(len(self.unsettled)):
            if self.unsettled:
                self.dispose(index, ACCEPTED, txn_index, True)

    # --- failures

    @rule(data=st.data(), kind=st.sampled_from(["detach", "session", "client", "broker", "cut", "kill"]))
    def inject_failure(self, data: Any, kind: str) -> None:
        number = data.draw(numbers)
        if kind == "broker":
            self.broker_ends(number, data.draw(st.sampled_from(["link", "session", "connection", "bridge"])))
        elif kind == "cut":
            self.cut(number % 3)
        elif kind == "kill":
            self.kill(ROUTERS[number % 4])
        elif not self.peers:
            pass
        elif kind == "session":
            self.end_session(number)
        elif kind == "client":
            self.lose_client(number, data.draw(st.booleans()))
        elif self.senders or self.receivers or self.controllers:
            self.detach(number, data.draw(st.booleans()))

    def detach(self, number: int, closed: bool) -> None:
        end = self.pick([*self.senders, *self.receivers, *self.controllers], number)
        if is_usable(end):
            end.detach(closed)

    def end_session(self, number: int) -> None:
        peer = self.pick(self.peers, number)
        if not peer.session.writing_stopped:
            for end in self.ends_of(peer):
                if end.link.session is peer.session:
                    end.detached = True
            peer.session.end()
            self.network.run()

    def lose_client(self, number: int, gracefully: bool) -> None:
        peer = self.pick(self.peers, number)
        self.peers.remove(peer)
        for end in self.ends_of(peer):
            end.detached = True
        if gracefully:
            peer.close()
        else:
            peer.cut()

    def ends_of(self, peer: Peer) -> list[Any]:
        return [end for end in (*self.senders, *self.receivers, *self.controllers) if end.peer is peer]

    def broker_ends(self, number: int, how: str) -> None:
        """End a link, session or connection from the broker's side."""
        ends = [bridge for bridge in self.network.bridges if not bridge.is_cut and bridge.far.broker in self.brokers]
        ends = [bridge for bridge in ends if not bridge.far.ended]
        if not ends:
            return
        bridge = self.pick(ends, number)
        if how == "bridge":
            bridge.cut()
        elif how == "connection":
            bridge.far.close(GONE)
        else:
            sessions = bridge.far._sessions
            session = self.pick(sessions, number) if sessions else None
            terminals = [each for each in session.context if hasattr(each, "detach")] if session else []
            if how == "link" and terminals:
                self.pick(terminals, number).detach(GONE)
            elif how == "session" and session is not None:
                session.fail(GONE)
                bridge.far._ended(session, GONE)
            bridge.far.schedule_output()
        self.network.run()

    @property
    def brokers(self) -> list[Any]:
        return list(self.network.brokers.values())

    def cut(self, number: int) -> None:
        for bridge in self.network.bridges:
            if bridge.ends == {ROUTERS[number], ROUTERS[number + 1]} and not bridge.near.ended:
                bridge.cut()
        self.network.run()

    def kill(self, name: str) -> None:
        if self.down or name not in self.network.nodes:
            return
        node = self.network.nodes[name]
        for peer in [each for each in self.peers if each.connection.node is node]:
            self.peers.remove(peer)
            for end in self.ends_of(peer):
                end.detached = True
        self.down.append(name)
        self.network.kill(name)

    @precondition(lambda self: self.down)
    @rule()
    def revive(self) -> None:
        self.network.revive(self.down.pop())

    @rule(seconds=st.sampled_from([0.1, 2.0]))
    def advance(self, seconds: float) -> None:
        self.network.advance(seconds)

    # --- invariants

    def collect(self) -> None:
        for receiver in self.receivers:
            for delivery in receiver.take():
                sent = self.messages[identity_of(delivery)]
                assert sent.address == self.addresses[receiver]
                assert sent.enqueued != NO, f"{sent} was received but never enqueued"
                assert sent.consumed != YES, f"{sent} was redelivered after being consumed"
                self.unsettled.append((receiver, delivery))
        for group in (self.senders, self.receivers, self.controllers):
            for end in group[:]:
                if not is_usable(end) and end not in self.attaching:
                    group.remove(end)

    @invariant()
    def check_model(self) -> None:
        if not hasattr(self, "network"):
            return
        attaching, self.attaching = self.attaching, []
        for end in attaching:
            gone = end.peer.cut_off or end.peer.closed or end.detached or end.link.session.writing_stopped
            assert gone or end.link.remote_attached, "an attach was not answered"
        for peer in self.peers:
            assert not peer.failed
        for receiver in self.receivers:
            if is_usable(receiver):
                assert receiver.link.credit >= 0
        for sent in self.messages.values():
            outcomes = {
                type(state) for state in sent.outcomes if not isinstance(state, (TransactionalState, type(None)))
            }
            assert len(outcomes) <= 1, sent
        self.collect()

    def teardown(self) -> None:
        if not hasattr(self, "network"):
            return
        while self.down:
            self.revive()
        for _ in range(3):
            self.network.advance(2.5)
        self.check_model()
        self.check_healed()
        for peer in self.peers:
            peer.close()
        for _ in range(3):
            self.network.advance(2.5)
        self.check_queues()
        self.check_no_leaks()

    def check_healed(self) -> None:
        """Check that a new client at any router can use both brokers."""
        for name in ROUTERS:
            peer = self.network.connect(name)
            for address in ("orders.new", "bills.new"):
                assert peer.sender(address, session=peer.begin()).send("x") == [[ACCEPTED]]
            peer.close()

    def check_queues(self) -> None:
        """Compare the brokers' queues with the model."""
        counts: dict[int, int] = {}
        for name, broker in self.network.brokers.items():
            peer = Peer(RouterAdapter(self.network, broker), "auditor")  # type: ignore[arg-type]
            self.network.peers.append(peer)
            for address in ADDRESSES:
                if ROUTES[address.partition(".")[0]][1] == name:
                    for delivery in drained(peer.receiver(address)):
                        counts[identity_of(delivery)] = counts.get(identity_of(delivery), 0) + 1
            peer.close()
        for sent in self.messages.values():
            count = counts.get(sent.number, 0)
            assert count <= 1, f"{sent} is there {count} times"
            if sent.enqueued == NO or sent.consumed == YES:
                assert count == 0, sent
            elif sent.enqueued == YES and sent.consumed == NO:
                assert count == 1, f"{sent} is lost"
        for txn in self.txns:
            if txn.committed == MAYBE:
                certain = [
                    each for each in self.messages.values() if each.txn is txn and each.outcomes and not each.acks
                ]
                assert len({counts.get(each.number, 0) for each in certain}) <= 1, "committed in part"
            assert not any(broker.transactions() for broker in self.brokers)

    def check_no_leaks(self) -> None:
        for broker in self.brokers:
            assert len(broker.connections()) == 1  # the connector's own
        for node in self.network.nodes.values():
            assert not node.link_routes._paths and not node.link_routes._relays and not node.link_routes._coordinators
            for neighbour in node.neighbours:
                assert len(neighbour.sessions) == 2 and not neighbour._relay_sessions
            assert len(node.neighbours) == (1 if node.name.startswith("E") else 2)


def drained(receiver: Receiver) -> list[Any]:
    """Receive everything in a queue."""
    receiver.flow(10_000, drain=True)
    return receiver.take()


def identity_of(delivery: Any) -> int:
    (body,) = bodies([delivery])
    return int(body.partition(":")[0])


TestLinkRouting = LinkRouting.TestCase
TestLinkRouting.settings = settings(
    settings.default, stateful_step_count=30, max_examples=max(settings.default.max_examples // 3, 50)
)
