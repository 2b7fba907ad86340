"""The keyring: key order, validation, and no key in any output."""

import pytest

from laminar.errors import ConfigError
from laminar.security.keyring import Keyring, key_id

OLD, NEW = b"o" * 32, b"n" * 32


def test_the_first_key_seals_and_all_open():
    ring = Keyring([OLD, NEW])
    assert ring.ids == (key_id(OLD), key_id(NEW))
    assert ring.primary == (key_id(OLD), OLD)
    assert ring.key(key_id(NEW)) == NEW
    assert ring.key(b"????") is None


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ((), "at least one key"),
        *(((key,), "16 to 64 random bytes") for key in (b"", b"x" * 15, b"x" * 65)),
        *(((key,), "tuple of bytes") for key in ("x" * 32, bytearray(32), None)),
        ((NEW, NEW), "twice"),
        (tuple(bytes([number]) * 32 for number in range(9)), "at most 8 keys"),
    ],
)
def test_invalid_keys_are_refused_without_being_shown(keys, message):
    ring = Keyring([OLD])
    with pytest.raises(ConfigError, match=message) as failure:
        ring.replace(keys)
    assert "xxx" not in str(failure.value)
    assert ring.keys == (OLD,)


def test_a_ring_does_not_print_its_keys():
    text = repr(Keyring([OLD, NEW]))
    assert key_id(OLD).hex() in text
    assert "ooo" not in text
    assert OLD.hex() not in text
