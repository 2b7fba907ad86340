"""The selector, which addresses one of several processes at a port."""

import pytest

from laminar.errors import ProtocolError
from laminar.net.selector import MAGIC, SELECTOR, decode_selector, encode_selector, split_datagram
from laminar.security.datagram_seal import VERSION as SEAL_VERSION
from laminar.wire.frames import encode_preface

LATER = b"\xe5\x02\x00\x00\x00\x00"


@pytest.mark.parametrize("ends", [(7, 0), (0, 7), (0xFFFF, 0xFFFF)])
def test_selector_round_trip(ends):
    data = encode_selector(*ends)
    assert len(data) == SELECTOR.size
    assert decode_selector(data) == ends
    assert split_datagram(data + b"hello") == (*ends, b"hello")


def test_unsharded_nodes_use_no_selector():
    assert encode_selector(0, 0) == b""
    assert split_datagram(b"hello") == (0, 0, b"hello")


def test_a_later_version_is_refused():
    with pytest.raises(ProtocolError, match="version 2"):
        decode_selector(LATER)


@pytest.mark.parametrize("datagram", [b"", MAGIC, LATER + b"hello"])
def test_unrecognised_datagram_is_passed_unchanged(datagram):
    assert split_datagram(datagram) == (0, 0, datagram)


def test_magic_differs_from_other_protocols():
    handshake_of_tls = b"\x16"
    assert MAGIC not in (encode_preface()[:1], handshake_of_tls, bytes([SEAL_VERSION]))
