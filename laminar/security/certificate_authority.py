"""Certificate authority: issues the TLS certificates that identify nodes.

An authority can be derived from a shared key, so that each holder of the key issues its own
certificate, and no private key is distributed.
"""

from __future__ import annotations

import secrets
import ssl
from datetime import UTC, datetime
from functools import lru_cache
from itertools import pairwise
from typing import Final, TypeAlias

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.x509.oid import NameOID

from laminar.model import node_uri
from laminar.net.certificates import Sides, contexts_in_memory
from laminar.security.keyring import Keyring, key_id

PrivateKey: TypeAlias = Ed25519PrivateKey | EllipticCurvePrivateKey
Validity: TypeAlias = tuple[datetime, datetime]

ALWAYS: Final = datetime(1970, 1, 1, tzinfo=UTC), datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
"""No expiry (RFC 5280, 4.1.2.5), so clocks need not agree: the key ends the trust."""


class CertificateAuthority:
    """A self-signed authority. Certificates and keys are returned as PEM."""

    def __init__(self, name: str, key: PrivateKey, validity: Validity) -> None:
        self._name = _named(name)
        self._key = key
        self._validity = validity
        self.certificate = self.vouch_for(self)

    def vouch_for(self, other: CertificateAuthority) -> str:
        """Cross-sign ``other``, so that peers that trust this authority also trust that one."""
        public = other._key.public_key()
        return self._sign(
            self._begin(other._name, other._key, other._validity)
            .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
        )

    def issue(
        self, cluster: str, node: str, key: PrivateKey, validity: Validity
    ) -> tuple[str, str]:
        """The certificate that identifies the holder of ``key`` as ``node``, and that key."""
        uri = x509.UniformResourceIdentifier(node_uri(cluster, node))
        certificate = self._sign(
            self._begin(_named(node[:64]), key, validity)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(x509.SubjectAlternativeName([uri]), critical=False)
            .add_extension(  # distinguishes two authorities with the same name
                x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()),
                critical=False,
            )
        )
        private = key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )
        return certificate, private.decode()

    def _begin(
        self, subject: x509.Name, key: PrivateKey, validity: Validity
    ) -> x509.CertificateBuilder:
        return (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self._name)
            .public_key(key.public_key())
            .serial_number(1 << 150 | secrets.randbits(150))  # one length, for simulations
            .not_valid_before(validity[0])
            .not_valid_after(validity[1])
        )

    def _sign(self, builder: x509.CertificateBuilder) -> str:
        digest = None if isinstance(self._key, Ed25519PrivateKey) else hashes.SHA256()
        return builder.sign(self._key, digest).public_bytes(serialization.Encoding.PEM).decode()


class KeyCertificates:
    """Contexts for TLS among exactly the holders of a keyring's keys, which may change."""

    names_nodes = False

    def __init__(self, keyring: Keyring, *, large_records: bool) -> None:
        self._keyring, self._large_records = keyring, large_records
        self.context(server_side=False)  # now, because a handshake has a time limit

    def context(self, *, server_side: bool) -> ssl.SSLContext:
        """The context for the next connection."""
        return _derived_contexts(self._keyring.keys, self._large_records)[server_side]


@lru_cache(maxsize=16)
def _derived_contexts(keys: tuple[bytes, ...], large_records: bool) -> Sides:
    """Each key vouches for the one before it, so a peer can verify the chain with any of them."""
    authorities = [_derived_authority(key) for key in keys]
    certificate, key = authorities[0].issue("any", "any", Ed25519PrivateKey.generate(), ALWAYS)
    certificate += "".join(later.vouch_for(earlier) for earlier, later in pairwise(authorities))
    trusted = "".join(authority.certificate for authority in authorities)
    return contexts_in_memory(certificate, key, trusted, large_records=large_records)


def _derived_authority(shared_key: bytes) -> CertificateAuthority:
    seed = HKDF(hashes.SHA256(), 32, salt=None, info=b"laminar key authority").derive(shared_key)
    name = f"laminar {key_id(shared_key).hex()}"
    return CertificateAuthority(name, Ed25519PrivateKey.from_private_bytes(seed), ALWAYS)


def _named(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
