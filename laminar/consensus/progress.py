"""``ReplicaProgress``: the leader's view of a replica's replication progress."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from math import inf

from laminar.consensus.entries import Snapshot
from laminar.consensus.membership import ReplicaId, ReplicaSet


@dataclass(slots=True)
class SnapshotTransfer:
    """A snapshot being sent to a replica, one chunk at a time."""

    snapshot: Snapshot
    offset: int = 0
    """Start offset of the chunk in flight."""
    end: int = 0
    """End offset of the chunk in flight."""
    sent_at: float = -inf

    def received(self, offset: int) -> None:
        """Record that the replica has all bytes before ``offset``; ignore duplicate replies."""
        if offset == self.end or offset < self.offset:
            self.offset, self.sent_at = offset, -inf


@dataclass(slots=True)
class ReplicaProgress:
    """The replication state of one replica, as tracked by the leader."""

    next: int
    """The next entry to send."""
    match: int = 0
    """The highest index known to be durably replicated on it."""
    round: int = 0
    """The newest round that the follower has acknowledged."""
    last_sent: tuple[int, int] | None = None
    """The newest round and commit index sent to it."""
    probing: bool = False
    """Whether the leader is probing for the match index, and sends no entries until a reply."""
    in_flight: deque[int] = field(default_factory=deque)
    """The last index of each unacknowledged message."""
    transfer: SnapshotTransfer | None = None

    def sent(self, last: int) -> None:
        """Record that entries up to ``last`` were sent."""
        self.next = last + 1
        self.in_flight.append(last)

    def accepted(self, index: int) -> None:
        """Record that the follower's log matches up to ``index``."""
        self.match = max(self.match, index)
        self.next = max(self.next, self.match + 1)
        self.probing = False
        while self.in_flight and self.in_flight[0] <= self.match:
            self.in_flight.popleft()
        if self.transfer is not None and self.match >= self.transfer.snapshot.index:
            self.transfer = None

    def rejected(self, index: int) -> None:
        """Record a rejected append; its log may still match up to ``index``."""
        start = max(self.match, index) + 1
        if start < self.next:  # otherwise the rejection is stale
            self.next, self.probing, self.last_sent = start, True, None
            self.in_flight.clear()


def follow(
    progress: Mapping[ReplicaId, ReplicaProgress], membership: ReplicaSet, first: int
) -> dict[ReplicaId, ReplicaProgress]:
    """The progress of each replica in ``membership``; new replicas start at index ``first``."""
    return {
        replica: progress.get(replica) or ReplicaProgress(first) for replica in membership.replicas
    }
