"""Member table and failure detector of a node that does not gossip. Pure.

It relies on the node's own connections, one to each member::

    JOINING ──connected──▶ ALIVE ──lost──▶ SUSPECT ──suspicion──▶ DEAD ──forget_s──▶ ∅
       └─────suspicion─────▶ DEAD  ──goodbye──▶ LEFT ──forget_s──▶ ∅

``connected`` leads to ALIVE from any state, and the timeout does not run while a member is
``busy``. The states and the suspicion timeout are the same as with gossip.
"""

from __future__ import annotations

from dataclasses import replace

from laminar.cluster.gossip.member import Member, MemberState
from laminar.config import GossipConfig
from laminar.model import Incarnation, NodeId

UNKNOWN = Incarnation(0)
"""The incarnation of a member that has not been reached yet."""


class MemberTable:
    """The state of all members. ``now`` is in seconds of any monotonic clock."""

    def __init__(self, config: GossipConfig, startup_s: float = 0.0) -> None:
        """A member that was never reached stays JOINING for at least ``startup_s``."""
        self._startup_s = startup_s
        self.members: dict[NodeId, Member] = {}
        self._since: dict[NodeId, float] = {}
        """When each member entered its current state."""
        self._checked_at: float | None = None
        self._interval_s = config.interval_s
        self._suspicion_s = config.suspicion_intervals_max * config.interval_s
        self._forget_s = config.forget_s
        self._changed: dict[NodeId, Member] = {}

    def take_changed(self) -> list[Member]:
        """Return the members that changed since the last call; removals are not reported."""
        changed, self._changed = self._changed, {}
        return list(changed.values())

    def published(self, node: NodeId, addr: str, now: float) -> None:
        """Record that ``node`` has published the address ``addr``."""
        known = self.members.get(node)
        if known is None:
            self._become(Member(node, UNKNOWN, MemberState.JOINING, addr), now)
        else:
            self._become(replace(known, addr=addr), self._since[node])

    def connected(
        self, node: NodeId, addr: str | None, incarnation: Incarnation, now: float
    ) -> None:
        """Record a connection to this ``incarnation`` of ``node``, and its ``addr`` if given."""
        if addr is None and node in self.members:
            addr = self.members[node].addr
        self._become(Member(node, incarnation, MemberState.ALIVE, addr), now)

    def lost(self, node: NodeId, now: float) -> None:
        """The connection to ``node`` broke."""
        known = self.members.get(node)
        if known is not None and known.state is MemberState.ALIVE:
            self._become(replace(known, state=MemberState.SUSPECT), now)

    def busy(self, node: NodeId, now: float) -> None:
        """Restart the timeout of ``node``: its host responds, but its process is busy."""
        known = self.members.get(node)
        if known is not None and known.state in (MemberState.JOINING, MemberState.SUSPECT):
            self._since[node] = now

    def left(self, node: NodeId, now: float) -> None:
        """Record that ``node`` left gracefully."""
        known = self.members.get(node)
        if known is not None:
            self._become(replace(known, state=MemberState.LEFT), now)

    def check_timeouts(self, now: float) -> None:
        """Apply the timeouts. Call it once per interval.

        The delay of a late call does not count as silence: messages that arrived while this process
        was busy are still unread.
        """
        if self._checked_at is not None and now - self._checked_at > 2 * self._interval_s:
            late_s = now - self._checked_at - self._interval_s
            self._since = {node: min(at + late_s, now) for node, at in self._since.items()}
        self._checked_at = now
        for node, member in list(self.members.items()):
            silent_s = now - self._since[node]
            if member.state.gone:
                if silent_s > self._forget_s:
                    del self.members[node], self._since[node]
            elif member.state is MemberState.JOINING and silent_s <= self._startup_s:
                continue
            elif member.state is not MemberState.ALIVE and silent_s > self._suspicion_s:
                self._become(replace(member, state=MemberState.DEAD), now)

    def _become(self, member: Member, since: float) -> None:
        self._since[member.node] = since
        if self.members.get(member.node) != member:
            self.members[member.node] = self._changed[member.node] = member
