"""Selection of the gossip peers for a round."""

from __future__ import annotations

from collections.abc import Container, Sequence
from math import inf
from random import Random
from typing import Final, NamedTuple

from laminar.cluster.gossip.member import MemberState
from laminar.cluster.gossip.slot import Slot
from laminar.cluster.gossip.view import View
from laminar.config import GossipConfig
from laminar.model import NodeId

GREETINGS_MAX: Final = 16
"""The members that a new node contacts at once. It confirms the others by their heartbeats."""


class Peer(NamedTuple):
    """A gossip target."""

    addr: str
    slot: Slot | None
    """``None`` for a seed that is not a known member."""


class PeerSelection:
    """Chooses gossip targets.

    Every other round, the target is the successor in the ring of node ids, so each node is probed
    regularly by one peer. The rounds in between follow a per-node round-robin order. While views
    differ, more targets are added.
    """

    def __init__(self, config: GossipConfig, view: View) -> None:
        self._config = config
        self._view = view
        self._greeted: set[NodeId] = set()
        self._greetings: list[Peer] = []
        self.greetings_due = inf
        """When the oldest greeting that is not yet sent was queued."""

    def choose(
        self, round_: int, busy: Container[NodeId], differ: bool, now: float, rng: Random
    ) -> list[Peer]:
        """Choose this round's members and seeds. ``busy`` nodes are already being pinged."""
        view = self._view
        ring = self._ring(busy)
        chosen: list[Slot] = ring[:1] if round_ % 2 else []
        if not chosen:
            chosen = self._next_in_turn(busy)
        if differ and ring:
            chosen += rng.sample(ring, min(self._config.fanout_max - 1, len(ring)))
        dead = [slot for slot in view.others() if slot.state is MemberState.DEAD]
        live = max(1, len(view.heartbeats))
        if dead and rng.random() < len(dead) / live:
            chosen.append(rng.choice(dead))
        return [
            Peer(addr, slot)
            for slot in dict.fromkeys(chosen)
            if (addr := view.locate(slot, now)) is not None
        ] + self._some_seed(ring, len(dead), now, rng)

    def sample(self, busy: Container[NodeId], now: float, rng: Random) -> list[str]:
        """Addresses for a broadcast: the ring successor and some random peers.

        The ring ensures that a broadcast reaches every node. Unresponsive nodes would break it, so
        they are skipped.
        """
        ring = self._ring(busy)
        others = rng.sample(ring[1:], min(self._config.fanout_max - 1, len(ring[1:])))
        found = [self._view.locate(slot, now) for slot in ring[:1] + others]
        return [addr for addr in found if addr is not None]

    def queue_greetings(self, now: float) -> None:
        """Queue the members that are known only from others. An answer confirms them at once."""
        for slot in self._view.others():
            if len(self._greeted) >= GREETINGS_MAX:
                break
            is_new = slot.state is MemberState.JOINING and slot.node not in self._greeted
            if is_new and (addr := self._view.locate(slot, now)) is not None:
                self._greeted.add(slot.node)
                self._greetings.append(Peer(addr, slot))
                self.greetings_due = min(self.greetings_due, now)

    def take_greetings(self) -> list[Peer]:
        """Remove and return the members to greet."""
        greetings, self._greetings, self.greetings_due = self._greetings, [], inf
        return greetings

    def is_first(self, now: float) -> bool:
        """Whether all seeds resolve to this node, so that there is no cluster to join."""
        here = self._view.own_addrs(now)
        found = [self._view.dns.known(seed) for seed in self._view.seeds]
        return all(addrs and set(addrs) <= set(here) for addrs in found)

    def _ring(self, busy: Container[NodeId]) -> list[Slot]:
        ring = self._view.heartbeats.after(self._view.own.node)
        return [
            slot
            for slot in ring
            if not slot.indirect_only and slot.node not in busy and self._has_other_addr(slot)
        ]

    def _next_in_turn(self, busy: Container[NodeId]) -> list[Slot]:
        chosen: list[Slot] = []

        def passes(node: NodeId) -> bool:
            if chosen:
                return False
            slot = self._view.slots[node]
            if not slot.state.gone and node not in busy and self._has_other_addr(slot):
                chosen.append(slot)
            return True

        self._view.turns.take(passes)
        return chosen

    def _some_seed(self, ring: Sequence[Slot], dead: int, now: float, rng: Random) -> list[Peer]:
        """Pick a seed that is not a known member: always while alone, occasionally otherwise.

        A seed's name may resolve to a new address over time. Per round, the whole cluster contacts
        about as many seeds as are configured, regardless of its size.
        """
        if ring and rng.random() * (len(ring) + dead) >= len(self._view.seeds):
            return []
        dns = self._view.dns
        known = {addr for slot in ring if slot.addr is not None for addr in dns.known(slot.addr)}
        known.update(self._view.own_addrs(now))
        found = [addr for seed in self._view.seeds for addr in dns.look_up(seed, now)]
        unknown = [addr for addr in found if addr not in known]
        return [Peer(rng.choice(unknown), None)] if unknown else []

    def _has_other_addr(self, slot: Slot) -> bool:
        """Whether the node's address is known and differs from the local one."""
        return slot.addr not in (None, self._view.own.addr)
