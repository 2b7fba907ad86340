"""``LeaseClock``: tracks lease expiry for the leader of one term.

Pure. A new leader resets every lease to its full duration, because it does not know which renewals
its predecessor received. Time during which this process was paused does not count, because renewals
sent meanwhile may still be unread.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

TICK_S: Final = 0.25
"""Interval between expiry checks."""


class LeaseClock:
    """The lease timers of a leader that was elected at ``now``."""

    def __init__(self, now: float) -> None:
        self._now = now
        self._left_s: dict[int, float] = {}

    def renewed(self, lease: int) -> None:
        """Reset ``lease`` to its full duration."""
        self._left_s.pop(lease, None)

    def has_expired(self, lease: int) -> bool:
        """Whether :meth:`tick` has reported ``lease``, so that its revocation may be in flight."""
        return lease in self._left_s and self._left_s[lease] <= 0

    def tick(self, leases: Mapping[int, float], now: float) -> tuple[int, ...]:
        """Advance to ``now`` and return the expired leases; ``leases`` maps ids to durations."""
        passed_s, self._now = min(now - self._now, 2 * TICK_S), now
        # Time since the last tick may precede a renewal, so it is not charged to a renewed lease.
        self._left_s = {
            lease: self._left_s[lease] - passed_s if lease in self._left_s else duration_s
            for lease, duration_s in leases.items()
        }
        return tuple(lease for lease, left_s in self._left_s.items() if left_s <= 0)
