"""A lower bound for Proton: its C functions through cffi, with prebuilt tags and no event handling.

It ignores errors, multiple links and multi-frame deliveries, which a real engine must handle.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from cproton_ffi import ffi, lib  # type: ignore[import-not-found]

from tests.bench.inmemory import payload

BATCH = 100
CREDIT = 1000
CHUNK = 8192
"""The most bytes that `pn_transport_push` accepts at once."""
ACCEPTED = 0x24
TAGS = 4 * CREDIT


class ProtonCffi:
    name = "Proton, C functions through cffi"

    def __init__(self) -> None:
        self.data = payload()
        self.buffer = ffi.new("char[]", 1 << 16)
        self.client, self.client_transport, self.client_events = self.create_connection(b"client", server=False)
        self.server, self.server_transport, self.server_events = self.create_connection(b"server", server=True)
        self.receiver: Any = None
        self.number = 0
        self.tags = self.create_tags()
        lib.pn_connection_open(self.client)
        session = lib.pn_session(self.client)
        lib.pn_session_open(session)
        self.sender = lib.pn_sender(session, b"link")
        lib.pn_link_open(self.sender)
        lib.pn_connection_open(self.server)
        for _ in range(5):
            self.transfer(self.client_transport, self.server_transport)
            self.drain(self.server_events, self.accept_endpoint)
            self.transfer(self.server_transport, self.client_transport)
            self.drain(self.client_events)
        assert lib.pn_link_credit(self.sender) == CREDIT

    @staticmethod
    def create_connection(name: bytes, *, server: bool) -> tuple[Any, Any, Any]:
        connection, transport, events = lib.pn_connection(), lib.pn_transport(), lib.pn_collector()
        lib.pn_connection_set_container(connection, name)
        if server:
            lib.pn_transport_set_server(transport)
        lib.pn_transport_set_max_frame(transport, 1 << 16)
        lib.pn_transport_bind(transport, connection)
        lib.pn_connection_collect(connection, events)
        return connection, transport, events

    def create_tags(self) -> list[Any]:
        self.tag_buffers = []  # keeps the memory behind the structs alive
        tags = []
        for number in range(TAGS):
            data = ffi.from_buffer(number.to_bytes(4, "big"))
            tag = ffi.new("pn_bytes_t*")
            tag.size, tag.start = 4, ffi.cast("char*", data)
            self.tag_buffers.append((tag, data))
            tags.append(tag[0])
        return tags

    @staticmethod
    def transfer(source: Any, target: Any) -> None:
        while (size := lib.pn_transport_pending(source)) > 0:
            space = ffi.new("char[]", size)
            lib.pn_transport_peek(source, space, size)
            data = ffi.buffer(space, size)[:]
            done = 0
            while done < size:
                pushed = lib.pn_transport_push(target, data[done : done + CHUNK], min(CHUNK, size - done))
                if pushed <= 0:
                    raise RuntimeError("Proton accepted no input")
                done += pushed
            lib.pn_transport_pop(source, size)

    @staticmethod
    def drain(events: Any, handler: Callable[[Any], None] | None = None) -> None:
        while (event := lib.pn_collector_peek(events)) != ffi.NULL:
            if handler is not None:
                handler(event)
            lib.pn_collector_pop(events)

    def accept_endpoint(self, event: Any) -> None:
        event_type = lib.pn_event_type(event)
        if event_type == lib.PN_SESSION_REMOTE_OPEN:
            lib.pn_session_open(lib.pn_event_session(event))
        elif event_type == lib.PN_LINK_REMOTE_OPEN:
            self.receiver = lib.pn_event_link(event)
            lib.pn_link_open(self.receiver)
            lib.pn_link_flow(self.receiver, CREDIT)

    def batch(self) -> None:
        data, size, sender, receiver, tags = self.data, len(self.data), self.sender, self.receiver, self.tags
        delivery_of, send, advance = lib.pn_delivery, lib.pn_link_send, lib.pn_link_advance
        sent = []
        for _ in range(BATCH):
            delivery = delivery_of(sender, tags[self.number % TAGS])
            self.number += 1
            send(sender, data, size)
            advance(sender)
            sent.append(delivery)
        self.transfer(self.client_transport, self.server_transport)
        pop = lib.pn_collector_pop
        while pop(self.server_events):
            pass
        self.accept_all(receiver)
        lib.pn_link_flow(receiver, BATCH)
        self.transfer(self.server_transport, self.client_transport)
        while pop(self.client_events):
            pass
        state_of, settle = lib.pn_delivery_remote_state, lib.pn_delivery_settle
        for delivery in sent:
            if state_of(delivery):
                settle(delivery)

    def accept_all(self, receiver: Any) -> None:
        current, receive, advance, unpack = lib.pn_link_current, lib.pn_link_recv, lib.pn_link_advance, ffi.unpack
        update, settle, none, buffer = lib.pn_delivery_update, lib.pn_delivery_settle, ffi.NULL, self.buffer
        while (delivery := current(receiver)) != none:
            unpack(buffer, receive(receiver, buffer, 1 << 16))
            advance(receiver)
            update(delivery, ACCEPTED)
            settle(delivery)
