"""Certificates that each holder of a shared key issues for itself."""

import secrets
import ssl
from contextlib import suppress
from datetime import UTC, datetime
from itertools import permutations, product

import pytest
from cryptography import x509

from laminar.security.certificate_authority import KeyCertificates
from laminar.security.keyring import Keyring

KEYS = [secrets.token_bytes(32) for _ in range(3)]


def holder(*keys):
    return KeyCertificates(Keyring(keys), large_records=True)


def handshake(client, server):
    """The certificates that each side has verified."""
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = [
        client.context(server_side=False).wrap_bio(back, there),
        server.context(server_side=True).wrap_bio(there, back, server_side=True),
    ]
    for side in sides * 3:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return [x509.load_der_x509_certificate(side.getpeercert(binary_form=True)) for side in sides]


def test_two_sides_connect_exactly_if_they_have_a_common_key():
    rings = [*permutations(KEYS, 1), *permutations(KEYS, 2), KEYS]
    for ours, theirs in product(rings, rings):
        if set(ours) & set(theirs):
            assert len(handshake(holder(*ours), holder(*theirs))) == 2
        else:
            with pytest.raises(ssl.SSLCertVerificationError):
                handshake(holder(*ours), holder(*theirs))


def test_a_changed_keyring_applies_to_the_next_handshake():
    ring = Keyring(KEYS[:1])
    ours = KeyCertificates(ring, large_records=True)
    ring.replace(KEYS[1:])
    assert len(handshake(ours, holder(KEYS[1]))) == 2
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(holder(KEYS[0]), ours)


def test_certificates_are_valid_whatever_the_clock():
    for certificate in handshake(holder(*KEYS), holder(*KEYS)):
        assert certificate.not_valid_before_utc <= datetime.fromtimestamp(0, UTC)
        assert certificate.not_valid_after_utc.year == 9999
