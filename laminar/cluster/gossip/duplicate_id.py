"""Duplicate node ids: whether another live process claims to be this node.

A node's highest incarnation wins. If gossip reports a higher incarnation than the node's own, it
comes from an earlier run whose clock was ahead, from a false report, or from a duplicate: a second
process with the same id. In the first two cases the node takes a still higher incarnation. Only a
duplicate's heartbeat keeps increasing.

- A node that has just started takes a higher incarnation immediately: it is the newer process.
- A settled node observes the claim. If the claimed heartbeat still increases after
  ``CLAIM_ROUNDS``, and has increased in ``CLAIM_BEATS`` of them, the duplicate is alive and newer,
  and keeps the id; a few delayed reports are not enough. If the heartbeat stalls, the node
  overrides the claim.
"""

from __future__ import annotations

from enum import Enum
from typing import Final

from laminar.model import Incarnation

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
