"""GSSAPI against servers that misbehave. tests/interop has the exchange with a real KDC and broker."""

import pytest

from jmsish.codec.conditions import ProtocolError
from jmsish.sasl.negotiation import SaslClient


class TransparentContext:
    initial_token = b"ticket"
    complete = False

    def step(self, token):
        self.complete = True
        return b""

    def wrap(self, message):
        return message

    unwrap = wrap


@pytest.fixture
def mechanism():
    return SaslClient(["GSSAPI"], kerberos=TransparentContext(), exposed=True).choose(["PLAIN", "GSSAPI"])


def test_no_security_layer_is_selected(mechanism):
    mechanism.respond(b"proof")
    assert mechanism.respond(b"\x07\x01\x00\x00") == b"\x01\x00\x00\x00"


@pytest.mark.parametrize(("offer", "text"), [(b"\x06\x01\x00\x00", "requires a SASL security layer"), (b"", "0 bytes")])
def test_unusable_offer_is_refused(mechanism, offer, text):
    mechanism.respond(b"proof")
    with pytest.raises(ProtocolError, match=text):
        mechanism.respond(offer)


def test_server_must_prove_its_identity(mechanism):
    with pytest.raises(ProtocolError, match="did not prove its identity"):
        mechanism.finish(None)
