"""A snapshot of a whole node."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from laminar.bus.statistics import BusStatistics
from laminar.cluster.gossip.member import Member
from laminar.cluster.gossip.statistics import GossipStatistics
from laminar.consensus.statistics import ConsensusStatistics
from laminar.model import NodeId
from laminar.security.datagram_seal import SealStatistics
from laminar.shuffle.statistics import ReceiverStatistics, RetainedStatistics, SenderStatistics
from laminar.support.gil_statistics import GilStatistics
from laminar.support.reloading import ReloadStatistics

if TYPE_CHECKING:  # an extra
    from laminar.cluster.etcd.statistics import EtcdStatistics


@dataclass(frozen=True, slots=True)
class DiscoveryStatistics:
    """A snapshot of the gossip protocol and its transport."""

    gossip: GossipStatistics
    seal: SealStatistics
    network_errors: Mapping[str, int]
    """Counts of failed ``send``, ``receive`` and ``resolve`` calls."""


@dataclass(frozen=True, slots=True)
class JobStatistics:
    """The progress of a job that this node supervises."""

    rows_read: int
    """Rows read by all workers, including replays after a failure."""
    rows_written: int
    rows_late: int
    """Late rows, which missed their window or join."""
    workers: int
    restarts: int
    """How many workers died and were replaced."""
    lag_s: float | None
    """Lag of event time behind the wall clock; ``None`` without event time."""
    checkpoint: int
    """The id of the last committed checkpoint; 0 for none."""
    checkpoint_s: float
    """The duration of the last committed checkpoint."""
    checkpoint_bytes: int
    """The total size of the last committed checkpoint."""
    checkpoint_at: float
    """When the last checkpoint was committed, in Unix seconds; 0 for none."""
    epochs: int
    """Epochs started since this process became the coordinator."""
    dead_letters: int = field(default=0, kw_only=True)
    """Rows read that were undecodable messages, and went to a dead-letter sink."""


@dataclass(frozen=True, slots=True)
class NodeStatistics:
    """A snapshot of one node's counters and membership view."""

    node: NodeId
    cluster: str
    version: str
    """The Laminar version."""
    addr: str
    """The advertised address."""
    uptime_s: float
    members: Mapping[NodeId, Member]
    sender: SenderStatistics
    receiver: ReceiverStatistics
    bus: BusStatistics
    keys: ReloadStatistics | None
    """Reload counters of ``keys_file``, if there is one."""
    discovery: DiscoveryStatistics | None
    """``None`` without gossip."""
    etcd: EtcdStatistics | None = None
    """``None`` without etcd discovery."""
    consensus: ConsensusStatistics | None = None
    """``None`` on a node without a Raft replica."""
    jobs: Mapping[str, JobStatistics] = field(default_factory=dict)
    """By name."""
    retained: RetainedStatistics = field(default_factory=RetainedStatistics)
    gil: GilStatistics = field(default_factory=GilStatistics)
    """Whether transfers wait for other threads of the process."""
