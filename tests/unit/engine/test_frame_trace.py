"""Frame trace formatting."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from jmsish.codec import encode_binary, encode_string, encode_symbol, encode_uint
from jmsish.codec.composites import composite
from jmsish.codec.frames import AMQP_HEADER, EMPTY_FRAME, SASL_FRAME, frame
from jmsish.codec.performatives import Flow, encode_attach, encode_close, encode_disposition, encode_open
from jmsish.codec.states import ACCEPTED, AmqpError, Modified, TransactionalState
from jmsish.codec.termini import Source, Target
from jmsish.engine.connection import Engine
from jmsish.engine.trace import IN, OUT, FrameReader, TracedEngine, engine_class, set_tracer_factory
from jmsish.sasl.negotiation import SaslClient


def lines(data: bytes) -> list[str]:
    return [str(line) for line in FrameReader().feed(data)]


def attach(name: str, handle: int, target: str) -> bytes:
    return frame(
        3,
        encode_attach(
            name=name, handle=handle, is_receiver=False, snd_settle_mode=0, rcv_settle_mode=1,
            source=Source(address="here").encoded, target=Target(address=target, capabilities=("queue",)).encoded,
            unsettled=None, initial_delivery_count=0, max_message_size=0, offered_capabilities=(),
            desired_capabilities=("DELAYED_DELIVERY",), properties=None,
        ),
    )  # fmt: skip


def transfer(handle: int, payload: bytes) -> bytes:
    return frame(3, composite(0x14, encode_uint(handle), encode_uint(7), encode_binary(b"\x01\xff")) + payload)


def test_line_names_channel_performative_and_fields() -> None:
    opened = encode_open("me", hostname="h", max_frame_size=512, channel_max=7, idle_time_out=None,
                         offered_capabilities=(), desired_capabilities=("A", "B"),
                         properties={"product": 'a "word"'})  # fmt: skip
    assert lines(AMQP_HEADER + frame(0, opened) + EMPTY_FRAME) == [
        "header AMQP 1.0",
        'ch 0 open container-id="me" hostname="h" max-frame-size=512 channel-max=7 desired-capabilities=[A, B] '
        'properties={product: "a \\"word\\""}',
        "ch 0 empty",
    ]


def test_modes_and_roles_are_shown_by_name() -> None:
    assert lines(attach("l", 2, "q")) == [
        'ch 3 attach name="l" handle=2 role=sender snd-settle-mode=unsettled rcv-settle-mode=second '
        'source=source(address="here") target=target(address="q" capabilities=[queue]) initial-delivery-count=0 '
        "desired-capabilities=[DELAYED_DELIVERY]"
    ]


def test_states_are_shown_by_name() -> None:
    state = TransactionalState(b"\x0a", ACCEPTED)
    modified = Modified(True, False, {"x-opt-why": "late"})
    assert lines(frame(1, encode_disposition(True, 4, 5, True, state.encoded))) == [
        "ch 1 disposition role=receiver first=4 last=5 settled=true "
        "state=transactional-state(txn-id=0x0a outcome=accepted)"
    ]
    assert lines(frame(1, encode_disposition(True, 4, 4, True, modified.encoded)))[0].endswith(
        'state=modified(delivery-failed=true message-annotations={x-opt-why: "late"})'
    )
    assert lines(frame(0, encode_close(AmqpError("amqp:internal-error", "so")))) == [
        'ch 0 close error=error(condition=amqp:internal-error description="so")'
    ]


def test_payload_shows_only_its_size() -> None:
    assert lines(transfer(0, b"\x00Sw\xa1\x04word")) == [
        "ch 3 transfer handle=0 delivery-id=7 delivery-tag=0x01ff payload=(9 bytes)"
    ]


def test_control_messages_are_shown() -> None:
    discharge = b"\x00Sw" + composite(0x32, encode_binary(b"\x05"), b"\x41")
    assert lines(transfer(0, discharge))[0].endswith("bytes, discharge(txn-id=0x05 fail=true))")


def test_link_flow_shows_its_fields() -> None:
    assert lines(frame(0, Flow(1, 2, 3, 4, 0, 9, 10, None, True).encode())) == [
        "ch 0 flow next-incoming-id=1 incoming-window=2 next-outgoing-id=3 outgoing-window=4 handle=0 "
        "delivery-count=9 link-credit=10 drain=true"
    ]


def test_sasl_secrets_are_not_shown() -> None:
    init = composite(0x41, encode_symbol("PLAIN"), encode_binary(b"\0user\0secret"), encode_string("h"))
    (line,) = FrameReader().feed(frame(0, init, SASL_FRAME))
    assert str(line) == 'sasl-init mechanism=PLAIN initial-response=(12 bytes, not shown) hostname="h"'
    assert b"secret" not in line.raw
    for code in (0x42, 0x43):
        (line,) = FrameReader().feed(frame(0, composite(code, encode_binary(b"secret")), SASL_FRAME))
        assert "secret" not in str(line) and b"secret" not in line.raw


def test_tokens_sent_to_cbs_are_not_shown() -> None:
    data = attach("tokens", 1, "$cbs") + attach("others", 0, "q") + transfer(1, b"SharedAccessSignature")
    reader = FrameReader()
    *_, traced = reader.feed(data)
    assert str(traced).endswith("payload=(21 bytes, not shown)") and b"Shared" not in traced.raw
    (other,) = reader.feed(transfer(0, b"a message"))
    assert b"a message" in other.raw
    detach = frame(3, composite(0x16, encode_uint(1)))
    *_, after = reader.feed(detach + transfer(1, b"a message"))
    assert b"a message" in after.raw


def test_symbolic_descriptors_are_resolved() -> None:
    accepted = b"\x00" + encode_symbol("amqp:accepted:list") + b"\x45"
    body = (
        b"\x00"
        + encode_symbol("amqp:disposition:list")
        + composite(0x15, b"\x41", b"\x43", b"\x43", b"\x41", accepted)[3:]
    )
    assert lines(frame(0, body)) == ["ch 0 disposition role=receiver first=0 last=0 settled=true state=accepted"]


@pytest.mark.parametrize("data", [b"HTTP/1.1 400 Bad Request\r\n", b"\x15\x03\x03\x00\x02\x02\x28\x00"])
def test_foreign_protocol_is_reported_once(data: bytes) -> None:
    reader = FrameReader()
    (line,) = reader.feed(data)
    assert str(line).startswith("unreadable:") and ("HTTP" in str(line) or "TLS" in str(line))
    assert list(reader.feed(data)) == []


def test_reader_continues_after_a_bad_frame() -> None:
    traced = lines(frame(2, b"\x00\x53\x10\xc0\xff\x01") + EMPTY_FRAME)
    assert traced[0].startswith("ch 2 unreadable: a frame of 14 bytes") and traced[1] == "ch 0 empty"


@given(st.binary(max_size=80))
def test_random_input_never_raises(data: bytes) -> None:
    list(FrameReader().feed(data))
    list(FrameReader().feed(frame(0, data)))


@given(st.lists(st.integers(0, 300), max_size=8))
def test_input_splits_do_not_change_the_trace(cuts: list[int]) -> None:
    data = AMQP_HEADER + attach("l", 2, "q") + transfer(2, b"payload") + EMPTY_FRAME
    reader, traced = FrameReader(), []
    places = sorted(min(cut, len(data)) for cut in cuts)
    for start, end in zip([0, *places], [*places, len(data)], strict=True):
        traced += [str(line) for line in reader.feed(data[start:end])]
    assert traced == lines(data)


def test_tracing_is_off_by_default() -> None:
    assert engine_class() is Engine


def test_traced_engine_reports_both_directions() -> None:
    seen: list[tuple[str, str, bytes]] = []
    set_tracer_factory(lambda name: lambda direction, data: seen.append((name, direction, data)))
    try:
        engine = engine_class()(server=False, container_id="c", sasl=SaslClient())
    finally:
        set_tracer_factory(None)
    assert type(engine) is TracedEngine
    written = engine.take_output()
    engine.receive(b"AMQP")
    assert [(direction, data) for _, direction, data in seen] == [(OUT, written), (IN, b"AMQP")]
    assert seen[0][0].startswith("client-")
    assert engine.take_output() == b"" and len(seen) == 2
