import pytest
from hypothesis import given
from hypothesis import strategies as st

from laminar.support.varint import decode_varint, encode_varint


@given(st.integers(0, 2**64 - 1), st.binary(max_size=2), st.binary(max_size=2))
def test_a_varint_has_seven_bits_per_byte_and_ends_itself(number, before, after):
    encoded = encode_varint(number)
    assert int("".join(f"{byte:08b}"[1:] for byte in reversed(encoded)), 2) == number
    end = len(before + encoded)
    assert decode_varint(before + encoded + after, len(before)) == (number, end)
    with pytest.raises(IndexError):
        decode_varint(encoded[:-1], 0)
