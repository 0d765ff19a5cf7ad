"""The rules that hold at the end of every scripted test of the client, whatever its subject.

The `audit` fixture records the bytes of each connection. Afterwards it reads them as the broker would, and compares
the result with what the application can still receive or settle.
"""

from collections import defaultdict

import pytest

from jmsish.client.connection import ClientConnection
from jmsish.client.consumer import ClientConsumer
from jmsish.codec.transactions import Declare, decode_control
from tests.support.client.cutting import take_frame
from tests.support.protocol.frames import RECEIVER, read


class SessionRecord:
    """What the broker knows of one AMQP session. It checks each frame of the client as it arrives."""

    def __init__(self):
        self.unsettled = {}
        """The link name of each delivery that awaits the client's outcome, by delivery ID."""
        self.taken_back = set()
        """The names of the links on which the broker has settled a delivery first."""
        self.requests = set()
        """The link names of the attaches, and the delivery IDs of the transfers, that the broker has not answered."""
        self._settled = set()
        self._link_names = {}
        self._arriving = {}
        self._control_link = self._control_handle = None
        self._with_work, self._discharged = set(), set()

    def on_broker_frame(self, frame):
        if frame.name == "attach":
            self._link_names[frame.handle] = frame.fields["name"]
            self.requests.discard(frame.fields["name"])
        elif frame.name == "transfer":
            if frame.delivery_id not in (None, self._arriving.get(frame.handle)):
                self._arriving[frame.handle] = frame.delivery_id
                self.unsettled[frame.delivery_id] = self._link_names[frame.handle]
            if frame.settled or frame.aborted:
                self.unsettled.pop(self._arriving[frame.handle], None)
        elif frame.name == "disposition" and frame.role == RECEIVER:
            self.requests.difference_update(list_ids(frame))
        elif frame.name == "disposition" and frame.settled:
            self.taken_back.update(self.unsettled.pop(each) for each in list_ids(frame) if each in self.unsettled)
        elif frame.name == "end" or (frame.name == "detach" and self._link_names[frame.handle] == self._control_link):
            self._with_work.clear()

    def on_client_frame(self, frame):
        state = frame.fields.get("state")
        if state is not None and state.name == "transactional-state":
            assert state.txn_id not in self._discharged, f"work joins a transaction that has ended: {frame}"
            self._with_work.add(state.txn_id)
        if frame.name == "attach":
            self.requests.add(frame.fields["name"])
            if frame.target is not None and frame.target.name == "coordinator":
                self._control_link, self._control_handle = frame.fields["name"], frame.handle
        elif frame.name == "transfer" and frame.handle == self._control_handle:
            self._on_command(frame)
        elif frame.name == "detach" and frame.handle == self._control_handle:
            self._control_handle = None
            self._with_work.clear()
        elif frame.name == "disposition" and frame.role == RECEIVER and frame.settled:
            for delivery_id in list_ids(frame):
                assert delivery_id not in self._settled, f"delivery {delivery_id} is settled twice"
                self._settled.add(delivery_id)
                self.unsettled.pop(delivery_id, None)
        elif frame.name == "end":
            # Artemis would keep the received messages of such a transaction.
            assert not self._with_work, "the session ends without a discharge of its transaction"

    def _on_command(self, frame):
        self.requests.add(frame.delivery_id)
        command = decode_control(frame.payload)
        if not isinstance(command, Declare):
            assert command.txn_id not in self._discharged, "a transaction is discharged twice"
            self._discharged.add(command.txn_id)
            self._with_work.discard(command.txn_id)


def list_ids(disposition):
    count = 1 if disposition.last is None else (disposition.last - disposition.first) % 2**32 + 1
    return [(disposition.first + offset) % 2**32 for offset in range(count)]


def replay(chunks):
    """Return the record of the latest session on each of the client's channels."""
    sessions, by_broker_channel = {}, {}
    pending = {True: bytearray(), False: bytearray()}
    for is_from_client, data in chunks:
        pending[is_from_client] += data
        while encoded := take_frame(pending[is_from_client]):
            (frame,) = read(encoded)
            if frame.name == "begin" and is_from_client:
                sessions[frame.channel] = SessionRecord()
            elif frame.name == "begin":
                by_broker_channel[frame.channel] = sessions.get(frame.remote_channel)
            elif is_from_client and frame.channel in sessions:
                sessions[frame.channel].on_client_frame(frame)
            elif not is_from_client and (record := by_broker_channel.get(frame.channel)):
                record.on_broker_frame(frame)
    return sessions


def check_consumer(consumer, record):
    """Check a consumer whose link is attached."""
    session, link = consumer.session, consumer.link
    if consumer.is_blocked:
        return  # Its detach returns the oversized message and all later ones.
    owed = list(record.unsettled.values()).count(link.name)
    known = consumer.unsettled + sum(not delivery.remote_settled for delivery in consumer.buffer)
    is_arriving = link.current is not None
    assert owed <= known + is_arriving, f"{consumer} has lost track of a message that the broker counts as unsettled"
    if not (is_arriving or link.name in record.taken_back):
        assert known == owed, f"{consumer} waits to settle a message that the broker no longer counts"
    if record.requests or consumer.drain.is_pending or is_arriving:
        return  # The next step is the broker's.
    if consumer.closed:
        assert owed or consumer.in_transaction, f"{consumer} keeps a link that it does not need"
    elif session.connection.started and not (consumer.closing or consumer.browsing):
        has_sibling = session.siblings.has_sibling(consumer)
        prefetch = consumer.redelivery.limit_prefetch(consumer.prefetch, has_sibling)
        if consumer.listening or (prefetch and not has_sibling):  # Any other gets credit when a receive waits.
            assert link.credit or consumer.buffer, f"{consumer} is left without credit"


@pytest.fixture(autouse=True)
def audit():
    """Fail a test that ends with one of the rules broken."""
    chunks = defaultdict(list)
    receive, take_output = ClientConnection.receive, ClientConnection.take_output

    def record_input(core, data):
        chunks[core].append((False, bytes(data)))
        receive(core, data)

    def record_output(core):
        if data := take_output(core):
            chunks[core].append((True, bytes(data)))
        return data

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ClientConnection, "receive", record_input)
        patch.setattr(ClientConnection, "take_output", record_output)
        yield
    for core, exchanged in chunks.items():
        is_connected = not core.engine.output_closed
        records = replay([*exchanged, (True, core.take_output() if is_connected else b"")])
        for session in core.sessions if is_connected else ():
            if session.is_active and not session.is_interrupted:
                record = records[session.engine_session.channel]
                for owner in session.links:
                    if isinstance(owner, ClientConsumer) and owner.link is not None and owner.link.attached:
                        check_consumer(owner, record)
