"""Authenticated encryption of datagrams with a shared key, and replay protection.

::

    version u8 = 1 | cluster 4 | key id 8 | salt 12 | number u64 | ciphertext | tag 16
                                                   plaintext:  length u8 | sender | payload

Little-endian. The header and the full cluster name are the associated data.

``salt`` is a sealer's instance id: 96 random bits, generated at every start. Each of its datagrams
has a unique sequence number. The AES-256 key of a datagram is derived by HMAC-SHA256 (the expand
step of HKDF, RFC 5869) from the shared key, the instance id and the upper half of the number, and
its 96-bit nonce is the lower half. So a nonce never repeats under a key, without any persistent
state, and no key encrypts more than 2^32 datagrams.

Pure except for the cipher: the driver generates the instance id. See
``docs/design/gossip-security.md``.
"""

from __future__ import annotations

import hashlib
import hmac
import struct
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import Final, Literal, NamedTuple, TypeAlias

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from laminar.config import DatagramConfig
from laminar.errors import ConfigError, ProtocolError
from laminar.model import NodeId, node_id
from laminar.security.bounded_table import BoundedTable
from laminar.security.keyring import KEY_ID_BYTES, Keyring

VERSION: Final = 1
SALT_BYTES: Final = 12
TAG_BYTES: Final = 16
UNSEALED: Final = bytes(KEY_ID_BYTES)
"""The key id of an unencrypted datagram."""

_HEADER: Final = struct.Struct(f"<B4s{KEY_ID_BYTES}s{SALT_BYTES}sQ")


class Opened(NamedTuple):
    """The sender and payload of a datagram."""

    sender: NodeId
    payload: bytes


@dataclass(frozen=True, slots=True)
class SealStatistics:
    """A snapshot of one sealer."""

    sealed: int
    opened: int
    senders: int
    """Remote sealer instances that have a replay window."""
    refused: Mapping[str, int]
    """Rejected datagrams, by reason."""
    refused_from: Mapping[str, str]
    """Source address of the last rejected datagram, by reason."""


class Refusals:
    """Counts rejected datagrams, by reason."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        self.sources: dict[str, str] = {}
        """Source address of the last rejected datagram, by reason."""

    def note(self, reason: str, source: str) -> None:
        """Count a rejected datagram."""
        self.counts[reason] += 1
        self.sources[reason] = source


REASONS: Final[Mapping[str, str]] = MappingProxyType(
    {
        "size": "larger than the datagram size limit",
        "short": "truncated",
        "version": "from another protocol version",
        "cluster": "from another cluster",
        "unsealed": "unencrypted, but a key is required",
        "key": "encrypted with an unknown key",
        "forged": "corrupt or forged",
        "sender": "from a sender with no valid name",
        "echo": "a reflection of this node's own datagram",
        "replay": "a replay",
        "late": "older than the replay window",
    }
)
"""Reasons to reject a datagram, in the order of the checks."""


Verdict: TypeAlias = Literal["new", "replay", "late"]


class ReplayWindow:
    """Accepts each sequence number at most once, in any order (RFC 4303, section 3.4.3).

    A number more than ``size`` - 1 below the highest one may be a replay: it is always ``late``.
    """

    __slots__ = ("_highest", "_mask", "_seen", "_size")

    def __init__(self, size: int) -> None:
        self._size = size
        self._mask = (1 << size) - 1
        self._highest = -1
        self._seen = 0
        """Bit ``n`` is set when ``highest - n`` was seen."""

    def see(self, number: int) -> Verdict:
        """Note ``number``, which is not negative, and say whether it is new."""
        ahead = number - self._highest
        if ahead > 0:
            # Bound the shift: the number may be arbitrarily far ahead.
            moved = self._seen << ahead if ahead < self._size else 0
            self._seen = (moved | 1) & self._mask
            self._highest = number
            return "new"
        if -ahead >= self._size:
            return "late"
        bit = 1 << -ahead
        if self._seen & bit:
            return "replay"
        self._seen |= bit
        return "new"


class DatagramSealer:
    """Encrypts and decrypts datagrams, for one run of one node.

    Without a keyring, datagrams have the same format but are neither encrypted nor authenticated: a
    checksum detects only corruption and traffic from another cluster.
    """

    def __init__(
        self,
        cluster: str,
        node: NodeId,
        salt: bytes,
        keyring: Keyring | None,
        config: DatagramConfig | None = None,
    ) -> None:
        """Seal as ``node``; ``salt`` is ``secrets.token_bytes(SALT_BYTES)``, never one used before.

        Changes to ``keyring`` apply from the next datagram.
        Raises :class:`~laminar.errors.ConfigError` when ``salt`` or ``node`` is not valid.
        """
        if len(salt) != SALT_BYTES:
            raise ConfigError(
                f"the sealer's instance id must have {SALT_BYTES} bytes, got {len(salt)}"
            )
        self._config = config if config is not None else DatagramConfig()
        self._cluster = cluster.encode()
        self._cluster_id = hashlib.sha256(self._cluster).digest()[:4]
        self._keyring = keyring
        self._salt = salt
        self._number = 0
        name = node_id(node).encode()
        self._preamble = len(name).to_bytes(1, "little") + name
        self._windows: BoundedTable[tuple[bytes, NodeId], ReplayWindow] = BoundedTable(
            self._config.senders_max, self._config.sender_idle_s
        )
        self._opened = 0
        self._refusals = Refusals()

    @property
    def payload_bytes_max(self) -> int:
        """The largest payload that fits a datagram."""
        overhead = _HEADER.size + TAG_BYTES + len(self._preamble)
        return self._config.datagram_bytes_max - overhead

    def statistics(self) -> SealStatistics:
        """A snapshot."""
        return SealStatistics(
            sealed=self._number,
            opened=self._opened,
            senders=len(self._windows),
            refused=MappingProxyType(dict(self._refusals.counts)),
            refused_from=MappingProxyType(dict(self._refusals.sources)),
        )

    def seal(self, payload: bytes) -> bytes:
        """Return a datagram that holds ``payload``, sealed with the primary key."""
        if len(payload) > self.payload_bytes_max:
            raise ConfigError(
                f"a payload of {len(payload)} bytes exceeds the datagram limit of "
                f"{self.payload_bytes_max}"
            )
        number, self._number = self._number, self._number + 1
        identity, key = (UNSEALED, None) if self._keyring is None else self._keyring.primary
        header = _HEADER.pack(VERSION, self._cluster_id, identity, self._salt, number)
        inside = self._preamble + payload
        if key is None:
            return header + inside + self._checksum(header, inside)
        cipher, nonce = _cipher(key, self._salt, number)
        return header + cipher.encrypt(nonce, inside, header + self._cluster)

    def open(self, datagram: bytes, source: str, now: float) -> Opened:
        """Verify and decrypt ``datagram``, received from the address ``source``.

        Raises :class:`~laminar.errors.ProtocolError` when it is rejected; only the counter for that
        reason changes then. See :data:`REASONS`.
        """
        try:
            opened = self._open(datagram, source, now)
        except ProtocolError as error:
            self._refusals.note(error.reason, source)
            raise
        self._opened += 1
        return opened

    def _open(self, datagram: bytes, source: str, now: float) -> Opened:
        if len(datagram) > self._config.datagram_bytes_max:
            raise _refusal("size", source)
        if len(datagram) < _HEADER.size + TAG_BYTES:
            raise _refusal("short", source)
        version, cluster_id, identity, salt, number = _HEADER.unpack_from(datagram)
        if version != VERSION:
            raise _refusal("version", source)
        if cluster_id != self._cluster_id:
            raise _refusal("cluster", source)
        header, body = datagram[: _HEADER.size], datagram[_HEADER.size :]
        if self._keyring is None:
            inside = self._verify(identity, header, body, source)
        else:
            inside = self._decrypt(identity, salt, number, header, body, source)
        opened = _split(inside, source)
        if salt == self._salt:
            raise _refusal("echo", source)
        if self._keyring is not None:
            self._see((salt, opened.sender), number, source, now)
        return opened

    def _decrypt(
        self, identity: bytes, salt: bytes, number: int, header: bytes, body: bytes, source: str
    ) -> bytes:
        if identity == UNSEALED:
            raise _refusal("unsealed", source)
        key = None if self._keyring is None else self._keyring.key(identity)
        if key is None:
            raise _refusal("key", source)
        cipher, nonce = _cipher(key, salt, number)
        try:
            return cipher.decrypt(nonce, body, header + self._cluster)
        except InvalidTag:
            raise _refusal("forged", source) from None

    def _verify(self, identity: bytes, header: bytes, body: bytes, source: str) -> bytes:
        if identity != UNSEALED:
            raise _refusal("key", source)
        inside, checksum = body[:-TAG_BYTES], body[-TAG_BYTES:]
        if checksum != self._checksum(header, inside):
            raise _refusal("forged", source)
        return inside

    def _checksum(self, header: bytes, inside: bytes) -> bytes:
        return hashlib.sha256(header + self._cluster + inside).digest()[:TAG_BYTES]

    def _see(self, sender_key: tuple[bytes, NodeId], number: int, source: str, now: float) -> None:
        window = self._windows.get(sender_key)
        if window is None:
            window = ReplayWindow(self._config.reordered_max)
            self._windows.put(sender_key, window, now)
        verdict = window.see(number)
        if verdict != "new":
            # A replayed datagram must not keep its sender's entry alive in the table.
            raise _refusal(verdict, source)
        self._windows.seen(sender_key, now)


def _cipher(key: bytes, salt: bytes, number: int) -> tuple[AESGCM, bytes]:
    """Derive the cipher and nonce of one datagram; the pair is never reused."""
    info = b"laminar gossip 1" + salt + (number >> 32).to_bytes(4, "little")
    own = hmac.digest(key, info + b"\x01", "sha256")
    return AESGCM(own), (number & 0xFFFF_FFFF).to_bytes(12, "little")


def _split(inside: bytes, source: str) -> Opened:
    length = inside[0] if inside else 0
    try:
        sender = node_id(inside[1 : 1 + length].decode("ascii"))
    except (ConfigError, UnicodeDecodeError):
        raise _refusal("sender", source) from None
    if len(sender) != length:
        raise _refusal("sender", source)
    return Opened(sender, inside[1 + length :])


def _refusal(reason: str, source: str) -> ProtocolError:
    return ProtocolError(reason, f"a datagram from {source} is {REASONS[reason]}")
