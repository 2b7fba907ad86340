"""``Replica``: one replica of a replicated log, by the Raft algorithm, without any I/O.

Its inputs are messages, the time and write completions; :meth:`Replica.take` returns what to send,
persist and apply. A *promise*, a message that depends on persistent state, is held back until its
:class:`~laminar.consensus.entries.Write` is durable, so the driver need not order writes and
messages itself.

The invariants are in ``docs/design/consensus.md``.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from enum import Enum
from math import inf
from random import Random

from laminar.config import ConsensusConfig
from laminar.consensus.entries import Entry, PersistentState, Snapshot, Write
from laminar.consensus.leadership import Leadership
from laminar.consensus.membership import ReplicaId, ReplicaSet, check_change, count_votes, node_of
from laminar.consensus.memory_log import MemoryLog
from laminar.consensus.messages import (
    AppendReply,
    AppendRequest,
    HandOver,
    Message,
    SnapshotReply,
    SnapshotRequest,
    VoteReply,
    VoteRequest,
)
from laminar.errors import Backpressure, ConfigError, NotLeaderError, ProtocolError


class Role(Enum):
    """The current Raft role of a replica."""

    FOLLOWER = "follower"
    CANDIDATE = "candidate"
    LEADER = "leader"


@dataclass(slots=True)
class ReplicaActions:
    """A batch of actions. They may run concurrently, except where a field says otherwise."""

    messages: list[tuple[ReplicaId, Message]]
    write: Write | None
    """To persist after all earlier writes. Call :meth:`Replica.written` once it is durable."""
    restore: Snapshot | None
    """A snapshot to load before ``committed`` is applied."""
    committed: tuple[Entry, ...]
    """To be applied, in order."""
    reads: list[tuple[int, int]]
    """Read numbers and read indexes. A read may be served once its index is applied."""
    lost_reads: list[int]
    """Numbers of reads that must be retried, possibly on another node."""


class Replica:
    """The Raft state machine of ``replica``, started from the persistent state ``saved``."""

    def __init__(
        self,
        replica: ReplicaId,
        saved: PersistentState,
        config: ConsensusConfig,
        rng: Random,
        now: float,
    ) -> None:
        self.id = replica
        self.term = saved.term
        self.role = Role.FOLLOWER
        self.leader: ReplicaId | None = None
        """The leader of the current term, if known."""
        self.log = MemoryLog(saved.snapshot, saved.entries)
        self.commit = max(saved.commit, saved.snapshot.index)
        """The commit index: entries up to it never change."""
        self.leadership: Leadership | None = None
        """The leader state; ``None`` unless this replica is the leader."""
        self._vote = saved.vote
        self._votes: dict[ReplicaId, bool] = {}
        self._trial = False
        """Whether the current election is a pre-vote."""
        self._config, self._rng = config, rng
        self._incoming: tuple[Snapshot, bytearray] | None = None
        """The snapshot that a leader is sending."""

        self._written = self._writes = 0
        """The numbers of the last completed write and the last issued write."""
        self._saved = saved.term, saved.vote
        self._unsaved_from = self.log.last_index + 1
        self._unsaved_snapshot = False
        self._outbox: list[tuple[ReplicaId, Message]] = []
        self._promises: list[tuple[ReplicaId, Message]] = []
        """Messages to send once the currently unsaved state is durable."""
        self._held: deque[tuple[int, ReplicaId, Message]] = deque()
        """Promises, and the write that each waits for."""
        self._restore = saved.snapshot if saved.snapshot.index else None
        self._emitted = saved.snapshot.index
        self._reads = 0
        self._lost_reads: list[int] = []

        # Before the restart it may have followed a leader whose lease is still valid.
        self._leader_contact_at = now
        self._campaign_at = now
        if self.log.membership.voters != (replica,):
            self._restart_timer(now)

    # -- inputs ---------------------------------------------------------------------------------

    def tick(self, now: float) -> None:
        """Advance the clock to ``now``. Required at :attr:`wake_at`, and safe to call earlier."""
        if self.leadership is not None:
            if now >= self.leads_until:
                self._follow(None, now)  # a majority may have elected another leader
        elif now >= self._campaign_at:
            self._restart_timer(now)
            if self.log.is_electable(self.id, self.commit):
                self._campaign(now, trial=True)
            else:
                self.leader = None  # a learner must not keep reporting a silent leader

    @property
    def wake_at(self) -> float:
        """The deadline for the next :meth:`tick` and :meth:`take`."""
        if self.leadership is None:
            return self._campaign_at
        return min(self.leadership.heartbeat_at, self.leads_until)

    @property
    def leads_until(self) -> float:
        """The end of this replica's leader lease, before which no other leader can be elected."""
        if self.leadership is None:
            return -inf
        return self.leadership.confirmed_at + self._config.election_timeout_s

    def written(self, number: int, now: float) -> None:
        """Record that all writes up to ``number`` are durable."""
        self._written = number
        self._release(now)

    def receive(self, sender: ReplicaId, message: Message, now: float) -> None:
        """Handle ``message`` from ``sender``.

        Raises :class:`~laminar.errors.ProtocolError` if no correct replica could have sent it.
        """
        if message.term > self.term and not _is_trial(message):
            is_disruptive = isinstance(message, VoteRequest) and not message.handed_over
            if is_disruptive and self._has_leader(now):
                return  # a partitioned or removed replica must not depose an active leader
            self._enter(message.term, now)
        if message.term < self.term:
            self._refuse(sender, message)
        elif isinstance(message, VoteRequest):
            self._consider(sender, message, now)
        elif isinstance(message, VoteReply):
            self._count(sender, message, now)
        elif isinstance(message, AppendRequest | SnapshotRequest | HandOver):
            self._follow_leader(sender, message, now)
        elif self.leadership is not None:
            if isinstance(message, AppendReply):
                self.leadership.answered(sender, message)
                self._advance(now)
            else:
                self.leadership.received_part(sender, message)

    def _follow_leader(
        self, leader: ReplicaId, message: AppendRequest | SnapshotRequest | HandOver, now: float
    ) -> None:
        if self.leadership is not None or self.leader not in (None, leader):
            detail = f"both {self.leader} and {leader} are leaders in term {self.term}"
            raise ProtocolError("consensus", detail, peer=leader)
        self._follow(leader, now)
        if isinstance(message, AppendRequest):
            self._append(leader, message)
        elif isinstance(message, SnapshotRequest):
            self._receive_part(leader, message)
        elif self.log.is_electable(self.id, self.commit):
            self._campaign(now, trial=False, handed_over=True)

    def _refuse(self, sender: ReplicaId, message: Message) -> None:
        """Reject a request from an older term, so that its sender learns the current one."""
        if isinstance(message, VoteRequest):
            self._promise(sender, VoteReply(self.term, granted=False, trial=message.trial))
        elif isinstance(message, AppendRequest | SnapshotRequest):
            self._promise(sender, AppendReply(self.term, accepted=False, index=0))

    # -- client operations ------------------------------------------------------------------------

    def propose(self, command: bytes) -> Entry:
        """Append ``command``. It is committed when :meth:`take` returns the entry.

        If another entry is committed at its index, the command was lost. Raises
        :class:`~laminar.errors.NotLeaderError`, :class:`~laminar.errors.Backpressure` when the
        uncompacted log is too large, and :class:`~laminar.errors.ConfigError` for a command that is
        empty or too long.
        """
        self._require_leadership()
        if not 1 <= len(command) <= self._config.message_bytes_max:
            raise ConfigError(
                f"a command must have 1 to {self._config.message_bytes_max} bytes, got "
                f"{len(command)}"
            )
        if self.log.bytes > self._config.log_bytes_max:
            raise Backpressure(
                f"{self.log.bytes} bytes of the log are waiting to be committed and compacted"
            )
        return self._add(command)

    def change_membership(self, membership: ReplicaSet) -> Entry:
        """Append a membership change; see :meth:`propose`.

        Raises :class:`~laminar.errors.ConfigError` unless it is a valid single-server change, and
        :class:`~laminar.errors.Backpressure` until the previous change and the term's first entry
        are committed and any new voter has caught up.
        """
        leadership = self._require_leadership()
        check_change(self.log.membership, membership)
        if self.commit < max(self.log.membership_index, leadership.first_index):
            raise Backpressure("the last membership change is not committed yet")
        for voter in set(membership.voters) - set(self.log.membership.voters):
            self._require_caught_up(leadership, voter)
        entry = self._add(membership=membership)
        leadership.follow_membership()
        return entry

    def admit(self, applicant: ReplicaId) -> None:
        """Take the next step towards making ``applicant`` the voter of its node.

        It is added as a learner, and then replaces the replica of the node's previous disk. Raises
        what :meth:`change_membership` does.
        """
        membership = self.log.membership
        former = [
            replica
            for replica in membership.replicas
            if replica != applicant and node_of(replica) == node_of(applicant)
        ]
        if applicant in membership.voters:
            return
        if applicant not in membership.learners:
            self.change_membership(membership.with_learner(applicant))
        elif former:
            self._require_caught_up(self._require_leadership(), applicant)
            self.change_membership(membership.without(former[0]))
        else:
            self.change_membership(membership.with_voter(applicant))

    def hand_over(self) -> None:
        """Transfer leadership to another voter, as soon as one has the whole log.

        Proposals are rejected meanwhile. Raises :class:`~laminar.errors.NotLeaderError`.
        """
        self._require_leadership().resign()

    def read(self) -> int:
        """Begin a linearizable read, and return its number for :attr:`ReplicaActions.reads`.

        Raises :class:`~laminar.errors.NotLeaderError`.
        """
        self._reads += 1
        self._require_leadership().read(self._reads, self.commit)
        return self._reads

    @property
    def compactable(self) -> bool:
        """Whether the log is large enough that :meth:`compact` should be called."""
        return self.log.bytes > self._config.compact_bytes

    def compact(self, index: int, state: bytes) -> None:
        """Replace the entries up to ``index`` with ``state``, the result of applying them."""
        if index > self.log.snapshot.index:
            self.log.compact(index, state, self._config.entries_kept_max)
            self._unsaved_snapshot = True

    def _require_caught_up(self, leadership: Leadership, replica: ReplicaId) -> None:
        """Keep a lagging replica out of the quorum, where it would delay commits."""
        progress = leadership.progress.get(replica)
        if progress is None or progress.match + self._config.entries_kept_max < self.commit:
            raise Backpressure(f"{replica} must first catch up as a learner")

    def _require_leadership(self) -> Leadership:
        if self.leadership is None or self.leadership.resigning:
            leader = None if self.leader in (None, self.id) else node_of(self.leader)
            known = "no leader is known" if leader is None else f"{self.leader} is"
            raise NotLeaderError(f"{self.id} is not the leader, {known}", leader=leader)
        return self.leadership

    # -- outputs --------------------------------------------------------------------------------

    def take(self, now: float) -> ReplicaActions:
        """Return the actions accumulated since the last call."""
        if self.leadership is not None:
            self._outbox += self.leadership.requests(self.commit, now)
        write = self._next_write()
        self._held += [(self._writes, to, message) for to, message in self._promises]
        self._promises = []
        self._release(now)
        restore, self._restore = self._restore, None
        committed = self.log.between(self._emitted + 1, self.commit)
        self._emitted = self.commit
        reads = [] if self.leadership is None else self.leadership.take_reads()
        output = ReplicaActions(self._outbox, write, restore, committed, reads, self._lost_reads)
        self._outbox, self._lost_reads = [], []
        return output

    def _next_write(self) -> Write | None:
        log, state = self.log, (self.term, self._vote)
        first = log.snapshot.index + 1 if self._unsaved_snapshot else self._unsaved_from
        if not self._unsaved_snapshot and first > log.last_index and state == self._saved:
            return None
        snapshot = log.snapshot if self._unsaved_snapshot else None
        entries = log.between(first, log.last_index)
        self._saved, self._unsaved_from, self._unsaved_snapshot = state, log.last_index + 1, False
        self._writes += 1
        return Write(self._writes, self.term, self._vote, self.commit, entries, snapshot)

    def _promise(self, to: ReplicaId, message: Message) -> None:
        """Send ``message`` once the state that it depends on is durable."""
        self._promises.append((to, message))

    def _release(self, now: float) -> None:
        while self._held and self._held[0][0] <= self._written:
            _, to, message = self._held.popleft()
            if to == self.id:
                self.receive(to, message, now)
            else:
                self._outbox.append((to, message))

    # -- terms and elections ----------------------------------------------------------------------

    def _enter(self, term: int, now: float) -> None:
        """Enter a newer ``term`` with no known leader, dropping the old term's held messages."""
        self.term, self._vote = term, None
        self._promises.clear()
        self._held.clear()
        self._follow(None, now)

    def _follow(self, leader: ReplicaId | None, now: float) -> None:
        if self.leadership is not None:
            self._lost_reads += self.leadership.unconfirmed_reads()
            self.leadership = None
            self._restart_timer(now)
        self.role, self.leader = Role.FOLLOWER, leader
        if leader is not None:
            self._leader_contact_at = now
            self._restart_timer(now)

    def _restart_timer(self, now: float) -> None:
        self._campaign_at = now + self._config.election_timeout_s * self._rng.uniform(1, 1.5)

    def _has_leader(self, now: float) -> bool:
        """Whether a leader's lease may still depend on this replica."""
        contact_at = (
            self._leader_contact_at if self.leadership is None else self.leadership.confirmed_at
        )
        return now < contact_at + self._config.election_timeout_s

    def _campaign(self, now: float, *, trial: bool, handed_over: bool = False) -> None:
        """Request votes for the next term; a ``trial`` (pre-vote) does not increment the term."""
        if not trial:
            self._enter(self.term + 1, now)
            self._vote = self.id
        self.role, self.leader, self._trial, self._votes = Role.CANDIDATE, None, trial, {}
        term, log = self.term + trial, self.log
        request = VoteRequest(term, log.last_index, log.last_term, trial, handed_over)
        for voter in log.membership.voters:
            if voter != self.id:
                self._promise(voter, request)
        own = VoteReply(term, granted=True, trial=trial)
        if trial:
            self._count(self.id, own, now)
        else:
            self._promise(self.id, own)

    def _consider(self, candidate: ReplicaId, request: VoteRequest, now: float) -> None:
        """Handle a vote or pre-vote request."""
        log = self.log
        granted = (request.last_term, request.last_index) >= (log.last_term, log.last_index)
        if request.trial:
            granted = granted and request.term > self.term and not self._has_leader(now)
        else:
            granted = granted and self._vote in (None, candidate)
            if granted:
                self._vote = candidate
                self._restart_timer(now)
        term = request.term if granted else self.term
        self._promise(candidate, VoteReply(term, granted, request.trial))

    def _count(self, voter: ReplicaId, reply: VoteReply, now: float) -> None:
        if self.role is not Role.CANDIDATE or reply.trial != self._trial:
            return
        if reply.granted and reply.term != self.term + self._trial:
            return  # a reply to a request of another term
        self._votes[voter] = reply.granted
        elected = count_votes(self._votes, self.log.membership.voters)
        if elected is False:
            self._follow(None, now)
        elif elected and self._trial:
            self._campaign(now, trial=False)
        elif elected:
            self._lead(now)

    # -- leading --------------------------------------------------------------------------------

    def _lead(self, now: float) -> None:
        self.role, self.leader = Role.LEADER, self.id
        self.leadership = Leadership(self.id, self.term, self.log, self._config, now)
        self._add()

    def _add(self, command: bytes = b"", membership: ReplicaSet | None = None) -> Entry:
        entry = Entry(self.log.last_index + 1, self.term, command, membership)
        self._store(entry)
        self._promise(self.id, AppendReply(self.term, accepted=True, index=entry.index))
        return entry

    def _advance(self, now: float) -> None:
        """Advance the commit index, only to an entry of this term: older ones can still be lost."""
        if self.leadership is None:
            return
        index = self.leadership.replicated()
        if index > self.commit and self.log.term_at(index) == self.term:
            self.commit = index
        if self.id not in self.log.membership.voters and self.commit >= self.log.membership_index:
            self._follow(None, now)
        elif self.leadership.resigning and (successor := self.leadership.successor()) is not None:
            self._outbox.append((successor, HandOver(self.term)))
            self._follow(None, now)

    # -- following ------------------------------------------------------------------------------

    def _store(self, entry: Entry) -> None:
        self.log.append(entry)
        self._unsaved_from = min(self._unsaved_from, entry.index)

    def _append(self, leader: ReplicaId, request: AppendRequest) -> None:
        log, previous = self.log, request.previous_index
        if previous > self.commit and log.term_at(previous) != request.previous_term:
            equal = log.last_index
            if previous <= equal:
                equal = max(self.commit, log.last_before_term_of(previous))
            self._promise(leader, AppendReply(self.term, False, equal, request.round))
            return
        for entry in request.entries:
            if entry.index <= self.commit or log.term_at(entry.index) == entry.term:
                continue
            if entry.index <= log.last_index:
                log.truncate(entry.index - 1)
            self._store(entry)
        equal = max(self.commit, previous + len(request.entries))
        self.commit = max(self.commit, min(request.commit, equal))
        if request.entries or request.round:
            self._promise(leader, AppendReply(self.term, True, equal, request.round))

    def _receive_part(self, leader: ReplicaId, request: SnapshotRequest) -> None:
        index = request.index
        if self.log.term_at(index) == request.index_term:
            # The log already covers the snapshot; installing it would drop acknowledged entries.
            self.commit = max(self.commit, index)
        if index <= self.commit:
            self._promise(leader, AppendReply(self.term, True, self.commit))
            return
        incoming = self._incoming
        if incoming is None or incoming[0].index != index or request.offset == 0:
            snapshot = Snapshot(index, request.index_term, request.membership)
            incoming = self._incoming = snapshot, bytearray()
        snapshot, state = incoming
        if request.offset == len(state):
            state += request.part
        if len(state) < request.size:
            self._promise(leader, SnapshotReply(self.term, index, len(state)))
            return
        self._incoming = None
        self._restore = Snapshot(index, snapshot.term, snapshot.membership, bytes(state))
        self.log.restore(self._restore)
        self.commit = self._emitted = index
        self._unsaved_snapshot = True
        self._promise(leader, AppendReply(self.term, True, index))


def _is_trial(message: Message) -> bool:
    """Whether ``message`` carries the prospective term of a pre-vote."""
    if isinstance(message, VoteReply):
        return message.trial and message.granted
    return isinstance(message, VoteRequest) and message.trial
