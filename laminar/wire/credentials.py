"""Credentials: the keys and the TLS with which a process makes and accepts connections.

Invariant: only ``allow_unauthenticated`` leaves a process without a way to authenticate its peers.
"""

from __future__ import annotations

from laminar.config import ShuffleConfig
from laminar.config.shuffle import ENCRYPTION_REMEDY, TLS_ONLY
from laminar.errors import StreamUntrustedError
from laminar.net.address import reaches_beyond_loopback
from laminar.net.certificates import Certificates, ContextSource
from laminar.net.stream import ByteStream, Listener, Network, remote_addr
from laminar.net.tcp import TcpNetwork
from laminar.net.tls import TlsNetwork, TlsSettings
from laminar.security.keyring import Keyring
from laminar.security.user_key import UserKeyring, default_keyring
from laminar.support.reloading import ReloadStatistics
from laminar.wire.close_frame import close_frame
from laminar.wire.frames import encode_preface


def keyring_of(
    config: ShuffleConfig, keyring: Keyring | None, network: Network | None
) -> Keyring | None:
    """The keys of connections: a shared ``keyring``, those of ``config``, or else the user's.

    Raises :class:`~laminar.errors.ConfigError` if the user's key is needed but unavailable.
    """
    if keyring is not None:
        return keyring
    if config.keys:
        return Keyring(config.keys)
    return None if config.tls or config.allow_unauthenticated else default_keyring(network)


class _LoopbackNetwork:
    """Ends a connection to another address before the user's key could admit rows to it."""

    def __init__(self, inner: Network) -> None:
        self._inner = inner

    async def connect(self, addr: str) -> ByteStream:
        stream = await self._inner.connect(addr)
        if reaches_beyond_loopback(remote_addr(stream)):  # unlike `addr`, this is never a name
            stream.close()
            raise StreamUntrustedError(
                "key",
                f"{addr} is not a loopback address, and the key of this user is valid only there: "
                "configure keys, or set allow_unauthenticated on all nodes of a trusted network",
            )
        return stream

    async def listen(self, addr: str) -> Listener:
        return await self._inner.listen(addr)


class Credentials:
    """Raises :class:`~laminar.errors.ConfigError` if the keys or certificates cannot be loaded."""

    def __init__(
        self, config: ShuffleConfig, keyring: Keyring | None, network: Network | None = None
    ) -> None:
        self.keyring = keyring = keyring_of(config, keyring, network)
        self.is_local = isinstance(keyring, UserKeyring)
        """Whether they are valid on loopback only."""
        self.network: Network = network or TcpNetwork()
        """Encrypts if there are certificates or configured keys."""
        if self.is_local:
            self.network = _LoopbackNetwork(self.network)
        self._files = None if config.tls is None else Certificates(config.tls)
        certificates: ContextSource | None = self._files
        if certificates is None and keyring is not None and config.encryption and not self.is_local:
            from laminar.security.certificate_authority import KeyCertificates  # slow to import

            certificates = KeyCertificates(keyring, large_records=config.encryption != TLS_ONLY)
        if certificates is not None:
            refusal = encode_preface() + close_frame(
                f"tls: this node encrypts: {ENCRYPTION_REMEDY}"
            )
            settings = TlsSettings(certificates, config.connection_bytes_max, refusal)
            self.network = TlsNetwork(self.network, settings)

    @property
    def keys(self) -> tuple[bytes, ...]:
        """The keys for the next handshake."""
        return () if self.keyring is None else self.keyring.keys

    def statistics(self) -> ReloadStatistics | None:
        """The reload counters of the certificate files, if there are any."""
        return None if self._files is None else self._files.statistics()
