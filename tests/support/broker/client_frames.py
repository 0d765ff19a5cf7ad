"""Encoded client frames for driving a broker without an engine."""

from tests.support.protocol.frames import AMQP_HEADER, RECEIVER, SENDER, composite, wrap, write

HUGE = 0x7FFFFFFF
HEARTBEAT = wrap(b"")
BODY = b"\x00\x53\x77\xa1\x64" + b"m" * 100
BEGIN = write("begin", next_outgoing_id=0, incoming_window=HUGE, outgoing_window=HUGE)
CLOSE = write("close")


def opening(name: str) -> bytes:
    return AMQP_HEADER + write("open", container_id=name, idle_time_out=120_000) + BEGIN


def sender(queue: str, handle: int = 0) -> bytes:
    return write("attach", name=f"{queue}-{handle}", handle=handle, role=SENDER, snd_settle_mode=1,
                 initial_delivery_count=0, source=composite("source"),
                 target=composite("target", address=queue))  # fmt: skip


def receiver(queue: str, handle: int, credit: int) -> bytes:
    attach = write("attach", name=f"{queue}-{handle}", handle=handle, role=RECEIVER, snd_settle_mode=1,
                   source=composite("source", address=queue), target=composite("target"))  # fmt: skip
    flow = write("flow", next_incoming_id=0, incoming_window=HUGE, next_outgoing_id=0, outgoing_window=HUGE,
                 handle=handle, delivery_count=0, link_credit=credit)  # fmt: skip
    return attach + flow


def transfer(number: int, body: bytes = BODY) -> bytes:
    return write(
        "transfer", 0, body, handle=0, delivery_id=number, delivery_tag=number.to_bytes(4, "big"), settled=True
    )
