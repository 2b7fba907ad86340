"""Phi accrual failure detector: derives a node's silence timeout from its heartbeat history.

Inter-arrival times are modelled as normally distributed, with an exponentially weighted mean and
variance. Phi is the negative decimal logarithm of the probability of a silence as long as the
current one. (N. Hayashibara, X. Défago, R. Yared, T. Katayama, *The φ Accrual Failure Detector*,
2004; the sliding window is replaced by exponential weights, which need two numbers per node.)

A phi threshold translates to a deadline that is known as soon as a heartbeat arrives, so checking a
node costs one comparison.
"""

from __future__ import annotations

from math import sqrt
from statistics import NormalDist

WEIGHT = 0.1
"""Weight of the latest interval in the mean and variance."""

LONGEST_INTERVALS = 10.0
"""Cap on an interval, as a multiple of the mean, so that one outlier does not skew the estimate."""


class Liveness:
    """Heartbeat statistics of one node, in seconds of a clock that excludes local pauses."""

    __slots__ = ("_mean_s", "_variance", "last_contact")

    def __init__(self, now: float, expected_s: float) -> None:
        """``expected_s`` is the initial estimate of the heartbeat interval."""
        self.last_contact = now
        """Time of the last sign of life."""
        self._mean_s = expected_s
        self._variance = (expected_s / 2) ** 2

    def record_heartbeat(self, now: float) -> None:
        """Record a new heartbeat."""
        interval = min(now - self.last_contact, self._mean_s * LONGEST_INTERVALS)
        self.last_contact = now
        off = interval - self._mean_s
        self._mean_s += WEIGHT * off
        self._variance = (1 - WEIGHT) * (self._variance + WEIGHT * off * off)

    def record_contact(self, now: float) -> None:
        """Record contact between heartbeats: ends the silence, but adds no sample."""
        self.last_contact = now

    def timeout_s(self, deviations: float, deviation_s_min: float) -> float:
        """The longest silence that is not suspicious; see :func:`deviations_at`."""
        return self._mean_s + deviations * max(deviation_s_min, sqrt(self._variance))


def deviations_at(phi: float) -> float:
    """By how many standard deviations an interval exceeds the mean when phi is reached."""
    return -NormalDist().inv_cdf(10.0**-phi)
