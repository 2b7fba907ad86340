"""``Leadership``: the leader's state for one term: follower progress, heartbeats and reads.

Invariant: a *round* is a number that requests carry and replies echo. Once a majority has
acknowledged a round, no other leader had been elected when it began. Rounds serve three purposes:
the quorum check (the leader steps down when its last confirmed round is too old), the leader lease
(until when no other replica can lead), and linearizable reads (each is confirmed by a round that
began after it).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from math import inf

from laminar.config import ConsensusConfig
from laminar.consensus.entries import Snapshot
from laminar.consensus.membership import ReplicaId, ReplicaSet, majority_reached
from laminar.consensus.memory_log import MemoryLog
from laminar.consensus.messages import (
    AppendReply,
    AppendRequest,
    Message,
    SnapshotReply,
    SnapshotRequest,
)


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


class Leadership:
    """The state of ``replica`` as the leader of ``term``, elected at ``now``."""

    def __init__(
        self, replica: ReplicaId, term: int, log: MemoryLog, config: ConsensusConfig, now: float
    ) -> None:
        self.first_index = log.last_index + 1
        """The index of the term's first entry."""
        self.confirmed_at = now
        """Start time of the newest round that a majority has acknowledged."""
        self.heartbeat_at = now
        """When the next round is due."""
        self.progress: dict[ReplicaId, ReplicaProgress] = {}
        """Replication progress of all replicas, including the leader."""
        self.resigning = False
        """Whether the leader steps down as soon as there is a :meth:`successor`."""
        self._replica, self._term, self._log, self._config = replica, term, log, config
        self._round = self._last_round = 0
        self._rounds: deque[tuple[int, float]] = deque()
        """Unconfirmed rounds and their start times."""
        self._reads: deque[tuple[int, int, int]] = deque()
        """Pending reads: number, the round that confirms it, and read index."""
        self._confirmed_reads: list[tuple[int, int]] = []
        self.follow_membership()

    def follow_membership(self) -> None:
        """Track the replicas of the current membership."""
        self.progress = follow(self.progress, self._log.membership, self.first_index)

    # -- leadership transfer ------------------------------------------------------------------

    def resign(self) -> None:
        """Start looking for a voter to transfer leadership to."""
        self.resigning, self._last_round = True, self._round + 1
        self.heartbeat_at = -inf

    def successor(self) -> ReplicaId | None:
        """Another voter that has the whole log and has replied since :meth:`resign`."""
        for replica in self._log.membership.voters:
            progress = self.progress[replica]
            has_all = progress.match == self._log.last_index
            if has_all and progress.round >= self._last_round and replica != self._replica:
                return replica
        return None

    # -- replies -------------------------------------------------------------------------------

    def answered(self, replica: ReplicaId, reply: AppendReply) -> None:
        """Handle an append reply from ``replica``."""
        progress = self.progress.get(replica)
        if progress is None:
            return
        progress.round = max(progress.round, reply.round)
        if reply.accepted:
            progress.accepted(reply.index)
        else:
            progress.rejected(reply.index)
        self._confirm()

    def received_part(self, replica: ReplicaId, reply: SnapshotReply) -> None:
        """Handle the acknowledgement of a snapshot chunk by ``replica``."""
        progress = self.progress.get(replica)
        transfer = progress.transfer if progress is not None else None
        if transfer is not None and transfer.snapshot.index == reply.index:
            transfer.received(reply.offset)

    def replicated(self) -> int:
        """The highest index that a majority has persisted."""
        matches = {replica: progress.match for replica, progress in self.progress.items()}
        return majority_reached(matches, self._log.membership.voters)

    # -- reading -------------------------------------------------------------------------------

    def read(self, number: int, commit: int) -> None:
        """Queue read ``number`` for confirmation by the next round."""
        self._reads.append((number, self._round + 1, max(commit, self.first_index)))

    def take_reads(self) -> list[tuple[int, int]]:
        """Remove and return the confirmed reads, each with its read index."""
        confirmed, self._confirmed_reads = self._confirmed_reads, []
        return confirmed

    def unconfirmed_reads(self) -> list[int]:
        """The numbers of all reads that :meth:`take_reads` has not returned."""
        return [read[0] for read in (*self._confirmed_reads, *self._reads)]

    def _begin_round(self, now: float) -> None:
        self._round += 1
        self._rounds.append((self._round, now))
        self.heartbeat_at = now + self._config.heartbeat_s
        if self._replica in self.progress:
            self.progress[self._replica].round = self._round
        self._confirm()

    def _confirm(self) -> None:
        rounds = {replica: progress.round for replica, progress in self.progress.items()}
        reached = majority_reached(rounds, self._log.membership.voters)
        while self._rounds and self._rounds[0][0] <= reached:
            self.confirmed_at = self._rounds.popleft()[1]
        while self._reads and self._reads[0][1] <= reached:
            number, _, index = self._reads.popleft()
            self._confirmed_reads.append((number, index))

    # -- requests ------------------------------------------------------------------------------

    def requests(self, commit: int, now: float) -> Iterator[tuple[ReplicaId, Message]]:
        """The requests to send now, with their recipients."""
        if now >= self.heartbeat_at or (self._reads and self._reads[-1][1] > self._round):
            self._begin_round(now)
        for replica, progress in self.progress.items():
            if replica != self._replica:
                for message in self._requests_to(progress, commit, now):
                    yield replica, message

    def _requests_to(self, progress: ReplicaProgress, commit: int, now: float) -> Iterator[Message]:
        log, config = self._log, self._config
        if progress.transfer is None and log.term_at(progress.next - 1) is None:
            progress.transfer = SnapshotTransfer(log.snapshot)
        if progress.transfer is not None:
            if now >= progress.transfer.sent_at + config.election_timeout_s:
                yield self._next_part(progress.transfer, now)
        elif not progress.probing:
            while len(progress.in_flight) < config.in_flight_max:
                first = progress.next
                if first > log.last_index:
                    break
                entries = log.page(first, config.message_bytes_max)
                progress.sent(entries[-1].index)
                progress.last_sent = self._round, commit
                term = log.term_at(first - 1) or 0
                yield AppendRequest(self._term, first - 1, term, commit, self._round, entries)
        if progress.last_sent != (self._round, commit):
            needs_reply = progress.last_sent is None or progress.last_sent[0] != self._round
            progress.last_sent = self._round, commit
            index = 0 if progress.transfer is not None else progress.next - 1
            term = log.term_at(index) or 0
            yield AppendRequest(self._term, index, term, commit, self._round if needs_reply else 0)

    def _next_part(self, transfer: SnapshotTransfer, now: float) -> SnapshotRequest:
        snapshot = transfer.snapshot
        transfer.sent_at = now
        part = snapshot.state[transfer.offset : transfer.offset + self._config.message_bytes_max]
        transfer.end = transfer.offset + len(part)
        return SnapshotRequest(
            self._term,
            snapshot.index,
            snapshot.term,
            snapshot.membership,
            len(snapshot.state),
            transfer.offset,
            part,
        )
