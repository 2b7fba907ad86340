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

PING_SLOWDOWN = 3
"""Factor by which pings slow down once peers ping the node too, if packet loss is low."""

EVIDENCE_MARGIN = 1.5
"""Direct evidence stays valid for this multiple of its usual interval."""

EVIDENCE_DECAY = 0.75
"""Fraction of the previous validity period that carries over to new evidence."""

SUSPECT_INTERVALS = 1.5
"""Intervals of silence, in addition to unanswered pings, before a node becomes suspect."""


class FailureDetector:
    """Detects failures among the nodes of a view. ``uptime`` is as in :class:`~.view.View`."""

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
        self.deaths = 0
        """How often a node was declared dead."""

    # -- observations -----------------------------------------------------------------------------

    def record_heartbeat(
        self,
        slot: Slot,
        incarnation: Incarnation,
        heartbeat: int,
        direct: bool,
        uptime: float,
    ) -> None:
        """Record a heartbeat for ``slot``; ``direct`` means that the node itself sent it."""
        if incarnation != slot.incarnation:
            return
        grew = heartbeat > slot.heartbeat
        if grew:
            slot.heartbeat = heartbeat
            slot.liveness.record_heartbeat(uptime)
        # A message with an older heartbeat may have been delayed in the network.
        is_direct = direct and heartbeat == slot.heartbeat
        if is_direct:
            slot.contacted_at = uptime
            slot.liveness.record_contact(uptime)
            slot.indirect_only = False
            self._clear(slot)
            self.pings.answered(slot.node)
        elif grew:
            self._clear(slot)
        if grew or (is_direct and slot.state is not MemberState.DEAD):
            self._live(slot, uptime)

    def on_hint(self, slot: Slot, hint: Hint, uptime: float) -> bool:
        """Handle a hint that the node is unresponsive; return whether it will be pinged now.

        A hint alone never makes a node suspect, so a false one costs only a ping.
        """
        if slot.state.gone or hint.incarnation != slot.incarnation:
            return False
        if self.has_recent_contact(slot, uptime):
            return False
        # The hint's heartbeat is from the past: record it, but not as a sign of life.
        slot.heartbeat = max(slot.heartbeat, hint.heartbeat)
        ping = self.pings.get(slot.node)
        if ping is None and len(self.pings) >= PINGS_MAX:
            return False
        ping = ping or self.pings.schedule_now(slot.node, uptime)
        if ping.broadcast:
            return False
        ping.broadcast = True
        self.silent.append(slot.node)
        return True

    def has_recent_contact(self, slot: Slot, uptime: float) -> bool:
        """Whether the node sent a message so recently that a ping is unnecessary."""
        return uptime < slot.contacted_at + self._config.interval_s / 2

    def record_request(self, slot: Slot, uptime: float) -> None:
        """Record that the node was sent a message that requires a reply."""
        if not slot.state.gone and not slot.indirect_only:
            self.pings.record_request(slot.node, uptime, self._health.stretch)

    def reached(self, slot: Slot, now: float) -> None:
        """Record direct evidence, from outside gossip, that the node is alive."""
        uptime = self._health.uptime(now)
        slot.evidence_s = self._evidence_s(slot, uptime)
        slot.reached, slot.unreachable_until = uptime, -1.0
        slot.liveness.record_contact(uptime)
        self._clear(slot)
        if slot.state in (MemberState.JOINING, MemberState.SUSPECT, MemberState.DEAD):
            self._view.set_state(slot, MemberState.ALIVE, uptime)

    def _evidence_s(self, slot: Slot, uptime: float) -> float:
        """How long new direct evidence stays valid: until the next is overdue.

        A busy connection provides evidence in every round, so its silence is significant
        immediately; an idle one provides it only occasionally.
        """
        longest = self._config.direct_evidence_s
        if slot.indirect_only or slot.reached < 0:
            return longest  # the only source of evidence, or the first sample
        usual = EVIDENCE_MARGIN * (uptime - slot.reached)
        return min(longest, max(usual, slot.evidence_s * EVIDENCE_DECAY))

    def record_unreachable(self, slot: Slot, now: float) -> None:
        """Record a failed attempt to reach the node outside gossip."""
        uptime = self._health.uptime(now)
        slot.unreachable_until = uptime + self._config.direct_evidence_s
        slot.reached, slot.evidence_s = -1.0, 0.0
        if slot.state is MemberState.ALIVE:
            self._suspect(slot, uptime)

    def hand_over(self, broadcasts: BroadcastQueue) -> None:
        """Move the reports of unresponsive and recovered nodes to ``broadcasts``."""
        for node in self.silent:
            broadcasts.queue_unresponsive(node)
        for node in self.cleared:
            broadcasts.queue_heartbeat(node)
        self.silent.clear()
        self.cleared.clear()

    # -- state transitions ------------------------------------------------------------------------

    def check_timeouts(self, now: float) -> None:
        """Apply the timeouts to every member; call once per round."""
        uptime = self._health.uptime(now)
        stretch = self._health.stretch
        for slot in list(self._view.others()):
            state = slot.state
            if state is MemberState.ALIVE:
                if self._silent(slot, uptime, stretch):
                    self._suspect(slot, uptime)
            elif state is MemberState.SUSPECT:
                self.pings.schedule_now(slot.node, uptime)
            elif state is MemberState.JOINING:
                if self._silent(slot, uptime, stretch):
                    self._declare_dead(slot, uptime)
            elif uptime - slot.since > self._config.forget_s:
                self.pings.drop(slot.node)
                self._view.forget(slot, now)

    @property
    def due(self) -> float:
        """When :meth:`take_unanswered` is to be called."""
        return self._health.at(self.pings.due)

    def take_unanswered(self, now: float) -> list[Slot]:
        """Evaluate the pings that timed out, and return the nodes to ping again now."""
        uptime = self._health.uptime(now)
        again: list[Slot] = []
        for node, ping in self.pings.take_due(uptime):
            slot = self._view.slots.get(node)
            if slot is None or slot.state.gone or self._apply_timeout(slot, ping, uptime):
                self.pings.drop(node)
            else:
                # Peers ping it too, so back off unless the network is lossy.
                slow_down = ping.broadcast and self.pings.extra_intervals == 0
                stretch = self._health.stretch * (PING_SLOWDOWN if slow_down else 1)
                self.pings.record_repeat(ping, uptime, self._deadline(slot, ping), stretch)
                again.append(slot)
        return again

    def _apply_timeout(self, slot: Slot, ping: Ping, uptime: float) -> bool:
        """Update the node's state after a ping timeout; return whether to stop pinging."""
        if not self.pings.has_failed(ping):
            return False
        if slot.state is MemberState.JOINING:
            return True
        if not ping.broadcast:
            ping.broadcast = True
            self.silent.append(slot.node)
        if slot.state is MemberState.ALIVE:
            if uptime >= self._deadline(slot, ping):
                self._suspect(slot, uptime)
                # Repeat the hint: some peers may have missed it, and some may still reach the node.
                self.silent.append(slot.node)
            elif uptime >= ping.since + 2 * self._grace_s():
                slot.indirect_only = True
                return True
        if slot.state is MemberState.SUSPECT and uptime >= self._deadline(slot, ping):
            self._declare_dead(slot, uptime)
            return True
        return False

    def _deadline(self, slot: Slot, ping: Ping) -> float:
        """When continued silence makes the node suspect, or dead if it is already suspect."""
        if slot.state is MemberState.SUSPECT:
            timeout_s = self._grace_s()
            if slot.liveness.last_contact > ping.since + self._config.interval_s:
                timeout_s *= 2  # it showed a sign of life although it does not answer
        else:
            timeout_s = SUSPECT_INTERVALS * self._config.interval_s * self._health.stretch
        return self._since(slot, ping) + timeout_s

    def _since(self, slot: Slot, ping: Ping) -> float:
        """Start of the current period without a reply or any other sign of life."""
        return max(ping.since, slot.liveness.last_contact, slot.reached_until)

    def _grace_s(self) -> float:
        config = self._config
        size = max(1.0, log10(max(1, len(self._view.slots))) / 2)
        intervals = config.suspicion_intervals_max * size + self.pings.extra_intervals
        return intervals * config.interval_s * self._health.stretch

    def _silent(self, slot: Slot, uptime: float, stretch: float) -> bool:
        if uptime < slot.reached_until:
            return False
        silence = uptime - slot.liveness.last_contact
        if silence <= self._config.interval_s:
            return False
        timeout_s = slot.liveness.timeout_s(self._deviations, self._config.interval_s)
        longest = self._config.silence_intervals_max * self._view.expected_s
        return silence > min(timeout_s, longest) * stretch

    def _live(self, slot: Slot, uptime: float) -> None:
        if slot.state is MemberState.ALIVE or slot.state is MemberState.LEFT:
            return
        if uptime < slot.unreachable_until:
            slot.since = uptime  # alive but unreachable: not dead, and still suspect
        else:
            if slot.state in (MemberState.DEAD, MemberState.JOINING):
                self.cleared.append(slot.node)
            self._view.set_state(slot, MemberState.ALIVE, uptime)

    def _clear(self, slot: Slot) -> None:
        """Broadcast once that the node is alive, if it was reported as unresponsive."""
        ping = self.pings.get(slot.node)
        if ping is not None and ping.broadcast and not ping.cleared:
            ping.cleared = True
            self.cleared.append(slot.node)

    def _suspect(self, slot: Slot, uptime: float) -> None:
        self.suspected += 1
        self.pings.schedule_now(slot.node, uptime)
        self._view.set_state(slot, MemberState.SUSPECT, uptime)

    def _declare_dead(self, slot: Slot, uptime: float) -> None:
        self.deaths += 1
        self._view.set_state(slot, MemberState.DEAD, uptime)
