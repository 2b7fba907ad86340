"""Failure detector: the time-driven transitions of a member's state.

::

    JOINING ──sign of life──▶ ALIVE ──silence──▶ SUSPECT ──more silence──▶ DEAD ──forget_s──▶ ∅
       └──────silence──────▶ DEAD     ◀──sign of life── SUSPECT, DEAD      LEFT ──forget_s──▶ ∅

A sign of life is a new highest heartbeat from any source, a message from the node itself, or direct
evidence. Local observations outweigh gossip: a node that was just reached is not suspected however
long its silence, and one that could not be reached is suspected immediately. But a node whose
heartbeat keeps increasing is never declared dead.

An unresponsive node is pinged repeatedly (:mod:`.pending_pings`), and after several timeouts a hint
is broadcast. Each receiver pings the node too and decides for itself. (Probing by other members
before suspicion: A. Das, I. Gupta, A. Motivala, *SWIM*, 2002.)
"""

from __future__ import annotations

from math import log10

from laminar.cluster.gossip.broadcast_queue import BroadcastQueue
from laminar.cluster.gossip.local_health import LocalHealth
from laminar.cluster.gossip.member import MemberState
from laminar.cluster.gossip.messages import Hint
from laminar.cluster.gossip.pending_pings import PendingPings, Ping
from laminar.cluster.gossip.phi_accrual import deviations_at
from laminar.cluster.gossip.slot import Slot
from laminar.cluster.gossip.view import View
from laminar.config import GossipConfig
from laminar.model import Incarnation, NodeId

PINGS_MAX = 64
"""Number of pending pings at which hints no longer trigger new ones."""

CALM = 3
"""Factor by which pings slow down once peers ping the node too, if packet loss is low."""

EVIDENCE_MARGIN = 1.5
"""Direct evidence stays valid for this multiple of its usual interval."""

EVIDENCE_DECAY = 0.75
"""Fraction of the previous validity period that carries over to new evidence."""

SUSPECT_INTERVALS = 1.5
"""Intervals of silence, in addition to unanswered pings, before a node becomes suspect."""


class FailureDetector:
    """Detects failures among the nodes of a view. ``listened`` is as in :class:`~.view.View`."""

    def __init__(self, config: GossipConfig, view: View, health: LocalHealth) -> None:
        self._config = config
        self._view = view
        self._health = health
        self._deviations = deviations_at(config.phi_threshold)
        self.pings = PendingPings(config.interval_s)
        self.silent: list[NodeId] = []
        """Nodes to broadcast as unresponsive."""
        self.cleared: list[NodeId] = []
        """Nodes to broadcast as alive."""
        self.suspected = 0
        """How often a node became suspect."""
        self.died = 0
        """How often a node was declared dead."""

    # -- observations -----------------------------------------------------------------------------

    def heard(
        self,
        slot: Slot,
        incarnation: Incarnation,
        heartbeat: int,
        direct: bool,
        listened: float,
    ) -> None:
        """Record a heartbeat for ``slot``; ``direct`` means that the node itself sent it."""
        if incarnation != slot.incarnation:
            return
        grew = heartbeat > slot.heartbeat
        if grew:
            slot.heartbeat = heartbeat
            slot.liveness.hear(listened)
        # A message with an older heartbeat may have been delayed in the network.
        spoke = direct and heartbeat == slot.heartbeat
        if spoke:
            slot.spoke = listened
            slot.liveness.spoke(listened)
            slot.unheard = False
            self._clear(slot)
            self.pings.answered(slot.node)
        elif grew:
            self._clear(slot)
        if grew or (spoke and slot.state is not MemberState.DEAD):
            self._live(slot, listened)

    def hinted(self, slot: Slot, hint: Hint, listened: float) -> bool:
        """Handle a hint that the node is unresponsive; return whether it will be pinged now.

        A hint alone never makes a node suspect, so a false one costs only a ping.
        """
        if slot.state.gone or hint.incarnation != slot.incarnation:
            return False
        if self.spoke_lately(slot, listened):
            return False
        # The hint's heartbeat is from the past: record it, but not as a sign of life.
        slot.heartbeat = max(slot.heartbeat, hint.heartbeat)
        ping = self.pings.get(slot.node)
        if ping is None and len(self.pings) >= PINGS_MAX:
            return False
        ping = ping or self.pings.ask_now(slot.node, listened)
        if ping.told:
            return False
        ping.told = True
        self.silent.append(slot.node)
        return True

    def spoke_lately(self, slot: Slot, listened: float) -> bool:
        """Whether the node sent a message so recently that a ping is unnecessary."""
        return listened < slot.spoke + self._config.interval_s / 2

    def asked(self, slot: Slot, listened: float) -> None:
        """Record that the node was sent a message that requires a reply."""
        if not slot.state.gone and not slot.unheard:
            self.pings.asked(slot.node, listened, self._health.stretch)

    def reached(self, slot: Slot, now: float) -> None:
        """Record direct evidence, from outside gossip, that the node is alive."""
        listened = self._health.listened(now)
        slot.evidence_s = self._evidence_s(slot, listened)
        slot.reached, slot.unreached_until = listened, -1.0
        slot.liveness.spoke(listened)
        self._clear(slot)
        if slot.state in (MemberState.JOINING, MemberState.SUSPECT, MemberState.DEAD):
            self._view.become(slot, MemberState.ALIVE, listened)

    def _evidence_s(self, slot: Slot, listened: float) -> float:
        """How long new direct evidence stays valid: until the next is overdue.

        A busy connection provides evidence in every round, so its silence is significant
        immediately; an idle one provides it only occasionally.
        """
        longest = self._config.direct_evidence_s
        if slot.unheard or slot.reached < 0:
            return longest  # the only source of evidence, or the first sample
        usual = EVIDENCE_MARGIN * (listened - slot.reached)
        return min(longest, max(usual, slot.evidence_s * EVIDENCE_DECAY))

    def unreached(self, slot: Slot, now: float) -> None:
        """Record a failed attempt to reach the node outside gossip."""
        listened = self._health.listened(now)
        slot.unreached_until = listened + self._config.direct_evidence_s
        slot.reached, slot.evidence_s = -1.0, 0.0
        if slot.state is MemberState.ALIVE:
            self._suspect(slot, listened)

    def hand_over(self, broadcasts: BroadcastQueue) -> None:
        """Move the reports of unresponsive and recovered nodes to ``broadcasts``."""
        for node in self.silent:
            broadcasts.silent(node)
        for node in self.cleared:
            broadcasts.lives(node)
        self.silent.clear()
        self.cleared.clear()

    # -- state transitions ------------------------------------------------------------------------

    def look(self, now: float) -> None:
        """Apply the timeouts to every member; call once per round."""
        listened = self._health.listened(now)
        stretch = self._health.stretch
        for slot in list(self._view.others()):
            state = slot.state
            if state is MemberState.ALIVE:
                if self._silent(slot, listened, stretch):
                    self._suspect(slot, listened)
            elif state is MemberState.SUSPECT:
                self.pings.ask_now(slot.node, listened)
            elif state is MemberState.JOINING:
                if self._silent(slot, listened, stretch):
                    self._declare_dead(slot, listened)
            elif listened - slot.since > self._config.forget_s:
                self.pings.drop(slot.node)
                self._view.forget(slot, now)

    @property
    def due(self) -> float:
        """When :meth:`take_unanswered` is to be called."""
        return self._health.at(self.pings.due)

    def take_unanswered(self, now: float) -> list[Slot]:
        """Evaluate the pings that timed out, and return the nodes to ping again now."""
        listened = self._health.listened(now)
        again: list[Slot] = []
        for node, ping in self.pings.take_due(listened):
            slot = self._view.slots.get(node)
            if slot is None or slot.state.gone or self._judge(slot, ping, listened):
                self.pings.drop(node)
            else:
                # Peers ping it too, so back off unless the network is lossy.
                calm = ping.told and self.pings.extra_intervals == 0
                stretch = self._health.stretch * (CALM if calm else 1)
                self.pings.again(ping, listened, self._judged_at(slot, ping), stretch)
                again.append(slot)
        return again

    def _judge(self, slot: Slot, ping: Ping, listened: float) -> bool:
        """Update the node's state after a ping timeout; return whether to stop pinging."""
        if not self.pings.in_vain(ping):
            return False
        if slot.state is MemberState.JOINING:
            return True
        if not ping.told:
            ping.told = True
            self.silent.append(slot.node)
        if slot.state is MemberState.ALIVE:
            if listened >= self._judged_at(slot, ping):
                self._suspect(slot, listened)
                # Repeat the hint: some peers may have missed it, and some may still reach the node.
                self.silent.append(slot.node)
            elif listened >= ping.since + 2 * self._respite():
                slot.unheard = True
                return True
        if slot.state is MemberState.SUSPECT and listened >= self._judged_at(slot, ping):
            self._declare_dead(slot, listened)
            return True
        return False

    def _judged_at(self, slot: Slot, ping: Ping) -> float:
        """When continued silence makes the node suspect, or dead if it is already suspect."""
        if slot.state is MemberState.SUSPECT:
            patience = self._respite()
            if slot.liveness.heard > ping.since + self._config.interval_s:
                patience *= 2  # it showed a sign of life although it does not answer
        else:
            patience = SUSPECT_INTERVALS * self._config.interval_s * self._health.stretch
        return self._since(slot, ping) + patience

    def _since(self, slot: Slot, ping: Ping) -> float:
        """Start of the current period without a reply or any other sign of life."""
        return max(ping.since, slot.liveness.heard, slot.reached_until)

    def _respite(self) -> float:
        config = self._config
        size = max(1.0, log10(max(1, len(self._view.slots))) / 2)
        intervals = config.suspicion_intervals_max * size + self.pings.extra_intervals
        return intervals * config.interval_s * self._health.stretch

    def _silent(self, slot: Slot, listened: float, stretch: float) -> bool:
        if listened < slot.reached_until:
            return False
        silence = listened - slot.liveness.heard
        if silence <= self._config.interval_s:
            return False
        patience = slot.liveness.patience_s(self._deviations, self._config.interval_s)
        longest = self._config.silence_intervals_max * self._view.expected_s
        return silence > min(patience, longest) * stretch

    def _live(self, slot: Slot, listened: float) -> None:
        if slot.state is MemberState.ALIVE or slot.state is MemberState.LEFT:
            return
        if listened < slot.unreached_until:
            slot.since = listened  # alive but unreachable: not dead, and still suspect
        else:
            if slot.state in (MemberState.DEAD, MemberState.JOINING):
                self.cleared.append(slot.node)
            self._view.become(slot, MemberState.ALIVE, listened)

    def _clear(self, slot: Slot) -> None:
        """Broadcast once that the node is alive, if it was reported as unresponsive."""
        ping = self.pings.get(slot.node)
        if ping is not None and ping.told and not ping.cleared:
            ping.cleared = True
            self.cleared.append(slot.node)

    def _suspect(self, slot: Slot, listened: float) -> None:
        self.suspected += 1
        self.pings.ask_now(slot.node, listened)
        self._view.become(slot, MemberState.SUSPECT, listened)

    def _declare_dead(self, slot: Slot, listened: float) -> None:
        self.died += 1
        self._view.become(slot, MemberState.DEAD, listened)
