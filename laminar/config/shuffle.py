"""Limits and keys of data connections and of the control bus."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum, IntEnum
from typing import Final, Literal, TypeAlias

from laminar.config.arguments import checks_arguments
from laminar.config.checks import (
    CHANNELS_MAX,
    GIB,
    KIB,
    MIB,
    Compression,
    Validation,
    WireCompression,
    check_at_most,
    check_keys,
    check_order,
    check_positive,
    expand_paths,
)
from laminar.errors import ConfigError

NETWORK_MEMORY_BYTES: Final = 192 * MIB

Encryption: TypeAlias = bool | Literal["tls-only"]
TLS_ONLY: Final = "tls-only"
"""Encrypt without ``TlsConfig.large_records``."""

ENCRYPTION_REMEDY: Final = "use the same keys, encryption and tls settings on both sides"


def check_encryption(encryption: object) -> None:
    """Raise :class:`~laminar.errors.ConfigError` for another value: None must not turn it off."""
    if not (isinstance(encryption, bool) or encryption == TLS_ONLY):
        raise ConfigError(f"encryption must be True or False, or {TLS_ONLY!r}, got {encryption!r}")


class _DefaultSeconds(float, Enum):
    """Like :class:`_Default`, for a float."""

    CLOSE_TIMEOUT_S = 10.0

    def __repr__(self) -> str:
        return str(self.value)

    __str__ = __repr__

    def __format__(self, format_spec: str) -> str:
        return format(self.value, format_spec)


class _Default(IntEnum):
    """A default that can be told from an equal explicit setting."""

    WINDOW_BYTES = 8 * MIB
    OWNER_GRACE_S = 300

    def __repr__(self) -> str:
        return str(self.value)


@checks_arguments()
@dataclass(frozen=True, slots=True)
class TlsConfig:
    """Paths of the PEM files for mutual TLS 1.3.

    A certificate identifies its node by the URI subject alternative name
    ``laminar://<cluster>/<node>`` (see :func:`laminar.node_uri`). Changed files are reloaded for
    the next connection.
    """

    certificate: str
    """This node's certificate, followed by any intermediate certificates."""

    key: str
    """The certificate's unencrypted private key."""

    ca: str
    """The trusted CA certificates."""

    large_records: bool = True
    """After the handshake, use AES-GCM records of up to 2 MiB, which are much faster than those of
    TLS. A connection stays plain TLS if either side sets this to false."""

    def __post_init__(self) -> None:
        expand_paths(self, "certificate", "key", "ca")


@checks_arguments()
@dataclass(frozen=True, slots=True)
class ShuffleConfig:
    """Settings of a sender or receiver. Both sides of a connection name the same ``cluster``."""

    cluster: str = "laminar"
    """Name of the cluster; a peer of another cluster is refused."""

    keys: tuple[bytes, ...] = field(default=(), repr=False)
    """Shared keys that authenticate and encrypt, each 16 to 64 bytes (``secrets.token_bytes(32)``).

    Both ends of a connection must have a key in common. Without ``keys`` or ``tls``, a private key
    of the user admits that user's processes, on loopback only. To rotate keys at runtime, pass a
    ``keyring`` to senders and receivers instead.
    """

    tls: TlsConfig | None = None
    """Use your own certificates for mutual TLS. Unlike keys, they identify single nodes."""

    allow_unauthenticated: bool = False
    """Without ``keys`` or ``tls``, use no key at all, on any address. Anyone can then connect. All
    nodes must set it."""

    window_bytes: int = _Default.WINDOW_BYTES
    """Flow-control window: maximum data per channel that is sent but not yet consumed.

    A receiver enforces its own value, and a sender uses the smaller of the two. A single frame
    larger than the window is sent alone. If you set it, every channel gets this window, however
    many there are, unless you also set ``network_memory_bytes``.
    """

    control_frames_max: int = 16384
    """Maximum unconsumed barriers, watermarks and ends per channel."""

    target_frame_bytes: int = 1 * MIB
    """Large batches are split by rows into frames of this size, and small ones coalesced."""

    max_frame_bytes: int = 64 * MIB
    """Maximum size of a data frame, sent or received."""

    coalesce_bytes: int = 64 * KIB
    """Batches up to this size are coalesced while the connection is busy."""

    compression: WireCompression | None = None
    """Compression of the batches that this side sends.

    ``"auto"`` chooses an encoding for each connection, and none unless the network is the
    bottleneck. ``"lz4"`` and ``"zstd"`` compress every batch.
    """

    channels_max: int = 1024
    """Maximum open channels per peer; at most 1024, so that the handshake can list them all."""

    validate: Validation | None = None
    """Validation of received batches: all values (``full``) or only the ``layout``.

    Forged offsets can crash pyarrow. Full validation costs an extra pass over the data, so it is
    the default only for the peers that ``allow_unauthenticated`` admits.
    """

    peers_max: int = 1024
    """Maximum concurrent peers of a receiver."""

    connections_max: int = 2048
    """Maximum open inbound connections, and as many again for readers of retained output."""

    handshakes_max: int = 256
    """Maximum concurrent inbound handshakes."""

    handshakes_per_s: float = 500.0
    """Rate limit for inbound connections, with bursts of up to one second's worth."""

    dial_timeout_s: float = 5.0
    """Timeout of one outbound connection attempt, including the handshake."""

    handshake_timeout_s: float = 5.0
    """Timeout of an inbound handshake."""

    reconnect_timeout_s: float = 30.0
    """Time without a connection after which a peer is considered lost."""

    backoff_initial_s: float = 0.05
    """Initial reconnect delay; doubles with each attempt, with jitter."""

    backoff_max_s: float = 2.0
    """Maximum reconnect delay."""

    keepalive_interval_s: float = 3.0
    """Interval between keepalive checks; a ping is sent if nothing has arrived."""

    keepalive_timeout_s: float = 12.0
    """Time without traffic from the peer's host after which a connection is closed; detection can
    take two more intervals. The kernel's acknowledgements for a busy process count as traffic."""

    busy_timeout_s: float = 600.0
    """Maximum time that a peer process may be unresponsive while its host responds."""

    connection_age_max_s: float = 3600.0
    """Age at which a connection is replaced, less up to 25% jitter, so that expired certificates
    and removed keys go out of use. No data is lost."""

    connection_bytes_max: int = 256 * GIB
    """Bytes sent after which any encrypted connection is replaced. An AES-GCM key is limited to
    2**24.5 records of up to 16 KiB (RFC 8446, 5.5)."""

    close_timeout_s: float = _DefaultSeconds.CLOSE_TIMEOUT_S
    """Graceful close timeout for an unreachable peer. A busy peer gets ``busy_timeout_s``. Unless
    you set it, a peer whose host is silent, as in an outage, gets ``reconnect_timeout_s``.
    A closing node also waits this long for the running reads of its retained outputs."""

    stall_warning_s: float = 30.0
    """A send, barrier alignment or checkpoint that waits this long logs what it waits for."""

    network_memory_bytes: int | None = None
    """Memory for all rows that a node has queued, received or prefetched, with any number of peers.

    The default is 192 MiB, or no limit on channels if ``window_bytes`` is set.
    """

    broadcast_memory_bytes: int = GIB
    """Memory for the rows that reads with ``broadcast=True`` share. Beyond it, each fetches."""

    input_timeout_s: float | None = None
    """How long an exchange waits for an input that is not running; ``inf`` for no limit.

    The default is ``reconnect_timeout_s``, and no limit for a node that was never seen and has no
    known address.
    """

    owner_grace_s: float = _Default.OWNER_GRACE_S
    """How long retained outputs are kept for an owner that is absent, but has not announced its
    leave; ``inf`` for no limit. Unless you set it, it is at least twice ``reconnect_timeout_s``."""

    shorten_switch_interval: bool = True
    """Lower ``sys.setswitchinterval`` while another thread keeps a transfer waiting for the GIL,
    and restore it afterwards. An interval that the program has set is never changed."""

    encryption: Encryption = True
    """Whether configured keys also encrypt connections; it must match on all nodes. ``False`` sends
    rows in clear text, and ``"tls-only"`` uses no large records. It has no effect with ``tls``."""

    def __post_init__(self) -> None:
        if not 1 <= len(self.cluster) <= 128:
            raise ConfigError(f"cluster must have 1 to 128 characters, got {len(self.cluster)}")
        check_positive(self)
        check_order(self, "coalesce_bytes", "target_frame_bytes", "max_frame_bytes")
        check_order(self, "backoff_initial_s", "backoff_max_s")
        check_order(self, "keepalive_interval_s", "keepalive_timeout_s")
        if self.max_frame_bytes >= 2**31:
            raise ConfigError(f"max_frame_bytes must be below 2 GiB, got {self.max_frame_bytes}")
        check_at_most(self, "channels_max", CHANNELS_MAX)
        if self.compression not in (None, "auto", "lz4", "zstd"):
            raise ConfigError(
                f"compression must be None, 'auto', 'lz4' or 'zstd', got {self.compression!r}"
            )
        if self.validate not in (None, "full", "layout"):
            raise ConfigError(f"validate must be None, 'full' or 'layout', got {self.validate!r}")
        check_keys(self.keys)
        check_encryption(self.encryption)

    @property
    def authenticated(self) -> bool:
        """Whether these settings require authentication, even without a keyring."""
        return bool(self.keys) or self.tls is not None or not self.allow_unauthenticated

    @property
    def network_budget_bytes(self) -> int | None:
        """The limit on the memory of all channels together, if there is one."""
        if self.network_memory_bytes is None and self.window_bytes is _Default.WINDOW_BYTES:
            return NETWORK_MEMORY_BYTES
        return self.network_memory_bytes

    @property
    def effective_owner_grace_s(self) -> float:
        """``owner_grace_s``, whose default outlasts every outage that connections survive."""
        if self.owner_grace_s is _Default.OWNER_GRACE_S:
            return max(self.owner_grace_s, 2 * self.reconnect_timeout_s)
        return self.owner_grace_s

    @property
    def close_outlasts_outages(self) -> bool:
        """Whether ``close_timeout_s`` has its default, which does not cut an outage short."""
        return self.close_timeout_s is _DefaultSeconds.CLOSE_TIMEOUT_S

    @property
    def validates_values(self) -> bool:
        """Whether every value of every batch received is checked."""
        if self.validate is None:
            return not self.authenticated
        return self.validate == "full"

    @property
    def ipc_compression(self) -> Compression | None:
        """The codec that Arrow IPC applies to every batch, if one is set explicitly."""
        return None if self.compression == "auto" else self.compression

    @property
    def piece_bytes(self) -> int:
        """Size above which a batch is split: schema and dictionaries need room in a frame too."""
        return min(self.target_frame_bytes, max(1, self.max_frame_bytes // 2))

    @property
    def _unsplit_bytes_max(self) -> int:
        """Two frames would cost more than they let others interleave, if the window has room."""
        limit = min(2 * self.target_frame_bytes, self.max_frame_bytes // 2, self.window_bytes // 4)
        return max(self.piece_bytes, limit)


@checks_arguments()
@dataclass(frozen=True, slots=True)
class BusConfig:
    """Limits of the control bus."""

    send_queue_bytes: int = 4 * MIB
    """Capacity of the send queue of each peer."""

    receive_queue_bytes: int = 16 * MIB
    """Capacity of the receive queue of each topic."""

    drain_timeout_s: float = 2.0
    """Maximum wait on close for queued messages to be sent."""

    hangup_timeout_s: float = 1.0
    """Maximum wait after draining for peers to disconnect."""

    def __post_init__(self) -> None:
        check_positive(self)
