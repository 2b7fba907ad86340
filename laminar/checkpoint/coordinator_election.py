"""Coordinator election: determines which node this node treats as a job's coordinator.

Pure. The result is a hint: only the job log determines ownership. Without a fixed coordinator, the
leader is the node that started the newest epoch or, while that node is down, the live node with the
lowest id. Nodes exchange their newest known epoch, so they converge on one leader.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf

from laminar.config import JobConfig
from laminar.model import Epoch, NodeId


class Election:
    """The leader in the view of ``node``. If ``fixed`` is given, only that node may coordinate."""

    def __init__(self, node: NodeId, fixed: NodeId | None, config: JobConfig) -> None:
        self.epoch = Epoch(0)
        """The newest epoch known to this node."""
        self._node = node
        self._fixed = fixed
        self._config = config
        self.owner: NodeId | None = None
        """The coordinator that started the newest epoch."""
        self._peers: dict[NodeId, float] = {}
        """The peers that run the job, each with its reconnect deadline (``inf`` if connected)."""

    def record_message(self, peer: NodeId) -> None:
        """Record a message from ``peer`` about the job."""
        self._peers[peer] = inf

    def ordered(self, peer: NodeId, epoch: Epoch) -> None:
        """Record that ``peer`` started ``epoch``."""
        if epoch > self.epoch:
            self.epoch, self.owner = epoch, peer

    def disconnected(self, peer: NodeId, now: float) -> None:
        """The connection to ``peer`` broke, for whatever reason."""
        if self._peers.get(peer) == inf:
            self._peers[peer] = now + self._config.absence_s

    def reconnected(self, peer: NodeId, now: float) -> None:
        """Handle a reconnect: ``peer`` reports soon, unless it is a new incarnation."""
        if self._peers.get(peer, inf) < inf:
            self._peers[peer] = now + self._config.reconnected_s

    def lost(self, peer: NodeId, reason: str, now: float) -> None:
        """Record that ``peer`` is confirmed lost."""
        self._peers.pop(peer, None)

    def record_loss(self, nodes: Iterable[NodeId]) -> set[NodeId]:
        """The subset of ``nodes`` known to be down; empty before the first epoch."""
        return {node for node in nodes if self.epoch and node not in self._peers} - {self._node}

    def leader(self, now: float) -> NodeId:
        """The current leader, which may be this node."""
        for peer in [peer for peer, until in self._peers.items() if until <= now]:
            del self._peers[peer]
        if self._fixed is not None:
            return self._fixed
        if self.owner is not None and (self.owner == self._node or self.owner in self._peers):
            return self.owner
        return min(self._node, *self._peers)

    @property
    def wake_at(self) -> float:
        """The next time at which a timeout may change :meth:`leader`."""
        return min(self._peers.values(), default=inf)
