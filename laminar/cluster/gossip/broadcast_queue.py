"""Broadcast queue: updates that are pushed to a few peers without waiting for the next round.

A node forwards a new update to a few peers, and retransmits it once after a pause, unless it has
meanwhile received the update from another peer, which shows that it is spreading. (Rumour mongering
with feedback: A. Demers et al., *Epidemic Algorithms for Replicated Database Maintenance*, 1987.)
Nodes that miss it catch up in a regular round.
"""

from __future__ import annotations

from typing import Final

from laminar.model import NodeId

TIMES: Final = 2
"""Transmissions per update."""

PAUSES: Final = 10
"""The minimum pause between two broadcasts is the gossip interval divided by this."""

BURST: Final = 6
"""Token bucket size: the number of broadcasts that may be sent with the minimum pause."""

TIMES_PER_INTERVAL: Final = 4
"""Sustained broadcast rate after a burst, so that failure reports do not add to an overload."""


class BroadcastQueue:
    """The pending broadcasts of one node."""

    def __init__(self, interval_s: float) -> None:
        self._interval_s = interval_s
        self._sent_at = float("-inf")
        self.stretch = 1.0
        """Multiplier for all pauses while this process is overloaded."""
        self._tokens = float(BURST)
        """Tokens left in the bucket as of the last broadcast."""
        self._hurried = False
        self._left: dict[NodeId, int] = {}
        self._changes: dict[NodeId, int] = {}
        self._unresponsive: dict[NodeId, None] = {}

    def __len__(self) -> int:
        return len(self._left) + len(self._unresponsive)

    @property
    def due(self) -> float:
        """When the next broadcast is due; infinity if the queue is empty."""
        return self.next_at if self._left or self._unresponsive else float("inf")

    @property
    def next_at(self) -> float:
        """The earliest time at which the rate limit allows a broadcast."""
        if self._hurried:
            return self._sent_at
        deficit = max(1.0 / PAUSES, (1 - self._tokens) / TIMES_PER_INTERVAL)
        return self._sent_at + deficit * self._interval_s * self.stretch

    def hurry(self) -> None:
        """Exempt the next broadcast from the rate limit, because a caller waits for it."""
        self._hurried = True

    def changed(self, node: NodeId, before: int) -> None:
        """Queue the changes to the slot of ``node`` after version ``before``."""
        self._changes.setdefault(node, before)
        self._left[node] = TIMES

    def queue_heartbeat(self, node: NodeId) -> None:
        """Queue the heartbeat of ``node``."""
        self._left[node] = TIMES
        self._unresponsive.pop(node, None)

    def queue_unresponsive(self, node: NodeId) -> None:
        """Queue a hint that ``node`` is unresponsive; sent once, as each receiver probes it."""
        self._unresponsive[node] = None

    def cancel(self, node: NodeId) -> None:
        """Cancel the retransmission for ``node``: a peer has sent the same update."""
        if self._left.get(node, TIMES) < TIMES:
            del self._left[node]
            self._changes.pop(node, None)

    def take(self, now: float) -> tuple[dict[NodeId, int | None], list[NodeId]]:
        """Return the nodes to broadcast with their start versions, and the unresponsive nodes.

        A version of ``None`` means that only the node's heartbeat is broadcast.
        """
        if self._sent_at > float("-inf"):
            passed = (now - self._sent_at) / self._interval_s / self.stretch
            self._tokens = min(BURST, self._tokens + passed * TIMES_PER_INTERVAL)
        self._tokens -= 1
        self._sent_at, self._hurried = now, False
        versions: dict[NodeId, int | None] = {node: self._changes.get(node) for node in self._left}
        silent = list(self._unresponsive)
        self._left = {node: left - 1 for node, left in self._left.items() if left > 1}
        self._unresponsive.clear()
        self._changes = {
            node: before for node, before in self._changes.items() if node in self._left
        }
        return versions, silent
