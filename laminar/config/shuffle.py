"""Limits and keys of data connections and of the control bus."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Literal

from laminar.config.checks import (
    CHANNELS_MAX,
    GIB,
    KIB,
    MIB,
    Compression,
    Validation,
    check_keys,
    check_order,
    check_positive,
)
from laminar.deprecation import deprecated
from laminar.errors import ConfigError


@dataclass(frozen=True, slots=True)
class TlsConfig:
    """Where TLS finds who this node is and whom it trusts: the paths of three files in PEM.

    Connections are TLS 1.3, and both sides show a certificate. That of a node names it by a
    URI, ``laminar://<cluster>/<node>`` (see :func:`laminar.node_uri`), among its subject
    alternative names. Files that change are read again for the next connection.
    """

    certificate: str
    """This node's certificate, followed by those between it and the authority's, if any."""

    key: str
    """The certificate's private key, not encrypted."""

    ca: str
    """The certificates of the authorities whose nodes are trusted."""


@dataclass(frozen=True, slots=True)
class ShuffleConfig:
    """Settings of a sender or receiver. Both sides of a connection name the same ``cluster``."""

    cluster: str = "laminar"
    """Name of the cluster; a peer of another cluster is refused."""

    keys: tuple[bytes, ...] = field(default=(), repr=False)
    """Keys that the nodes share, each of 16 to 64 random bytes (``secrets.token_bytes(32)``).

    With any, both sides of every connection prove that they have one in common before
    anything else. The first one is tried first and all are valid. Nothing is encrypted: that
    is what ``tls`` is for. Keys that are to be replaced while the program runs are given to
    senders and receivers as a ``keyring`` instead.
    """

    tls: TlsConfig | None = None
    """Encrypt every connection, and have both sides show a certificate that names them."""

    allow_unauthenticated: bool = False
    """Listen beyond this machine without ``keys`` or ``tls``, for whoever can connect."""

    window_bytes: int = 8 * MIB
    """Most bytes of data per channel that are sent and not yet consumed.

    What a receiver holds for one channel of one peer never exceeds its own value, and what a
    sender holds never exceeds the smaller of the two. A single frame larger than the window
    travels alone.
    """

    control_frames_max: int = 16384
    """Most barriers, watermarks and ends per channel that are sent and not yet consumed."""

    target_frame_bytes: int = 1 * MIB
    """Batches larger than this are split by rows, smaller ones coalesced up to it."""

    max_frame_bytes: int = 64 * MIB
    """No data frame larger than this is sent, or allocated for when announced by a peer."""

    coalesce_bytes: int = 64 * KIB
    """Batches up to this size are joined while they wait for the connection to be free."""

    compression: Compression | None = None
    """Body compression of the Arrow batches that this side sends."""

    channels_max: int = 1024
    """Most channels that one peer may open; no more than 1024, so that a greeting names all."""

    validate: Validation | None = None
    """Check every value of every batch received (``full``), or only its ``layout``.

    pyarrow can be made to crash by a batch with forged offsets. Checking the values reads all
    data once more, so by default it is done when peers are authenticated by neither ``keys``
    nor ``tls``.
    """

    peers_max: int = 1024
    """Most peers that a receiver serves at once."""

    connections_max: int = 2048
    """Most connections that a receiver has accepted and not closed yet."""

    handshakes_max: int = 256
    """Most accepted connections that may be busy introducing themselves."""

    handshakes_per_s: float = 500.0
    """Most connections accepted in a second, on average; those of one second may come at once."""

    dial_timeout_s: float = 5.0
    """Longest time for one attempt to connect and shake hands."""

    handshake_timeout_s: float = 5.0
    """Longest time that an accepted connection may take to introduce itself."""

    reconnect_timeout_s: float = 30.0
    """Longest time without a connection before the peer counts as lost."""

    backoff_initial_s: float = 0.05
    """First pause between two attempts to connect; doubles, with jitter."""

    backoff_max_s: float = 2.0
    """Longest pause between two attempts to connect."""

    keepalive_interval_s: float = 3.0
    """How often each side looks whether anything arrived, and asks for a sign of life if not."""

    keepalive_timeout_s: float = 12.0
    """A connection counts as broken when nothing has come from the other host for longer than this,
    within two intervals more. Its operating system answers for a process that is busy."""

    busy_timeout_s: float = 600.0
    """Longest time that the process of a peer may be too busy to answer while its host does."""

    connection_age_max_s: float = 3600.0
    """A connection is replaced by a new one at this age, or up to a quarter earlier: certificates
    and keys that are no longer valid are then out of use. Nothing of the session is lost."""

    connection_bytes_max: int = 256 * GIB
    """A connection is replaced when this much was sent on it. A key of AES-GCM is good for 2**24.5
    records of 16 KiB (RFC 8446, 5.5); smaller ones count as much."""

    close_timeout_s: float = 10.0
    """Longest time that a graceful close waits for a peer that is not there; one that is merely
    busy has ``busy_timeout_s``."""

    stall_warning_s: float = 30.0
    """A send, barrier alignment or checkpoint that waits this long logs what it waits for."""

    schema_change: Literal["announce", "refuse"] | None = None
    """Deprecated. When the schema of a channel changes, ``"announce"`` delivers ``SchemaChanged``
    before the batch, and ``"refuse"`` raises ``SchemaError`` at the sender."""

    def __post_init__(self) -> None:
        if self.schema_change not in (None, "announce", "refuse"):
            raise ConfigError(
                f"schema_change is 'announce' or 'refuse', got {self.schema_change!r}"
            )
        if self.schema_change is not None:
            deprecated("ShuffleConfig.schema_change", "compare batch.schema in the consumer")
        if not 1 <= len(self.cluster) <= 128:
            raise ConfigError(f"cluster has 1 to 128 characters, got {len(self.cluster)}")
        check_positive(self)
        check_order(self, "coalesce_bytes", "target_frame_bytes", "max_frame_bytes")
        check_order(self, "backoff_initial_s", "backoff_max_s")
        check_order(self, "keepalive_interval_s", "keepalive_timeout_s")
        if self.max_frame_bytes >= 2**31:
            raise ConfigError(f"max_frame_bytes must be below 2 GiB, got {self.max_frame_bytes}")
        if self.channels_max > CHANNELS_MAX:
            raise ConfigError(
                f"channels_max must be at most {CHANNELS_MAX}, got {self.channels_max}"
            )
        if self.compression not in (None, "lz4", "zstd"):
            raise ConfigError(f"compression is None, 'lz4' or 'zstd', got {self.compression!r}")
        if self.validate not in (None, "full", "layout"):
            raise ConfigError(f"validate is None, 'full' or 'layout', got {self.validate!r}")
        check_keys(self.keys)

    @property
    def authenticated(self) -> bool:
        """Whether peers have to show who they are, even without a keyring."""
        return bool(self.keys) or self.tls is not None

    @property
    def validates_values(self) -> bool:
        """Whether every value of every batch received is checked."""
        if self.validate is None:
            return not self.authenticated
        return self.validate == "full"

    @property
    def piece_bytes(self) -> int:
        """Size above which a batch is split: schema and dictionaries need room in a frame too."""
        return min(self.target_frame_bytes, max(1, self.max_frame_bytes // 2))


@dataclass(frozen=True, slots=True)
class BusConfig:
    """Limits of the control bus."""

    send_queue_bytes: int = 4 * MIB
    """Most bytes of messages that wait for the connection to one peer."""

    receive_queue_bytes: int = 16 * MIB
    """Most bytes of messages that wait for the subscriber of one topic."""

    drain_timeout_s: float = 2.0
    """Longest time that closing waits until what was queued is sent."""

    hangup_timeout_s: float = 1.0
    """Longest time that closing waits, after that, for peers to hang up."""

    def __post_init__(self) -> None:
        check_positive(self)
