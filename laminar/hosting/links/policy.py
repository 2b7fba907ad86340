"""Link policy: what a job does about a link that fails while both of its ends are alive. Pure.

Invariant: a failure is shown when it is first reported, and gets about one reconnect timeout to
heal. Then one end is replaced. If a process started since then has the same failure between the
same machines, the fault is in the network, and further replacements would not help.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto
from math import inf
from typing import Final, NamedTuple

# Durations as shares of the reconnect timeout.
SETTLE: Final = 1 / 3
"""Reports about a younger process may stem from attempts to reach its predecessor."""
HEAL: Final = 2 / 3
"""Counted from the first report, which follows the failure by up to a third."""
REPORT_GAP: Final = 0.8
"""A link that was not reported for this long has healed. A stall takes 0.7 to detect again."""
LOSS_GAP: Final = 2.0
"""A loss belongs to an outage that was reported this recently."""
PROBATION: Final = 4.0
"""An outage this soon after a replacement shows that the replacement has not helped."""


class Endpoint(NamedTuple):
    """A process at one end of a link."""

    name: str
    machine: str
    ready_at: float = -inf


class Verdict(Enum):
    """What to do after a report."""

    WAIT = auto()
    WARN = auto()
    REPLACE = auto()
    GIVE_UP = auto()


@dataclass(slots=True)
class _Outage:
    since: float
    reported_at: float


class LinkPolicy:
    """The failing links of one job."""

    def __init__(self, reconnect_timeout_s: float) -> None:
        self._timeout_s = reconnect_timeout_s
        self._outages: dict[frozenset[Endpoint], _Outage] = {}
        self._replaced_at: dict[frozenset[str], float] = {}
        """By pair of machines."""

    def report(self, source: Endpoint, target: Endpoint, now: float, *, lost: bool) -> Verdict:
        """Record that the link fails now; ``lost`` means that it cannot heal any more."""
        timeout_s = self._timeout_s
        link, machines = frozenset((source, target)), frozenset((source.machine, target.machine))
        newest = max(source.ready_at, target.ready_at)
        outage = self._outages.get(link)
        gap_s = (LOSS_GAP if lost else REPORT_GAP) * timeout_s
        if outage is None or now - outage.reported_at > gap_s:
            if lost:  # without an outage, it is more likely the process than the network
                return Verdict.REPLACE
            if now - newest < SETTLE * timeout_s:
                return Verdict.WAIT
            self._outages[link] = _Outage(now, now)
            return Verdict.WARN
        outage.reported_at = now
        replaced_at = self._replaced_at.get(machines, -inf)
        if 0 < outage.since - replaced_at < PROBATION * timeout_s:
            return Verdict.GIVE_UP if newest >= replaced_at else Verdict.REPLACE
        if not lost and now - outage.since < HEAL * timeout_s:
            return Verdict.WAIT
        self._replaced_at[machines] = now
        return Verdict.REPLACE

    def forget(self, endpoint: Endpoint) -> None:
        """Drop the links of a process that has exited."""
        self._outages = {
            link: outage for link, outage in self._outages.items() if endpoint not in link
        }
