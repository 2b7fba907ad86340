"""Certificate authority: issues the TLS certificates that identify nodes.

A job's authority is derived from its shared key, so each of its processes can issue its own
certificate, and no private key is distributed.
"""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Final, TypeAlias

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.x509.oid import NameOID

from laminar.config import TlsConfig
from laminar.model import node_uri
from laminar.net.certificates import MemoryTlsConfig

PrivateKey: TypeAlias = Ed25519PrivateKey | EllipticCurvePrivateKey
Validity: TypeAlias = tuple[datetime, datetime]

ALWAYS: Final = datetime(1970, 1, 1, tzinfo=UTC), datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
"""No expiry (RFC 5280, 4.1.2.5), so clocks need not agree: the key ends a job's trust."""


class CertificateAuthority:
    """A self-signed authority. Certificates and keys are returned as PEM."""

    def __init__(self, name: str, key: PrivateKey, validity: Validity) -> None:
        self._name = _named(name)
        self._key = key
        self.certificate = self._sign(
            self._begin(self._name, key, validity)
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(
                x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False
            )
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
            .serial_number(x509.random_serial_number())
            .not_valid_before(validity[0])
            .not_valid_after(validity[1])
        )

    def _sign(self, builder: x509.CertificateBuilder) -> str:
        digest = None if isinstance(self._key, Ed25519PrivateKey) else hashes.SHA256()
        return builder.sign(self._key, digest).public_bytes(serialization.Encoding.PEM).decode()


def derived_tls(shared_key: bytes, cluster: str, node: str) -> TlsConfig:
    """A new certificate for ``node`` that exactly the holders of ``shared_key`` trust."""
    seed = HKDF(hashes.SHA256(), 32, salt=None, info=b"laminar job authority").derive(shared_key)
    authority = CertificateAuthority(
        "laminar job", Ed25519PrivateKey.from_private_bytes(seed), ALWAYS
    )
    certificate, key = authority.issue(cluster, node, Ed25519PrivateKey.generate(), ALWAYS)
    return MemoryTlsConfig(certificate, key, authority.certificate)


def _named(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
