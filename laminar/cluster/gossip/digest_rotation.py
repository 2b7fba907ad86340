"""Round-robin rotation of the nodes whose digests are gossiped."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

from laminar.model import NodeId


class Rotation:
    """Cycles through all nodes, resuming where the previous call stopped.

    Each node is covered once per cycle, however few fit in a datagram. The order is random, so that
    no two nodes gossip about the same members in lockstep.
    """

    def __init__(self) -> None:
        self._order: list[NodeId] = []
        self._place: dict[NodeId, int] = {}
        self._next = 0

    def __len__(self) -> int:
        return len(self._order)

    def add(self, node: NodeId, rng: Random) -> None:
        """Insert ``node`` at a random position."""
        if node in self._place:
            return
        self._order.append(node)
        self._place[node] = len(self._order) - 1
        self._swap(len(self._order) - 1, rng.randrange(len(self._order)))

    def discard(self, node: NodeId) -> None:
        """Remove ``node`` if present."""
        place = self._place.get(node)
        if place is None:
            return
        self._swap(place, len(self._order) - 1)
        self._order.pop()
        del self._place[node]

    def take(self, fits: Callable[[NodeId], bool]) -> None:
        """Offer nodes in turn until one does not fit, or each was offered once."""
        for _ in range(len(self._order)):
            self._next %= len(self._order)
            if not fits(self._order[self._next]):
                break
            self._next += 1

    def _swap(self, a: int, b: int) -> None:
        order, place = self._order, self._place
        order[a], order[b] = order[b], order[a]
        place[order[a]], place[order[b]] = a, b
