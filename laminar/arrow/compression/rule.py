"""The rule that chooses a compression level for a link or a disk. Pure.

Invariant: data is compressed only while its uncompressed rate would fill the measured capacity, and
only at a level that saves more time than it costs.
"""

from __future__ import annotations

from math import exp, inf
from typing import Final

from laminar.arrow.compression.codec import Compressed, Level

COST_S: Final = {Level.PLAIN: 0.0, Level.NARROW: 1.5e-9, Level.ZSTD: 5e-9}
"""Typical CPU time per byte, of both sides. Constants keep the rule independent of CPU load."""

FIXED_COST_S: Final = 0.0005
"""A body that takes less time than this to transmit is not worth compressing."""

START_LOAD: Final = 0.7
STOP_LOAD: Final = 0.35
"""Uncompressed rate over capacity at which compression starts, and below which it stops."""

HOLD_S: Final = 2.0
"""How long the load must stay low before compression stops."""

GAIN: Final = 0.9
"""Another level replaces the current one if it takes at most this share of the time."""

DEMAND_S: Final = 0.25
"""Time constant of the uncompressed rate. A longer pause counts as this long, so that what was
learned survives idle periods."""

DOUBLING_S: Final = 4.0
DOUBLING_S_MAX: Final = 32.0
"""The time in which the estimated capacity doubles, unless measurements confirm it."""

MEMORY_BYTES: Final = 4 << 20
"""The bytes after which an observed compression ratio has lost 63 % of its weight."""

PRIOR_BYTES: Final = 8 << 10
"""The weight of the assumed ratio."""


class _Shrinkage:
    """The share of the bytes that remains after one stage of compression.

    Without new observations it returns to the assumed value, so the stage is tried again.
    """

    def __init__(self, assumed: float) -> None:
        self._assumed = assumed
        self._weight = self._remaining = 0.0

    @property
    def share(self) -> float:
        return (self._remaining + self._assumed * PRIOR_BYTES) / (self._weight + PRIOR_BYTES)

    def observe(self, share: float, weight: int) -> None:
        self._weight += weight
        self._remaining += share * weight

    def decay(self, factor: float) -> None:
        self._weight *= factor
        self._remaining *= factor


class CompressionRule:
    """Chooses levels from measured capacity, offered bytes and observed compression ratios."""

    def __init__(self) -> None:
        self.level = Level.PLAIN
        self._capacity = inf
        self._measured = inf
        self._doubling_s = DOUBLING_S
        self._demand = 0.0
        self._now = -inf
        self._hold_s = 0.0
        """The time of low load that is left before compression stops."""
        self._narrowing = _Shrinkage(0.5)
        self._zstd = _Shrinkage(0.5)

    def measure(self, bytes_per_s: float) -> None:
        """Record a measured capacity: positive, and infinite if no limit was apparent.

        The estimate falls as soon as two measurements in a row are lower. It rises only with time,
        because a rate limiter lets the short bursts of compressed data pass at full speed.
        """
        confirmed, self._measured = max(self._measured, bytes_per_s), bytes_per_s
        if confirmed * 4 < self._capacity < inf:
            self._doubling_s = min(2 * self._doubling_s, DOUBLING_S_MAX)
        self._capacity = min(self._capacity, confirmed)

    def choose(self, size: int, now: float) -> Level:
        """The level for a body of ``size`` bytes that is written at ``now``."""
        elapsed_s = now - self._now
        if elapsed_s:
            self._now = now
            self._demand *= exp(-elapsed_s / DEMAND_S)
        self._demand += size / DEMAND_S
        if self._capacity == inf:
            return Level.PLAIN
        elapsed_s = min(elapsed_s, DEMAND_S)
        self._capacity *= 2 ** (elapsed_s / self._doubling_s)
        filling = self._demand >= self._capacity * (STOP_LOAD if self._hold_s > 0 else START_LOAD)
        self._hold_s = HOLD_S if filling else self._hold_s - elapsed_s
        factor = exp(-size / MEMORY_BYTES)
        self._narrowing.decay(factor)
        self._zstd.decay(factor)
        self.level = self._fastest() if self._hold_s > 0 else Level.PLAIN
        return self.level if size >= self._capacity * FIXED_COST_S else Level.PLAIN

    def observe(self, result: Compressed) -> None:
        """Learn how well the data compresses."""
        size = result.original_size
        self._narrowing.observe(result.narrowed_size / size, size)
        if result.level is Level.ZSTD:
            self._zstd.observe(result.size / result.narrowed_size, size)

    def _fastest(self) -> Level:
        narrowed = self._narrowing.share
        shares = 1.0, narrowed, narrowed * self._zstd.share
        seconds = [COST_S[level] + shares[level] / self._capacity for level in Level]
        best = Level(seconds.index(min(seconds)))
        if seconds[best] <= GAIN * seconds[self.level]:
            return best
        # Data that has stopped shrinking is barely slower to send, but wastes CPU time.
        return self.level if shares[self.level] < (1 + GAIN) / 2 else Level.PLAIN
