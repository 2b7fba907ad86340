"""Certificates that each process of a job issues for itself."""

import secrets
import ssl
from contextlib import suppress
from datetime import UTC, datetime

import pytest
from cryptography import x509

from laminar.config import ShuffleConfig
from laminar.net.certificates import Certificates
from laminar.security.certificate_authority import derived_tls

KEY = secrets.token_bytes(32)


def handshake(client, server):
    """The names that each side has verified."""
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = [
        Certificates(client).context(server_side=False).wrap_bio(back, there),
        Certificates(server).context(server_side=True).wrap_bio(there, back, server_side=True),
    ]
    for side in sides * 3:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return [side.getpeercert()["subjectAltName"] for side in sides]


def test_holders_of_one_key_trust_each_other():
    names = handshake(derived_tls(KEY, "job", "a"), derived_tls(KEY, "job", "b"))
    assert names == [(("URI", "laminar://job/b"),), (("URI", "laminar://job/a"),)]


def test_the_certificate_of_another_run_is_refused():
    ours, theirs = derived_tls(KEY, "job", "a"), derived_tls(secrets.token_bytes(32), "job", "b")
    forged = type(ours)(theirs.certificate, theirs.key, ours.ca)
    for sides in ((ours, forged), (forged, ours)):
        with pytest.raises(ssl.SSLCertVerificationError):
            handshake(*sides)


def test_certificates_are_valid_whatever_the_clock():
    tls = derived_tls(KEY, "job", "a")
    for pem in (tls.certificate, tls.ca):
        certificate = x509.load_pem_x509_certificate(pem.encode())
        assert certificate.not_valid_before_utc <= datetime.fromtimestamp(0, UTC)
        assert certificate.not_valid_after_utc.year == 9999


def test_the_private_key_is_not_shown():
    tls = derived_tls(KEY, "job", "a")
    assert tls.key.splitlines()[1] not in f"{tls} {ShuffleConfig(tls=tls)!r}"
