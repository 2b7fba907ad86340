"""Statistics snapshots of the fabric, the only source for all displayed metrics."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from laminar.model import CheckpointId, NodeId
from laminar.support.reloading import ReloadStatistics


@dataclass(frozen=True, slots=True)
class ChannelStatistics:
    """A snapshot of one channel, sending or receiving."""

    frames: int
    """Frames queued for sending, or received, since the session began."""
    batches: int
    """Record batches passed to ``send_to``, or returned by ``recv``."""
    bytes: int
    """Bytes of DATA bodies queued for sending, or received."""
    window_used_bytes: int
    """Bytes of DATA bodies that count against the window now: queued and not yet consumed."""
    window_used_frames: int
    """Unconsumed frames, including control frames. Batches being coalesced count as one."""
    credit_bytes: int
    """Available credit, in bytes."""


@dataclass(frozen=True, slots=True)
class OutboundChannelStatistics(ChannelStatistics):
    """A snapshot of one channel, sending."""

    blocked_s: float
    """Total time that senders have waited for credit, summed over senders, including now."""


@dataclass(frozen=True, slots=True)
class _ConnectionStatistics:
    alive: bool
    silent_s: float | None
    """Seconds since anything was last heard on the connection; None without one. See
    :meth:`ShuffleSender.heard <laminar.shuffle.sender.ShuffleSender.heard>` for its precision."""
    connections: int
    """Number of connections, including reconnections."""

    @property
    def reconnects(self) -> int:
        """Connections after the first one."""
        return max(0, self.connections - 1)


@dataclass(frozen=True, slots=True)
class LinkStatistics(_ConnectionStatistics):
    """A snapshot of what was sent to one peer."""

    trouble: str
    """Why the last attempt to connect failed, or the last connection ended; empty if none did."""
    frames_sent: int
    """Channel frames written, including retransmissions."""
    bytes_sent: int
    """The size on the wire of the frames sent."""
    channels: Mapping[str, OutboundChannelStatistics]
    bytes_unencoded: int = 0
    """What ``bytes_sent`` would be without compression; an estimate for ``lz4`` and ``zstd``."""


@dataclass(frozen=True, slots=True)
class SenderStatistics:
    """A snapshot of a sender, by peer."""

    peers: Mapping[NodeId, LinkStatistics]
    certificates: ReloadStatistics | None = None
    """Reload counters of this node's certificate files; ``None`` without TLS."""
    memory_bytes: int = 0
    """Network memory in use: queued data, and the batches of which it is a slice."""


@dataclass(frozen=True, slots=True)
class PeerStatistics(_ConnectionStatistics):
    """A snapshot of what was received from one peer."""

    duplicates: int
    """Duplicate frames dropped after a reconnection."""
    channels: Mapping[str, ChannelStatistics]


@dataclass(frozen=True, slots=True)
class AlignmentStatistics:
    """A snapshot of one operator's inputs and barrier alignment."""

    inputs: int
    """Inputs that have neither ended nor left."""
    aligning: CheckpointId | None
    """The checkpoint whose barrier some inputs have delivered and some have not."""
    missing: frozenset[NodeId]
    """The inputs that have not delivered it."""
    returned: frozenset[NodeId]
    """Lost inputs that send again; their data waits until they are readmitted or dismissed."""
    held_messages: int
    """Messages that wait behind a barrier, or for the consumer right after one."""
    held_bytes: int
    """Bytes of their data, which count against the windows of their channels."""
    aligned: int
    """Checkpoints whose barrier was emitted."""
    superseded: int
    """Checkpoints abandoned because an input skipped to a newer one."""
    aborted: int
    """Checkpoints that the caller aborted."""
    longest_wait_s: float
    """Longest alignment, from a checkpoint's first barrier until it finished."""
    drops: Mapping[str, int]
    """Dropped messages by reason; see :class:`~laminar.BarrierAligner`."""


@dataclass(frozen=True, slots=True)
class ReceiverStatistics:
    """A snapshot of a receiver."""

    peers: Mapping[NodeId, PeerStatistics]
    drops: Mapping[str, int]
    """Rejected connections, dropped connections and failed channels, by reason."""
    accept_failures: int
    certificates: ReloadStatistics | None = None
    """Reload counters of this node's certificate files; ``None`` without TLS."""
    memory_bytes: int = 0
    """Network memory in use: granted to senders, and not yet consumed."""


@dataclass(frozen=True, slots=True)
class StoreStatistics:
    """The successful requests for stored shuffle output. Listings and deletions are not counted."""

    write_requests: int = 0
    read_requests: int = 0
    written_bytes: int = 0
    """Bytes written, after compression."""
    read_bytes: int = 0
    """Bytes read, before decompression."""

    def __add__(self, other: StoreStatistics) -> StoreStatistics:
        return StoreStatistics(
            self.write_requests + other.write_requests,
            self.read_requests + other.read_requests,
            self.written_bytes + other.written_bytes,
            self.read_bytes + other.read_bytes,
        )


@dataclass(frozen=True, slots=True)
class RetainedStatistics:
    """A snapshot of a node's retained output, and of its fetches."""

    outputs: int = 0
    """Outputs that the node holds."""
    held_bytes: int = 0
    """The size of the outputs that the node holds, in memory and on disk."""
    spilled_bytes: int = 0
    """The part of ``held_bytes`` that is on disk."""
    served_bytes: int = 0
    """Bytes sent to readers on other nodes, before compression."""
    fetched_bytes: int = 0
    """Bytes fetched from other nodes, before compression."""
    failed_reads: int = 0
    """Reads that raised ``OutputLostError``."""
    store: StoreStatistics = StoreStatistics()
    """The node's requests for stored output."""
    served_wire_bytes: int = 0
    """``served_bytes`` after compression."""
