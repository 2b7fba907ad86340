"""The local incarnation, and how a node refutes gossip about itself.

Only a node itself issues its incarnations, versions and heartbeats. If peers report higher ones, it
takes an incarnation above all of them, so that its updates are accepted again.

A higher incarnation than the node's own comes from an earlier run whose clock was ahead, from a
false report, or from a duplicate: a second process with the same id. Only a duplicate's heartbeat
keeps increasing.

- A node that has just started takes a higher incarnation immediately: it is the newer process.
- A settled node observes the claim. If the claimed heartbeat still increases after
  ``CLAIM_ROUNDS``, and has increased in ``CLAIM_BEATS`` of them, the duplicate is alive and newer,
  and keeps the id; a few delayed reports are not enough. If the heartbeat stalls, the node
  overrides the claim.
"""

from __future__ import annotations

from enum import Enum
from random import Random
from typing import Final

from laminar.cluster.gossip.messages import Digest, Forgotten, Message
from laminar.cluster.gossip.view import View
from laminar.errors import NodeIdTakenError, ProtocolError
from laminar.model import PROCESS_MODULUS, Incarnation, NodeId

RENEWAL_STEP_MAX: Final = 2**30
"""As incarnations are nanoseconds, about a second."""
SETTLED_ROUNDS: Final = 20
"""Rounds after startup during which a node assumes that it is the newer process."""

CLAIM_ROUNDS: Final = 8
"""Rounds for which a claim's heartbeat must keep increasing, or stall, before a verdict."""

CLAIM_BEATS: Final = 4
"""Minimum number of these rounds in which it must have increased."""


class Verdict(Enum):
    """What is to be done about a claim."""

    NOTHING = "nothing"
    RENEW = "renew"
    """Take the incarnation after the claimed one."""
    YIELD = "yield"
    """A newer live process has the same id."""


class DuplicateIdDetector:
    """Tracks other processes' claims to this node's id. Rounds are counted from startup."""

    def __init__(self) -> None:
        self.claimed = Incarnation(0)
        """The highest incarnation claimed by another process."""
        self._heartbeat = 0
        self._first: int | None = None
        self._last_increase = 0
        self._beats = 0
        """Rounds in which the claim advanced since it was first seen."""

    def observe(self, claimed: Incarnation, heartbeat: int, round_: int) -> Verdict:
        """Record a reported incarnation and heartbeat that this node did not issue."""
        if self._first is None:
            self._first = self._last_increase = round_
            self.claimed, self._heartbeat, self._beats = claimed, heartbeat, 0
        elif (claimed, heartbeat) > (self.claimed, self._heartbeat):
            self.claimed, self._heartbeat = claimed, heartbeat
            self._beats += round_ > self._last_increase
            self._last_increase = round_
        if round_ < SETTLED_ROUNDS:
            return self._settle()
        if self._last_increase - self._first >= CLAIM_ROUNDS and self._beats >= CLAIM_BEATS:
            return Verdict.YIELD
        return Verdict.NOTHING

    def tick(self, round_: int) -> Verdict:
        """Return ``RENEW`` once a claim has stalled for ``CLAIM_ROUNDS``."""
        if self._first is not None and round_ - self._last_increase >= CLAIM_ROUNDS:
            return self._settle()
        return Verdict.NOTHING

    def _settle(self) -> Verdict:
        self._first = None
        return Verdict.RENEW


class OwnIncarnation:
    """Manages the incarnation of the node that owns ``view``."""

    def __init__(self, view: View) -> None:
        self.error: NodeIdTakenError | None = None
        """The error that stopped this node, if any."""
        self.renewals = 0
        """How often this node took a newer incarnation."""
        self._own = view.own
        self._view = view
        self._duplicates = DuplicateIdDetector()
        self._round = 0

    def begin_round(self, round_: int, rng: Random) -> None:
        """Override a claim that has stalled for long enough."""
        self._round = round_
        if self._duplicates.tick(round_) is Verdict.RENEW:
            self.renew(rng)

    def check_sender(self, message: Message, sender: NodeId) -> None:
        """Reject messages that impersonate another node, and echoes of this node's own.

        Raises :class:`~laminar.errors.ProtocolError`.
        """
        own = self._own
        if not message.digests:
            if sender == own.node:
                raise ProtocolError("echo", "an echo of this node's own view")
            return
        first = message.digests[0]
        if first.node != sender:
            raise ProtocolError("sender", f"{sender} claims to be {first.node}")
        mine = first.node == own.node and first.incarnation == own.incarnation
        if mine and not own.never_sent(first):
            raise ProtocolError("echo", "an echo of this node's own message")

    def observe(self, digest: Digest, now: float, rng: Random) -> None:
        """Handle a peer's digest of this node."""
        own = self._own
        if own.never_sent(digest):
            self.renew(rng)
        if digest.incarnation <= own.incarnation or not self._is_plausible(digest, now):
            return
        verdict = self._duplicates.observe(digest.incarnation, digest.heartbeat, self._round)
        if verdict is Verdict.RENEW:
            self.renew(rng, digest.incarnation)
        elif verdict is Verdict.YIELD:
            self.error = NodeIdTakenError(
                f"another live node has the id {own.node!r} and started later (incarnation "
                f"{digest.incarnation}, this node {own.incarnation}); this node is stopping. Use "
                "unique node ids, or stop the other node first"
            )

    def handle_forgotten(self, notice: Forgotten, now: float, rng: Random) -> None:
        """Handle a notice that a peer forgot this node and accepts only a later incarnation."""
        if notice.incarnation >= self._own.incarnation and self._is_plausible(notice, now):
            self.renew(rng, notice.incarnation)

    def renew(self, rng: Random, claimed: int = 0) -> None:
        """Take an incarnation above all claimed ones.

        The step is random, because an earlier run may have used the next higher value too. Peers
        can tell the new incarnation from a restart: see :func:`~laminar.model.is_restart`.
        """
        highest = max(claimed, self._duplicates.claimed, self._own.incarnation)
        renewed = highest + rng.randint(1, RENEWAL_STEP_MAX - PROCESS_MODULUS)
        renewed += (self._own.incarnation - renewed) % PROCESS_MODULUS
        self._view.renew(Incarnation(renewed))
        self.renewals += 1

    def _is_plausible(self, reported: Digest | Forgotten, now: float) -> bool:
        """Whether the reported incarnation is plausible; if not, count a drop."""
        if self._view.is_plausible(reported.incarnation, self._own.incarnation, now):
            return True
        self._view.drops["incarnation"] += 1
        return False
