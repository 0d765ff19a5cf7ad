"""The fast paths for transaction states and commands agree with the general codec."""

import pytest

from jmsish.codec import DecodeError, decode, encode
from jmsish.codec.states import ACCEPTED, RELEASED, Declared, TransactionalState, decode_state, to_state
from jmsish.codec.transactions import Discharge, decode_control, encode_control
from jmsish.types import Described, ULong

txn_ids = pytest.mark.parametrize("txn_id", [b"t" * size for size in (0, 1, 36, 243, 248, 249, 252, 253, 256)], ids=len)


def described(code, *fields):
    return Described(ULong(code), list(fields))


@txn_ids
def test_states_match_the_general_encoding(txn_id):
    for state, value in [
        (Declared(txn_id), described(0x33, txn_id)),
        (TransactionalState(txn_id), described(0x34, txn_id)),
        (TransactionalState(txn_id, ACCEPTED), described(0x34, txn_id, described(0x24))),
        (TransactionalState(txn_id, RELEASED), described(0x34, txn_id, described(0x26))),
    ]:
        assert state.encoded == encode(value)
        assert decode_state(state.encoded, 0) == (state, len(state.encoded))


@txn_ids
@pytest.mark.parametrize("fail", [False, True])
def test_discharge_matches_the_general_encoding(txn_id, fail):
    payload = encode_control(Discharge(txn_id, fail))
    assert payload == encode(Described(ULong(0x77), described(0x32, txn_id, fail)))
    assert decode_control(payload) == Discharge(txn_id, fail)


def test_altered_state_decodes_as_on_the_general_path():
    original = TransactionalState(b"id", ACCEPTED).encoded
    for index in range(1, len(original)):
        for byte in range(256):
            data = original[:index] + bytes([byte]) + original[index + 1 :]
            try:
                expected = to_state(decode(data)[0])
            except DecodeError:
                with pytest.raises(DecodeError):
                    decode_state(data, 0)
            else:
                assert decode_state(data, 0)[0] == expected
