"""Anti-replay window for one sender's sequence numbers (RFC 4303, section 3.4.3)."""

from __future__ import annotations

from typing import Literal, TypeAlias

Verdict: TypeAlias = Literal["new", "replay", "late"]


class ReplayWindow:
    """Accepts each sequence number at most once, in any order, in constant memory.

    A number more than ``size`` - 1 below the highest one may be a replay: it is always ``late``.
    """

    __slots__ = ("_highest", "_mask", "_seen", "_size")

    def __init__(self, size: int) -> None:
        self._size = size
        self._mask = (1 << size) - 1
        self._highest = -1
        self._seen = 0
        """Bit ``n`` is set when ``highest - n`` was seen."""

    def see(self, number: int) -> Verdict:
        """Note ``number``, which is not negative, and say whether it is new."""
        ahead = number - self._highest
        if ahead > 0:
            # Bound the shift: the number may be arbitrarily far ahead.
            moved = self._seen << ahead if ahead < self._size else 0
            self._seen = (moved | 1) & self._mask
            self._highest = number
            return "new"
        if -ahead >= self._size:
            return "late"
        bit = 1 << -ahead
        if self._seen & bit:
            return "replay"
        self._seen |= bit
        return "new"
