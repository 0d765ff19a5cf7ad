"""The protocol header and SASL exchanges that precede the first AMQP frame (Part 2, 2.2; Part 5, 5.3).

The handshake consumes input until both sides have sent the AMQP header (``done``). Its ``output`` is sent before any
frame. Frames may follow once our AMQP header is written (``ready``), which is immediate for a client without SASL.

    client without SASL    AMQP_HEADER ─► DONE
    client with SASL       SASL_HEADER ─► MECHANISMS ─► OUTCOME ─► AMQP_HEADER ─► DONE
    server                 FIRST_HEADER ─► DONE                       (no SASL layer)
                           FIRST_HEADER ─► INIT ─► RESPONSE … ─► AMQP_HEADER ─► DONE
                                              └─► WAITING ◄─┘

A server enters WAITING when a step of authentication is slow, or when the engine's owner (the broker) decides when to
send the verdict. It reports an event and consumes no input until :meth:`Handshake.resume` is called.
"""

from __future__ import annotations

from typing import Any

from jmsish.codec import NULL, DecodeError, encode_binary, encode_string, encode_symbol, encode_symbols, encode_ubyte
from jmsish.codec.composites import composite, symbols_field, typed_field
from jmsish.codec.conditions import CONNECTION_FORCED, DECODE_ERROR, FRAMING_ERROR, UNAUTHORIZED_ACCESS, ProtocolError
from jmsish.codec.frames import (
    AMQP_HEADER,
    HEADER,
    SASL_FRAME,
    SASL_HEADER,
    frame,
    name_foreign_protocol,
    read_descriptor,
)
from jmsish.codec.performatives import decode_list
from jmsish.engine.events import AUTHENTICATED, SASL_DECIDED, SASL_DEFERRED, Event
from jmsish.sasl.mechanisms import SYSTEM_ERROR
from jmsish.sasl.negotiation import ClientMechanism, SaslClient, SaslServer, ServerMechanism, StepResult, Verdict
from jmsish.types import Symbol

__all__ = ["SASL_FRAME_LIMIT", "Handshake", "error_verdict"]

SASL_FRAME_LIMIT = 16 * 1024
"""Largest SASL frame accepted, in bytes. It exceeds the 512 of Part 5, 5.3.1, because access tokens need more."""

STANDARD_SASL_FRAME_SIZE = 512
"""The frame size that every peer must accept (Part 5, 5.3.1)."""

WAITING_LIMIT = 64 * 1024
"""Bytes that a client may pipeline while its authentication is pending."""

MAX_MECHANISM_LENGTH = 20
"""Most characters in the name of a mechanism (RFC 4422, 3.1)."""

MAX_ROUNDS = 8
"""Most challenges in one exchange. The supported mechanisms need at most three."""

FIRST_HEADER, SASL_HEADER_AWAITED, MECHANISMS, OUTCOME, INIT, RESPONSE, WAITING, AMQP_HEADER_AWAITED, DONE = range(9)

_MECHANISMS, _INIT, _CHALLENGE, _RESPONSE, _OUTCOME = range(0x40, 0x45)

_NAMES = {_MECHANISMS: "mechanisms", _INIT: "init", _CHALLENGE: "challenge", _RESPONSE: "response", _OUTCOME: "outcome"}
_SYMBOLS = {f"amqp:sasl-{name}:list": code for code, name in _NAMES.items()}

_FAILURE_REASONS = {
    1: "the credentials were refused",
    2: "a system error at the server",
    3: "a permanent system error at the server",
    4: "a temporary system error at the server",
}
_OK, _AUTH = 0, 1


class Handshake:
    """Headers and SASL of one connection, in either role."""

    def __init__(self, server: bool, sasl: SaslClient | SaslServer | None, hostname: str | None) -> None:
        self.client = sasl if isinstance(sasl, SaslClient) else None
        self.server = sasl if isinstance(sasl, SaslServer) else None
        self.hostname = hostname
        self.output: list[bytes] = []
        self.ready = False
        self.done = False
        self.offered: tuple[str, ...] = ()
        self._events: list[Event] = []
        self._rounds = 0
        self._pending_rejection: Verdict | None = None
        """A rejection that waits for the client's response. OAuth first explains a failure in one last challenge."""
        self._is_server = server
        self._exchange: ServerMechanism | None = None
        self._chosen: ClientMechanism | None = None
        self._mechanism = ""
        self._init_size = 0
        if server:
            self.phase = FIRST_HEADER
        elif self.client is not None:
            self.phase = SASL_HEADER_AWAITED
            self.output.append(SASL_HEADER)
        else:
            self.phase = AMQP_HEADER_AWAITED
            self._write_amqp_header()

    def advance(self, data: bytes, pos: int) -> int:
        """Consume complete headers and frames from ``pos`` and return the new offset. Raises ProtocolError."""
        while self.phase != DONE:
            if self.phase in (MECHANISMS, OUTCOME, INIT, RESPONSE):
                end = self._read_sasl_frame(data, pos)
            elif self.phase == WAITING:
                if len(data) - pos > WAITING_LIMIT:
                    raise ProtocolError(
                        FRAMING_ERROR, f"the peer sent more than {WAITING_LIMIT} bytes during authentication"
                    )
                return pos
            else:
                end = self._read_header(data, pos)
            if end == pos:
                return pos
            pos = end
        self.done = True
        return pos

    def take_events(self) -> list[Event]:
        events, self._events = self._events, []
        return events

    def eof_error(self, unread: bytes) -> tuple[str, str]:
        """Return the error condition and description for an end of input in the current phase."""
        if self.phase == WAITING:
            return CONNECTION_FORCED, "the peer closed the socket while it was being authenticated"
        if self.phase in (MECHANISMS, OUTCOME, INIT, RESPONSE):
            return (
                CONNECTION_FORCED,
                f"the peer closed the socket in the middle of the SASL exchange{self._describe_init()}",
            )
        if unread and not unread.startswith(b"AMQP"[: len(unread)]):
            return FRAMING_ERROR, f"protocol mismatch: the peer speaks {name_foreign_protocol(unread)}, not AMQP 1.0"
        text = "the peer closed the socket in the middle of the protocol handshake"
        may_need_tls = self.client is None or (self.phase == SASL_HEADER_AWAITED and not self.client.layered)
        if may_need_tls and not self._is_server:
            text += "; the port may not be for AMQP or may expect TLS, or the broker may be at its connection limit"
        return CONNECTION_FORCED, text

    def _describe_init(self) -> str:
        """Return a suffix for the error text that describes our sasl-init, in case the peer disconnected over it."""
        if self._chosen is None:
            return ""
        hint = f" of {self._init_size} bytes (some brokers accept only {STANDARD_SASL_FRAME_SIZE})"
        return f", after our {self._chosen.name} response{hint if self._init_size > STANDARD_SASL_FRAME_SIZE else ''}"

    # Protocol headers

    def _write_amqp_header(self) -> None:
        self.output.append(AMQP_HEADER)
        self.ready = True

    def _read_header(self, data: bytes, pos: int) -> int:
        header = data[pos : pos + 8]
        if len(header) < 8:
            # Reject a wrong prefix immediately, because the rest may never arrive. Two bytes identify TLS.
            if not b"AMQP".startswith(header[:4]) and (len(header) >= 4 or name_foreign_protocol(header) == "TLS"):
                self._reject_header(header)
            return pos
        if self.phase == FIRST_HEADER:
            self._first_header(header)
        elif self.phase == SASL_HEADER_AWAITED:
            if header == AMQP_HEADER:
                raise ProtocolError(
                    CONNECTION_FORCED, "the peer answered the SASL header with a plain AMQP one: it has no SASL"
                )
            if header != SASL_HEADER:
                self._reject_header(header)
            self.phase = MECHANISMS
        else:
            if header == SASL_HEADER and not self._is_server:
                raise ProtocolError(
                    UNAUTHORIZED_ACCESS, "the peer requires SASL, but it is disabled for this connection"
                )
            if header != AMQP_HEADER:
                self._reject_header(header)
            if self._is_server:
                self._write_amqp_header()
            self.phase = DONE
        return pos + 8

    def _first_header(self, header: bytes) -> None:
        """Respond to the client's first header, which requests either SASL or plain AMQP, or reject it."""
        if header == SASL_HEADER and self.server is not None:
            self.output.append(SASL_HEADER)
            self._send(_MECHANISMS, encode_symbols(self.server.mechanisms))
            self.phase = INIT
        elif header == AMQP_HEADER and (self.server is None or self.server.allow_no_sasl):
            self._write_amqp_header()
            self.phase = DONE
        else:
            self._reject_header(header)

    def _reject_header(self, header: bytes) -> None:
        """Reject a header. A server first replies with one that it supports (Part 2, 2.2)."""
        expected = "AMQP 1.0"
        if self._is_server:
            wants_sasl = self.server is not None and self.phase == FIRST_HEADER
            self.output.append(SASL_HEADER if wants_sasl else AMQP_HEADER)
            if header in (SASL_HEADER, AMQP_HEADER):
                requested = "AMQP 1.0 with SASL" if header == SASL_HEADER else "AMQP 1.0 without SASL"
                expected = "AMQP 1.0 with SASL" if wants_sasl else "AMQP 1.0 without SASL"
                raise ProtocolError(
                    FRAMING_ERROR, f"protocol mismatch: the peer requested {requested}, expected {expected}"
                )
        raise ProtocolError(
            FRAMING_ERROR, f"protocol mismatch: the peer speaks {name_foreign_protocol(header)}, not {expected}"
        )

    # SASL frames

    def _send(self, code: int, *fields: bytes) -> None:
        self.output.append(frame(0, composite(code, *fields), SASL_FRAME))

    def _read_sasl_frame(self, data: bytes, pos: int) -> int:
        if len(data) - pos < 8:
            return pos
        size: int
        size, offset, frame_type, _ = HEADER.unpack_from(data, pos)
        if size > SASL_FRAME_LIMIT:
            raise ProtocolError(FRAMING_ERROR, f"SASL frame of {size} bytes exceeds the limit of {SASL_FRAME_LIMIT}")
        if size < 8 or offset < 2 or offset * 4 > size:
            raise ProtocolError(
                FRAMING_ERROR, f"invalid SASL frame of {size} bytes with a data offset of {offset} words"
            )
        if frame_type != SASL_FRAME:
            raise ProtocolError(FRAMING_ERROR, f"unexpected frame of type {frame_type} during the SASL exchange")
        end: int = pos + size
        if end > len(data):
            return pos
        try:
            self._on_frame(data, pos + offset * 4, end)
        except (DecodeError, IndexError) as error:
            raise ProtocolError(DECODE_ERROR, f"SASL frame cannot be decoded: {error}") from None
        return end

    def _on_frame(self, data: bytes, pos: int, end: int) -> None:
        if pos == end:
            raise ProtocolError(FRAMING_ERROR, "received an empty SASL frame")
        descriptor, pos = read_descriptor(data, pos)
        if isinstance(descriptor, str):
            code = _SYMBOLS.get(descriptor, -1)
        else:
            code = descriptor if isinstance(descriptor, int) else -1
        name = _NAMES.get(code)
        expected = {MECHANISMS: (_MECHANISMS,), OUTCOME: (_CHALLENGE, _OUTCOME), INIT: (_INIT,), RESPONSE: (_RESPONSE,)}
        if name is None or code not in expected[self.phase]:
            names = " or ".join(_NAMES[allowed] for allowed in expected[self.phase])
            raise ProtocolError(FRAMING_ERROR, f"unexpected SASL frame {name or repr(descriptor)}, expected {names}")
        fields = decode_list(data, pos, end, f"sasl-{name}")
        if self._is_server:
            self._on_response(fields)
        elif code == _MECHANISMS:
            self._on_mechanisms(fields)
        elif code == _CHALLENGE:
            assert self._chosen is not None
            self._count_round()
            challenge = typed_field(fields, 0, bytes, "sasl-challenge.challenge", True)
            self._send(_RESPONSE, encode_binary(self._chosen.respond(challenge)))
        else:
            self._on_outcome(fields)

    # Client

    def _on_mechanisms(self, fields: list[Any]) -> None:
        assert self.client is not None
        self.offered = symbols_field(fields, 0, "sasl-mechanisms.sasl-server-mechanisms")
        self._chosen = self.client.choose(self.offered)
        initial = self._chosen.start()
        self._send(
            _INIT,
            encode_symbol(self._chosen.name),
            NULL if initial is None else encode_binary(initial),
            NULL if self.hostname is None else encode_string(self.hostname),
        )
        self._init_size = len(self.output[-1])
        self.phase = OUTCOME

    def _on_outcome(self, fields: list[Any]) -> None:
        assert self.client is not None and self._chosen is not None
        code = int(typed_field(fields, 0, int, "sasl-outcome.code", True))
        if code != _OK:
            user = self.client.credentials.username
            subject = f"user {user!r}" if user is not None else "the connection"
            reason = _FAILURE_REASONS.get(code, f"code {code}")
            if self._chosen.failure_detail:
                reason += f" ({self._chosen.failure_detail})"
            raise ProtocolError(
                UNAUTHORIZED_ACCESS if code == _AUTH else CONNECTION_FORCED,
                f"SASL {self._chosen.name} failed for {subject}: {reason}",
            )
        self._chosen.finish(typed_field(fields, 1, bytes, "sasl-outcome.additional-data"))
        self._write_amqp_header()
        self.phase = AMQP_HEADER_AWAITED

    # Server

    def _on_response(self, fields: list[Any]) -> None:
        assert self.server is not None
        if self.phase == INIT:
            self._mechanism = str(typed_field(fields, 0, Symbol, "sasl-init.mechanism", True))
            self._exchange = self.server.begin(self._mechanism)
            if self._exchange is None:
                name = self._mechanism if len(self._mechanism) <= MAX_MECHANISM_LENGTH else "(name too long)"
                self._handle_result(Verdict(None, reason=f"the mechanism {name!r} was not offered"))
                return
            response = typed_field(fields, 1, bytes, "sasl-init.initial-response")
        else:
            self._count_round()
            response = typed_field(fields, 0, bytes, "sasl-response.response", True)
            if self._pending_rejection is not None:
                self._deny(self._pending_rejection)
        assert self._exchange is not None
        try:
            result = self._exchange.step(response)
        except ProtocolError:
            raise
        except Exception as error:  # Raised by the application's authenticator. The peer gets no details.
            result = error_verdict(error)
        self._handle_result(result)

    def _handle_result(self, result: StepResult) -> None:
        """Send the result of a SASL step. Report a deferred step, or a verdict under ``defer_verdict``, as an event."""
        assert self.server is not None
        if isinstance(result, Verdict) and self.server.defer_verdict:
            self.phase = WAITING
            self._events.append((SASL_DECIDED, result))
        elif isinstance(result, (bytes, Verdict)):
            self._send_result(result)
        else:
            self.phase = WAITING
            self._events.append((SASL_DEFERRED, result))

    def resume(self, result: bytes | Verdict) -> None:
        """Send the challenge or outcome that the exchange is waiting for. Raises ProtocolError."""
        if self.phase == WAITING:
            self._send_result(result)

    def _send_result(self, result: bytes | Verdict) -> None:
        if not isinstance(result, Verdict):
            self._send(_CHALLENGE, encode_binary(result))
            self.phase = RESPONSE
        elif result.identity is not None:
            additional = result.additional
            self._send(_OUTCOME, encode_ubyte(_OK), NULL if additional is None else encode_binary(additional))
            self._events.append((AUTHENTICATED, result.identity, self._mechanism))
            self.phase = AMQP_HEADER_AWAITED
        elif result.error_challenge is not None:
            self._pending_rejection = result
            self._send(_CHALLENGE, encode_binary(result.error_challenge))
            self.phase = RESPONSE
        else:
            self._deny(result)

    def _count_round(self) -> None:
        self._rounds += 1
        if self._rounds > MAX_ROUNDS:
            raise ProtocolError(UNAUTHORIZED_ACCESS, f"the SASL exchange needs more than {MAX_ROUNDS} challenges")

    def _deny(self, verdict: Verdict) -> None:
        """Send a failed outcome and close. Pipelined frames get no response."""
        self._send(_OUTCOME, encode_ubyte(verdict.code))
        raise ProtocolError(UNAUTHORIZED_ACCESS, f"SASL {self._mechanism}: {verdict.reason}")


def error_verdict(error: BaseException) -> Verdict:
    """Return the verdict for an authenticator that raised. The error's text is omitted because it may hold secrets."""
    return Verdict(None, code=SYSTEM_ERROR, reason=f"the authenticator raised {type(error).__name__}")
