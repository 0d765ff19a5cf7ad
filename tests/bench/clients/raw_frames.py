"""The best that any client could do with a broker: prebuilt frames on a blocking socket.

It exchanges the same frames as jmsish, but only counts the responses. The engine is used for the handshake alone.
"""

import socket
from struct import Struct
from urllib.parse import urlsplit

import jmsish
from jmsish.codec.composites import txn_composite
from jmsish.codec.frames import frame
from jmsish.codec.message import encode_for_send
from jmsish.codec.performatives import DISPOSITION, TRANSFER, Flow
from jmsish.codec.states import ACCEPTED
from jmsish.codec.termini import Coordinator, Source, Target
from jmsish.codec.transactions import ENCODED_DECLARE, encode_discharge
from jmsish.engine.connection import Engine
from jmsish.sasl.negotiation import SaslClient
from tests.bench.clients.protocol import BATCH, PREFETCH, BaseProgram

WINDOW = 1 << 30
QUEUE = ("queue",)
DECLARED = b"\x00\x53\x33"
TRANSACTIONAL_STATE = 0x34
pack_transfer = Struct(">I8sB2sBsI2sI4s").pack
pack_disposition = Struct(">I8sB3sIsIs").pack
unpack_size = Struct(">I").unpack_from


class Wire:
    """One session with Artemis, which settles each delivery in its own frame and numbers its deliveries from 0."""

    def __init__(self, connected):
        self.socket = connected
        self.engine = Engine(server=False, container_id="raw", sasl=SaslClient(), incoming_window=WINDOW)
        self.engine.open()
        self.session = self.engine.begin()
        self.sent = self.settled = self.arrived = self.accepted = self.granted = 0
        self.unread = self.txn_id = b""

    def attach(self, link):
        while not link.remote_attached or (link.is_sender and not link.credit):
            self.socket.sendall(self.engine.take_output())
            self.engine.receive(self.read())
        return link

    def sender(self, target):
        return self.attach(self.session.sender(repr(target), source=Source(), target=target)).handle

    def receiver(self, source):
        return self.attach(self.session.receiver("in", source=source, target=Target(), snd_settle_mode=0))

    def transfer(self, handle, payload, state=b"\x40"):
        number, size = self.sent, len(state)
        self.sent += 1
        head = pack_transfer(
            31 + size + len(payload), b"\2\0\0\0\0\x53\x14\xc0", 18 + size, b"\x08\x52", handle, b"\x70", number,
            b"\xa0\4", number, b"\x43\x42\x42\x40",
        )  # fmt: skip
        return head + state + payload

    def accept(self, link, count, state):
        """Wait for `count` messages, and return the frame that accepts them."""
        if self.granted - self.accepted <= PREFETCH * 3 // 4:
            self.granted = self.accepted + PREFETCH
            flow = Flow(self.arrived, WINDOW, self.sent, WINDOW, link.handle, self.arrived, self.granted - self.arrived)
            self.socket.sendall(frame(0, flow.encode()))
        first, size = self.accepted, len(state)
        self.accepted += count
        while self.arrived < self.accepted:
            self.count_frames()
        ids = (b"\5\x41\x70", first, b"\x70", self.accepted - 1)
        return pack_disposition(26 + size, b"\2\0\0\0\0\x53\x15\xc0", 13 + size, *ids, b"\x41") + state

    def round_trip(self, frames):
        self.socket.sendall(frames)
        while self.settled < self.sent:
            self.count_frames()

    def read(self):
        data = self.socket.recv(65536)
        assert data, "the broker closed the connection"
        return data

    def count_frames(self):
        data, pos = self.unread + self.read(), 0
        while len(data) - pos >= 8 and (end := pos + unpack_size(data, pos)[0]) <= len(data):
            code = end - pos > 8 and data[pos + 10]
            if code == TRANSFER:
                self.arrived += 1
            elif code == DISPOSITION:
                self.settled += 1
                if not data.endswith(ACCEPTED.encoded, pos, end):
                    self.txn_id = data[data.index(DECLARED + b"\xc0", pos, end) + 8 : end]
            pos = end
        self.unread = data[pos:]


class Program(BaseProgram):
    def run(self, method, count, queue):
        url = urlsplit(self.url)
        with socket.create_connection((url.hostname, url.port)) as connected:
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            wire = Wire(connected)
            method(wire, queue, count)
            wire.engine.close()
            connected.sendall(wire.engine.take_output())
            while connected.recv(65536):
                pass

    def encode(self, queue, reply_to=None):
        message = jmsish.TextMessage(self.text)
        message.jms_reply_to = reply_to
        headers = {"timestamp": 1, "now": 1, "delivery_mode": 2, "priority": 4, "ttl": 0}
        return encode_for_send(message, message_id="ID:" + "0" * 42, destination=jmsish.Queue(queue), **headers)

    def sync_send(self, wire, queue, count):
        handle, payload = wire.sender(Target(address=queue, capabilities=QUEUE)), self.encode(queue)
        for _ in self.watch.laps(count):
            wire.round_trip(wire.transfer(handle, payload))

    def transacted(self, wire, queue, count, batch=BATCH):
        handle, payload = wire.sender(Target(address=f"{queue}.out", capabilities=QUEUE)), self.encode(f"{queue}.out")
        control = wire.sender(Coordinator())
        link = wire.receiver(Source(address=queue, capabilities=QUEUE))
        wire.round_trip(wire.transfer(control, ENCODED_DECLARE))
        for _ in self.watch.laps(count):
            posting = txn_composite(TRANSACTIONAL_STATE, wire.txn_id)
            accept = wire.accept(link, batch, txn_composite(TRANSACTIONAL_STATE, wire.txn_id, ACCEPTED.encoded))
            wire.round_trip(b"".join([wire.transfer(handle, payload, posting) for _ in range(batch)]) + accept)
            commit = wire.transfer(control, encode_discharge(wire.txn_id, False))
            wire.round_trip(commit + wire.transfer(control, ENCODED_DECLARE))

    def transacted_single(self, wire, queue, count):
        self.transacted(wire, queue, count, batch=1)

    def request_reply(self, wire, queue, count):
        handle = wire.sender(Target(address=queue, capabilities=QUEUE))
        link = wire.receiver(Source(dynamic=True, capabilities=("temporary-queue",)))
        payload = self.encode(queue, jmsish.TemporaryQueue(link.remote_source.address))
        for _ in self.watch.laps(count):
            wire.round_trip(wire.transfer(handle, payload))
            wire.socket.sendall(wire.accept(link, 1, ACCEPTED.encoded))


if __name__ == "__main__":
    Program.serve()
