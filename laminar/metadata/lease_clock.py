"""``LeaseClock``: when leases end, as the leader of one term counts it.

Pure. Each leader begins anew, and gives all leases their whole duration: it does not know what was
said to the one before it. Time in which this process stood still does not count, since what holders
said meanwhile may still have to be read.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

TICK_S: Final = 0.25
"""How often to look."""


class LeaseClock:
    """A leader's, which was elected at ``now``."""

    def __init__(self, now: float) -> None:
        self._now = now
        self._left_s: dict[int, float] = {}

    def renewed(self, lease: int) -> None:
        """The holder of ``lease`` lives."""
        self._left_s.pop(lease, None)

    def has_expired(self, lease: int) -> bool:
        """Whether :meth:`tick` has reported ``lease``, so that its revocation may be in flight."""
        return lease in self._left_s and self._left_s[lease] <= 0

    def tick(self, leases: Mapping[int, float], now: float) -> tuple[int, ...]:
        """Those of ``leases``, which last so long, that have ended."""
        passed_s, self._now = min(now - self._now, 2 * TICK_S), now
        # Time since the last tick may precede a renewal, so it is not charged to a renewed lease.
        self._left_s = {
            lease: self._left_s[lease] - passed_s if lease in self._left_s else duration_s
            for lease, duration_s in leases.items()
        }
        return tuple(lease for lease, left_s in self._left_s.items() if left_s <= 0)
