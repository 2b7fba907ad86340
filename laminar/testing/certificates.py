"""A certificate authority that quickly issues TLS node certificates for tests.

Requires the ``cryptography`` package. Not for production: private keys are stored unprotected.
"""

from __future__ import annotations

import datetime
from pathlib import Path
from typing import Final

from cryptography.hazmat.primitives.asymmetric import ec

from laminar.config import TlsConfig
from laminar.security.certificate_authority import CertificateAuthority, Validity

LIFETIME: Final = datetime.timedelta(days=1)


class Authority:
    """Issues certificates for the nodes of one cluster, and writes its files to ``folder``."""

    def __init__(self, folder: Path, cluster: str = "laminar", name: str = "authority") -> None:
        self.path = folder / f"{name}.pem"
        """The CA certificate."""
        self._folder = folder
        self._cluster = cluster
        self._authority = CertificateAuthority(name, _new_key(), _validity(LIFETIME))
        self.path.write_text(self._authority.certificate)

    def certify(
        self, node: str, *, file: str | None = None, lifetime: datetime.timedelta = LIFETIME
    ) -> TlsConfig:
        """Issue a certificate and key for ``node``, named ``file`` (by default the node's name).

        A negative ``lifetime`` produces an expired certificate.
        """
        certificate, key = self._authority.issue(
            self._cluster, node, _new_key(), _validity(lifetime)
        )
        stem = file or node
        config = TlsConfig(
            certificate=str(self._folder / f"{stem}.pem"),
            key=str(self._folder / f"{stem}-key.pem"),
            ca=str(self.path),
        )
        Path(config.certificate).write_text(certificate)
        Path(config.key).write_text(key)
        return config


def _new_key() -> ec.EllipticCurvePrivateKey:
    return ec.generate_private_key(ec.SECP256R1())


def _validity(lifetime: datetime.timedelta) -> Validity:
    now = datetime.datetime.now(datetime.UTC)
    first, last = sorted((now - LIFETIME, now + lifetime))
    return (last - LIFETIME if lifetime < datetime.timedelta() else first), last
