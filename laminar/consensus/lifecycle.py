"""``Lifecycle``: bootstraps or joins a cluster, and then runs the node's replica.

Invariant: the configured voter with the lowest id bootstraps the cluster, once all configured
voters have reported that they belong to none; the replicas that reported it are its voters. From
then on only the log determines the voters. A node that starts later on a blank disk is a new
replica, which counts towards no quorum until it has caught up. Then, if its node is a member, the
leader replaces the replica of the node's previous disk with it.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from math import inf
from random import Random
from typing import Final

from laminar.config import ConsensusConfig
from laminar.consensus.entries import PersistentState
from laminar.consensus.membership import CLUSTER_VERSION, ReplicaId, ReplicaSet, node_of
from laminar.consensus.messages import (
    Envelope,
    JoinReply,
    JoinRequest,
    Message,
    VoteRequest,
    decode,
    encode,
)
from laminar.consensus.replica import Replica
from laminar.errors import Backpressure, ConfigError, NotLeaderError, ProtocolError
from laminar.model import NodeId

JOIN_INTERVAL_S: Final = 1.0
"""Interval between the join requests of a replica that is not a voter."""


class Lifecycle:
    """The cluster membership of ``replica``, and its messages to other nodes.

    Pure, like :class:`~laminar.consensus.replica.Replica`. ``voters`` are the nodes that bootstrap
    a cluster together, and ``new_cluster`` is the cluster id to use if this node creates it.
    """

    def __init__(
        self,
        replica: ReplicaId,
        voters: Iterable[NodeId],
        new_cluster: str,
        config: ConsensusConfig,
        rng: Random,
        now: float,
    ) -> None:
        self.id = replica
        self.cluster = ""
        """The cluster id; empty until the replica joins one."""
        self.replica: Replica | None = None
        """``None`` until :meth:`start` is called."""
        self.join_reply: JoinReply | None = None
        """The cluster to join, once known. It must be persisted before :meth:`start`."""
        self.voters = sorted(voters)
        """The nodes that bootstrap a cluster, or can be asked to join it."""
        self._new_cluster = new_cluster
        self._config, self._rng = config, rng
        self._bootstrap_peers = {node_of(replica): replica}
        """The replicas known to be waiting for bootstrap, including this one."""
        self._applicants: dict[NodeId, ReplicaId] = {}
        """Replicas that have requested to become voters of this cluster."""
        self._request_at = now
        self._outbox: list[tuple[NodeId, bytes]] = []

    def start(self, cluster: str, saved: PersistentState, now: float) -> Replica:
        """Start as a replica of ``cluster``, from the persistent state ``saved``."""
        self.cluster, self.join_reply = cluster, None
        self._request_at = now + JOIN_INTERVAL_S
        self.replica = Replica(self.id, saved, self._config, self._rng, now)
        return self.replica

    @property
    def wake_at(self) -> float:
        """The deadline for the next :meth:`tick`."""
        return min(self._request_at, inf if self.replica is None else self.replica.wake_at)

    def tick(self, now: float) -> None:
        """Advance the clock to ``now``."""
        if self.replica is not None:
            self.replica.tick(now)
            _migrate_cluster_version(self.replica)
        if now >= self._request_at:
            self._request_at = now + JOIN_INTERVAL_S
            if self.replica is None or self.id not in self.replica.log.membership.voters:
                for node in self._hosts():
                    self._send(node, None, JoinRequest())
            self._found()

    def receive(self, peer: NodeId, data: bytes, now: float) -> None:
        """Handle the message ``data`` from the node ``peer``.

        Raises :class:`~laminar.errors.ProtocolError`, with the reason ``cluster`` when it belongs
        to another one, ``recipient`` when the message is for an earlier replica of this node, and
        ``consensus`` when it is malformed.
        """
        envelope = decode(peer, data)
        sender, message = envelope.sender, envelope.message
        if node_of(sender) != peer:
            raise ProtocolError("consensus", f"{peer} claims to be {sender}", peer=peer)
        if self.cluster and envelope.cluster not in ("", self.cluster):
            detail = (
                f"{peer} belongs to the cluster {envelope.cluster}, not to {self.cluster}: "
                "run `laminar doctor`"
            )
            raise ProtocolError("cluster", detail, peer=peer)
        if envelope.recipient not in (None, self.id):
            detail = f"{peer} addressed replica {envelope.recipient}, but this replica is {self.id}"
            raise ProtocolError("recipient", detail, peer=peer)
        if isinstance(message, JoinRequest):
            self._handle_join_request(sender)
        elif isinstance(message, JoinReply):
            if self.replica is None:
                self.join_reply = message
        elif self.replica is None:
            raise ProtocolError("recipient", f"{self.id} has not joined yet", peer=peer)
        elif not envelope.cluster:
            raise ProtocolError("cluster", f"{peer} belongs to no cluster", peer=peer)
        else:
            membership = self.replica.log.membership
            if isinstance(message, VoteRequest) and sender not in membership.replicas:
                self._applicants[peer] = sender  # it is unaware of its removal
            self.replica.receive(sender, message, now)

    def set_voter(self, replica: Replica, node: NodeId, *, votes: bool) -> bool:
        """Take the next step to add or remove ``node`` as a voter; return whether that is done.

        ``replica`` must be the leader. Raises what :meth:`Replica.change_membership` does.
        """
        membership = replica.log.membership
        members = [replica_id for replica_id in membership.replicas if node_of(replica_id) == node]
        if votes and not {*members} & {*membership.voters}:
            if node not in self._applicants:
                raise ConfigError(
                    f"{node} has not requested to join the voters: run it with a "
                    "`replica_folder`, and `voters` that name a voter of this cluster"
                )
            replica.admit(self._applicants[node])
        elif votes or not members:
            return replica.commit >= replica.log.membership_index
        elif members == [replica.id] and len(membership.voters) > 1:
            replica.hand_over()  # the next leader removes this one
        else:
            replica.change_membership(membership.without(members[0]))
        return False

    def send(self, messages: Iterable[tuple[ReplicaId, Message]]) -> None:
        """Encode and queue the replica's ``messages``."""
        for to, message in messages:
            self._send(node_of(to), to, message)

    def take_messages(self) -> list[tuple[NodeId, bytes]]:
        """Remove and return the queued messages, with their destination nodes."""
        outbox, self._outbox = self._outbox, []
        return outbox

    def _handle_join_request(self, sender: ReplicaId) -> None:
        if self.replica is not None:
            reply = JoinReply(self.cluster, self.replica.log.snapshot.membership)
            self._send(node_of(sender), sender, reply)
            self._applicants[node_of(sender)] = sender
            if node_of(sender) in map(node_of, self.replica.log.membership.replicas):
                with suppress(NotLeaderError, Backpressure):  # the sender retries
                    self.replica.admit(sender)
        else:
            self._bootstrap_peers[node_of(sender)] = sender
            self._found()

    def _hosts(self) -> list[NodeId]:
        """The nodes to send join requests to."""
        members = () if self.replica is None else self.replica.log.membership.replicas
        return sorted({*self.voters, *map(node_of, members)} - {node_of(self.id)})

    def _found(self) -> None:
        """Bootstrap a cluster if this node is the first voter and all voters are waiting."""
        if self.replica is not None or self.join_reply is not None:
            return
        if self.voters[:1] == [node_of(self.id)] and self._bootstrap_peers.keys() >= {*self.voters}:
            voters = tuple(sorted(self._bootstrap_peers[voter] for voter in self.voters))
            membership = ReplicaSet(voters, version=CLUSTER_VERSION)
            self.join_reply = JoinReply(self._new_cluster, membership)

    def _send(
        self, node: NodeId, to: ReplicaId | None, message: Message | JoinRequest | JoinReply
    ) -> None:
        version = 1 if self.replica is None else self.replica.log.membership.version
        envelope = Envelope(self.cluster, self.id, to, message, CLUSTER_VERSION, version)
        self._outbox.append((node, encode(envelope)))


def _migrate_cluster_version(replica: Replica) -> None:
    """As the leader of a log of Laminar 0.1.0, record that nodes now lead under leases.

    A voter that still runs 0.1.0 cannot connect, so the entry commits on a majority that never
    elects it.
    """
    members = replica.log.membership
    if members.version < CLUSTER_VERSION and replica.leadership is not None:
        with suppress(NotLeaderError, Backpressure):  # retried at the next tick
            replica.change_membership(ReplicaSet(members.voters, members.learners, CLUSTER_VERSION))
