"""Random transactions over connections, sessions and links that can fail at any frame, checked against a model.

A peer's frames may be held back and then delivered together, one by one, or only in part before the connection
breaks. The model is driven by the frames that actually arrived.
"""

from __future__ import annotations

import sys
from itertools import count
from typing import Any

import pytest
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from jmsish.codec import encode_binary, encode_described, encode_map, encode_symbol
from jmsish.codec.states import (
    ACCEPTED,
    MODIFIED_FAILED,
    MODIFIED_FAILED_UNDELIVERABLE,
    RELEASED,
    Declared,
    DeliveryState,
    Modified,
    Rejected,
)
from jmsish.codec.termini import Coordinator, Source, Target
from jmsish.codec.transactions import Declare, Discharge, encode_control
from jmsish.types import Described, Symbol, ULong
from tests.generated.property.transaction_model import (
    DEAD,
    HELD,
    LIMIT,
    POSTED,
    TIMEOUT,
    Control,
    DeliveryModel,
    LinkModel,
    MessageModel,
    Model,
    Txn,
)
from tests.generated.property.transaction_peers import BufferedPeer, ModelledReceiver, TxWorld
from tests.support.broker.world import ALL_OUTCOMES, World, in_transaction, message

OUTCOMES: list[DeliveryState | None] = [
    ACCEPTED, RELEASED, MODIFIED_FAILED, MODIFIED_FAILED_UNDELIVERABLE, Modified(), Rejected(), None,
]  # fmt: skip
DEFAULTS: list[DeliveryState | None] = [
    None, ACCEPTED, RELEASED, MODIFIED_FAILED, MODIFIED_FAILED_UNDELIVERABLE, Modified(), Rejected(),
]  # fmt: skip
HIGH = {Symbol("high"): Described(ULong(0x0000468C00000004), "JMSPriority > 4")}
LONG = encode_described(0x72, encode_map([encode_symbol("x-opt-long"), encode_binary(b"." * 1500)]))
picks = st.integers(0, 63)
immediately = st.sampled_from((True, True, False))


class SendLink:
    """A link on which a peer sends."""

    def __init__(self, peer: BufferedPeer, session: Any, queue: str) -> None:
        self.peer, self.session, self.queue = peer, session, queue
        self.attached = True
        """The link state on the broker's side."""
        self.error = None
        self.detached = False
        target = Target(address=queue)
        source = Source(address="here", outcomes=ALL_OUTCOMES)
        self.link = session.sender(f"post-{id(self)}", source=source, target=target, context=self)


class ControlLink:
    """A control link, and the transactions declared on it."""

    def __init__(self, peer: BufferedPeer, session: Any) -> None:
        self.peer, self.session = peer, session
        self.control = Control(session)
        self.error = None
        self.detached = False
        source = Source(address="here", outcomes=ALL_OUTCOMES)
        self.link = session.sender(f"controller-{id(self)}", source=source, target=Coordinator(), context=self)
        self.declared: list[tuple[Txn, list[Any]]] = []
        self.discharged: set[Txn] = set()


class Transactions(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.model = Model()
        config = {
            "queues": {"q": {"max_delivery_attempts": LIMIT}, "p": {}, "DLQ": {}},
            "policy": {"transaction_timeout": TIMEOUT},
        }
        self.world = TxWorld(config, self.model)
        self.numbers = count()
        self.peers: list[BufferedPeer] = []
        self.posts: list[SendLink] = []
        self.controllers: list[ControlLink] = []
        self.ends: list[ModelledReceiver] = []

    # --- Choosing among the objects that the peers consider open

    def _is_open(self, end: Any) -> bool:
        return not (
            end.detached
            or end.link.writing_stopped
            or end.session.writing_stopped
            or end.peer.cut_off
            or not end.link.attached
        )

    def _choose(self, ends: list[Any], pick: int) -> Any:
        ends = [end for end in ends if self._is_open(end)]
        return ends[pick % len(ends)] if ends else None

    def _ids(self, peer: BufferedPeer) -> dict[Txn, bytes]:
        """The transactions that a peer can name."""
        return {
            txn: responses[0].txn_id
            for controller in self.controllers
            if controller.peer is peer and not controller.detached
            for txn, responses in controller.declared
            if responses and txn not in controller.discharged
        }

    def _txn(self, peer: BufferedPeer, pick: int) -> tuple[Txn, bytes] | tuple[None, None]:
        """Pick a transaction about half of the time, and otherwise none."""
        if pick % 2 and not self._ids(peer) and not peer.paused:
            self.declare(pick, True, peer)
        ids = list(self._ids(peer).items())
        return ids[pick // 2 % len(ids)] if ids and pick % 2 else (None, None)

    def _run(self, peer: BufferedPeer, at_once: bool) -> None:
        peer.paused = not at_once
        self.world.run()

    # --- Opening

    @initialize()
    def begin(self) -> None:
        for index in range(2):
            self._join()
            for queue in ("q", "q", "p"):
                self.send(index * 2 + (queue == "p"), 4, False, False, 0, True)
        self.attach(0, 0, "q", MODIFIED_FAILED, False, True)
        self.attach(1, 1, "q", None, False, True)

    def _join(self) -> None:
        peer = self.world.join(f"peer-{next(self.numbers)}")
        self.peers.append(peer)
        for session, queue in zip(peer.sessions, ("q", "p"), strict=True):
            self.posts.append(SendLink(peer, session, queue))
        peer.queue_frames(None)
        self._open_controller(peer, peer.sessions[0])
        self.world.run()

    def _open_controller(self, peer: BufferedPeer, session: Any) -> None:
        controller = ControlLink(peer, session)
        self.controllers.append(controller)
        peer.queue_frames(lambda: self.model.controls.append(controller.control))

    @rule(index=picks, session=st.integers(0, 1), queue=st.sampled_from("qqp"), default=st.sampled_from(DEFAULTS),
          presettled=st.sampled_from((False, False, True)), selective=st.sampled_from((False, False, True)),
          at_once=immediately)  # fmt: skip
    def attach(
        self,
        index: int,
        session: int,
        queue: str,
        default: DeliveryState | None,
        presettled: bool,
        at_once: bool,
        selective: bool = False,
    ) -> None:
        peer = self.peers[index % len(self.peers)]
        if sum(self._is_open(end) for end in self.ends) >= 5 or peer.sessions[session].writing_stopped:
            return
        peer.queue_frames(None)
        options = {
            "default_outcome": default,
            "snd_settle_mode": int(presettled),
            "filter": HIGH if selective else None,
        }
        link_model = LinkModel(next(self.numbers), queue, default, presettled, peer.sessions[session], selective)
        end = ModelledReceiver(peer, link_model.session, queue, options)
        end.link_model, end.ids, end.peer = link_model, {}, peer
        self.ends.append(end)
        self.model.links.append(link_model)

        def effect() -> None:
            link_model.attached = True

        peer.queue_frames(effect)
        self._run(peer, at_once)

    @rule(index=picks, session=st.integers(0, 1), at_once=immediately)
    def open_again(self, index: int, session: int, at_once: bool) -> None:
        """Replace a peer, session or links that have ended."""
        if len(self.peers) < 3:
            return self._join()
        peer = self.peers[index % len(self.peers)]
        peer.queue_frames(None)
        if peer.sessions[session].writing_stopped:
            peer.sessions[session] = peer.engine.begin()
        engine_session = peer.sessions[session]
        if not any(self._is_open(post) and post.session is engine_session for post in self.posts):
            self.posts.append(SendLink(peer, engine_session, "qp"[session]))
        peer.queue_frames(None)
        if sum(self._is_open(controller) and controller.peer is peer for controller in self.controllers) < 2:
            self._open_controller(peer, engine_session)
        self._run(peer, at_once)

    # --- Operations

    @rule(index=picks, priority=st.sampled_from((4, 4, 9)), long=st.booleans(), settled=st.booleans(), txn=picks,
          at_once=immediately)  # fmt: skip
    def send(self, index: int, priority: int, long: bool, settled: bool, txn: int, at_once: bool) -> None:
        post = self._choose(self.posts, index)
        if post is None or post.link.credit <= 0 or len(self.model.messages) > 60:
            return
        peer: BufferedPeer = post.peer
        peer.queue_frames(None)
        transaction, txn_id = self._txn(peer, txn)
        msg = MessageModel(f"m{len(self.model.messages)}", post.queue, priority)
        self.model.messages.append(msg)
        payload = message(msg.body, priority=priority, annotations=LONG if long else b"")
        state = None if txn_id is None else in_transaction(txn_id)
        post.link.send(payload, state=state, settled=settled, context=[])

        def effect() -> None:
            if not post.attached:
                return
            if transaction is None:
                self.model.arrive(msg)
            else:
                post.attached = self.model.post(msg, transaction)

        peer.queue_frames(effect)
        self._run(peer, at_once)

    @rule(
        index=picks, credit=st.integers(0, 4), drain=st.booleans(), txn=picks, clear=st.booleans(), at_once=immediately
    )
    def flow(self, index: int, credit: int, drain: bool, txn: int, clear: bool, at_once: bool) -> None:
        end = self._choose(self.ends, index)
        if end is None:
            self.attach(index, index % 2, "q", DEFAULTS[index % len(DEFAULTS)], False, at_once)
            return
        end.peer.queue_frames(None)
        transaction, txn_id = self._txn(end.peer, txn)
        end.ids.update(self._ids(end.peer))
        properties = {Symbol("txn-id"): txn_id} if txn_id is not None else {Symbol("x"): 1} if clear else None
        limit = end.link.delivery_count + credit
        end.link.flow(credit, drain=drain, properties=properties)
        end.peer.queue_frames(
            lambda: self.model.flow(end.link_model, limit, drain, properties is not None, transaction)
        )
        self._run(end.peer, at_once)

    @rule(index=picks, first=picks, number=st.integers(1, 3), outcome=st.sampled_from(OUTCOMES), settled=st.booleans(),
          txn=picks, at_once=immediately, backwards=st.booleans())  # fmt: skip
    def retire(
        self,
        index: int,
        first: int,
        number: int,
        outcome: DeliveryState | None,
        settled: bool,
        txn: int,
        at_once: bool,
        backwards: bool,
    ) -> None:
        held = self._held(index)
        if not held:
            self.flow(index, number + 1, False, txn, False, True)
            held = self._held(index)
        if not held:
            return
        peer: BufferedPeer = self._peer_of(held[0].link_model)
        peer.queue_frames(None)
        transaction, txn_id = self._txn(peer, txn)
        chosen = (held[first % len(held) :] + held)[: min(number, len(held))]
        state = outcome if txn_id is None else in_transaction(txn_id, outcome)
        for hold in chosen[::-1] if backwards else chosen:
            hold.link_model.session.disposition(hold.delivery, state, settled)  # type: ignore[attr-defined]
        peer.queue_dispositions(chosen, settled, lambda named: self.model.dispose(named, outcome, transaction, settled))
        self._run(peer, at_once)

    def _peer_of(self, link_model: LinkModel) -> BufferedPeer:
        return next(end for end in self.ends if end.link_model is link_model).peer

    def _held(self, pick: int) -> list[DeliveryModel]:
        """Return the deliveries that one of the sessions still considers unsettled."""
        unsettled: dict[Any, list[DeliveryModel]] = {}
        for end in self.ends:
            if not (end.peer.cut_off or end.session.writing_stopped):
                for hold in end.link_model.holds:
                    if not (hold.delivery.settled or hold.delivery.remote_settled):
                        unsettled.setdefault(end.session, []).append(hold)
        return list(unsettled.values())[pick % len(unsettled)] if unsettled else []

    @rule(index=picks, at_once=immediately)
    def declare(self, index: int, at_once: bool, peer: BufferedPeer | None = None) -> None:
        controller = self._choose(
            [controller for controller in self.controllers if peer in (None, controller.peer)], index
        )
        if (
            controller is None
            or len(controller.declared) - len(controller.discharged) >= 3
            or controller.link.credit <= 0
        ):
            return
        controller.peer.queue_frames(None)
        txn, responses = Txn(controller.control), []  # type: ignore[var-annotated]
        controller.declared.append((txn, responses))
        controller.link.send(encode_control(Declare()), context=responses)

        def effect() -> None:
            if not controller.control.ended:
                txn.live = True
                controller.control.transactions.append(txn)

        controller.peer.queue_frames(effect)
        self._run(controller.peer, at_once)

    @rule(index=picks, pick=picks, fail=st.booleans(), at_once=immediately)
    def discharge(self, index: int, pick: int, fail: bool, at_once: bool) -> None:
        controller = self._choose(
            [controller for controller in self.controllers if len(controller.declared) > len(controller.discharged)],
            index,
        )
        if controller is None or controller.link.credit <= 0:
            return
        known = [(txn, found) for txn, found in controller.declared if txn not in controller.discharged and found]
        if not known:
            return
        controller.peer.queue_frames(None)
        txn, (declared,) = known[pick % len(known)]
        assert isinstance(declared, Declared)
        controller.discharged.add(txn)
        responses: list[Any] = []
        controller.link.send(encode_control(Discharge(declared.txn_id, fail)), context=responses)
        controller.peer.queue_frames(lambda: self._discharged(controller, txn, fail, responses))
        self._run(controller.peer, at_once)

    def _discharged(self, controller: ControlLink, txn: Txn, fail: bool, responses: list[Any]) -> None:
        if controller.control.ended:
            return
        succeeded = True
        if fail:
            self.model.roll_back(txn)
        else:
            succeeded = self.model.commit(txn)
        controller.peer.responses.append((responses, ACCEPTED if succeeded else "amqp:transaction:timeout"))

    # --- Failures

    @rule(index=picks, closed=st.booleans(), at_once=immediately, frames=st.integers(0, 12), half=st.booleans(),
          failure=st.sampled_from(("link", "link", "sender", "controller", "session", "kill", "kill", "close")),
          served=st.booleans())  # fmt: skip
    def lose(
        self, index: int, failure: str, closed: bool, at_once: bool, frames: int, half: bool, served: bool
    ) -> None:
        """Inject a failure. A single rule keeps failures rare enough for state to build up."""
        if failure == "link":
            self.detach(index, closed)
        elif failure in ("sender", "controller"):
            self.detach_sender(index, closed, failure == "controller", at_once)
        elif failure == "session":
            self.end_session(index, frames % 2)
        else:
            self.kill(index, frames, half, served, closed, failure == "close")

    # Frames that end a receiver are never held back: the peer ignores deliveries on a link that it has detached, so the
    # model would miss them. That cannot happen if the connection breaks before the broker's next step.

    def detach(self, index: int, closed: bool, peer: BufferedPeer | None = None) -> None:
        end = self._choose([end for end in self.ends if peer in (None, end.peer)], index)
        if end is not None:
            end.peer.queue_frames(None)
            end.link.detach(closed=closed)
            end.peer.queue_frames(lambda: self.model.detach(end.link_model, closed))
            if peer is None:
                self._run(end.peer, True)

    def detach_sender(self, index: int, closed: bool, control: bool, at_once: bool) -> None:
        end = self._choose(self.controllers if control else self.posts, index)
        if end is None:
            return

        def effect() -> None:
            if isinstance(end, ControlLink):
                if not end.control.ended:
                    self.model.end_control(end.control)
            else:
                end.attached = False

        end.peer.queue_frames(None)
        end.detached = True
        end.link.detach(closed=closed)
        end.peer.queue_frames(effect)
        self._run(end.peer, at_once)

    def end_session(self, index: int, session: int, dying: BufferedPeer | None = None) -> None:
        peer = dying or self.peers[index % len(self.peers)]
        ended: Any = peer.sessions[session]
        if ended.writing_stopped:
            return
        peer.queue_frames(None)
        ended.end()
        peer.queue_frames(lambda: self.model.end_sessions([ended]))
        if dying is None:
            self._run(peer, True)

    def kill(self, index: int, frames: int, half: bool, served: bool, link: bool, close: bool) -> None:
        """Deliver some pending frames and drop the connection, or deliver all and close it."""
        peer = self.peers[index % len(self.peers)]
        peer.queue_frames(None)
        if close:
            peer.engine.close()
            peer.queue_frames(lambda: self._lose(peer))
            self._run(peer, True)
        else:
            if not served and link:
                self.detach(index, bool(frames % 2), peer)
            elif not served:
                self.end_session(index, frames % 2, peer)
            peer.deliver(min(frames, len(peer.outbox)), half)
            if served:
                self.world.serve()
            peer.cut_off = True
            peer.connection.receive_eof()
            self._lose(peer)
        peer.cut_off = True
        self.world.run()
        self.world.peers.remove(peer)
        self.peers.remove(peer)
        if len(self.peers) < 2:
            self._join()

    def _lose(self, peer: BufferedPeer) -> None:
        ends: list[Any] = [*self.ends, *self.controllers]
        self.model.end_sessions([end.session for end in ends if end.peer is peer])

    @rule(index=picks, single=st.booleans())
    def catch_up(self, index: int, single: bool) -> None:
        """Deliver the held-back frames, together or one by one."""
        peer = self.peers[index % len(self.peers)]
        peer.single = single
        self._run(peer, True)
        peer.single = False

    @rule(seconds=st.sampled_from((0.0, 0.6, 1.0, 2.0, 5.0)))
    def advance_time(self, seconds: float) -> None:
        if self.world.monotonic < 1050:  # Stay below the idle timeout.
            self.world.advance(seconds)

    # --- Invariants

    @invariant()
    def broker_matches_model(self) -> None:
        for queue in ("q", "p"):
            waiting = [msg.body for msg in self.model.waiting(queue)]
            held = sum(msg.state == HELD and msg.queue == queue for msg in self.model.messages)
            view = self.world.queue(queue)
            assert self.world.bodies(queue) == waiting
            assert (view.depth, view.available, view.acquired) == (len(waiting) + held, len(waiting), held)
        dead = [msg.body for msg in self.model.messages if msg.state == DEAD]
        assert sorted(self.world.bodies("DLQ")) == sorted(dead)
        live = self.model.live_transactions()
        views = self.world.broker.transactions()
        assert len(views) == len(live) and sum(view.posts for view in views) == sum(len(txn.posts) for txn in live)
        self._check_peers()

    def _check_peers(self) -> None:
        for link_model in self.model.links:
            if link_model.attached and link_model.count < link_model.limit:
                assert not any(link_model.is_eligible(msg) for msg in self.model.waiting(link_model.queue)), (
                    "not delivered"
                )
        for peer in self.peers:
            assert not (peer.failed or peer.closed or any(error is not None for error in peer.ended)), peer.failed
            for responses, expected in peer.responses:
                (response,) = responses
                actual = response.error.condition if isinstance(response, Rejected) and response.error else response
                assert actual == expected
            peer.responses.clear()

    def teardown(self) -> None:
        if not self.peers or sys.exc_info()[0] is not None:
            return  # Do not mask an earlier failure.
        for peer in list(self.peers):
            peer.deliver(len(peer.outbox))
            peer.cut_off = True
            peer.connection.receive_eof()
            self._lose(peer)
            peer.responses.clear()
        self.world.run()
        self.broker_matches_model()
        assert all(msg.state not in (HELD, POSTED) for msg in self.model.messages)
        assert not self.world.broker.transactions() and not self.world.broker.connections()
        self._drain_queues()

    def _drain_queues(self) -> None:
        reader = World.connect(self.world)
        for queue in ("q", "p"):
            left = [(msg.body, msg.count) for msg in self.model.waiting(queue)]
            expected = [f"{body}+{times}" if times else body for body, times in left]
            assert reader.receiver(queue).drain() == expected


TestTransactions = Transactions.TestCase
TestTransactions.settings = settings(
    settings.default,
    stateful_step_count=50,
    suppress_health_check=list(HealthCheck),
)
# Can take minutes on a busy machine or with JMSISH_HYPOTHESIS=explore.
pytestmark = pytest.mark.timeout(900)
