"""Pending pings: the nodes that were probed and have not replied yet.

A ping is repeated a few times per interval. The number of timeouts that indicates a failure adapts
to the observed loss rate: it is higher on a lossy or slow network.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from math import ceil, log
from typing import Final

from laminar.model import NodeId

REPEATS: Final = 4
"""Times per interval that a ping is repeated."""

PINGS_PER_INTERVAL: Final = 8
"""Limit on the total ping rate: more pings could overload nodes that are already slow."""

TIMEOUTS_MIN: Final = 2
TIMEOUTS_MAX: Final = 8
"""Bounds on the number of timeouts that indicates a failure."""

CHANCE: Final = 0.01
"""Target probability of a false positive: that all those pings to a live node time out."""

WEIGHT: Final = 0.05
"""Weight of the latest ping in the moving average of the loss rate."""


@dataclass(slots=True, eq=False)
class Ping:
    """The probe state of one node since its last reply."""

    since: float
    """When the first ping was sent or scheduled."""
    due: float
    """When the current ping times out."""
    requests: int = 0
    """Number of pings sent."""
    broadcast: bool = False
    """Whether the node was broadcast as unresponsive."""
    cleared: bool = False
    """Whether the node was then broadcast as alive."""


class PendingPings:
    """The pending pings of one node. Times are listening times, which exclude local pauses."""

    def __init__(self, interval_s: float) -> None:
        self.timeouts_total = 0
        """Number of pings that timed out."""
        self._interval_s = interval_s
        self._pings: dict[NodeId, Ping] = {}
        self._loss = 0.0

    def __len__(self) -> int:
        return len(self._pings)

    def __iter__(self) -> Iterator[NodeId]:
        return iter(self._pings)

    def __contains__(self, node: object) -> bool:
        return node in self._pings

    @property
    def due(self) -> float:
        """When :meth:`take_due` has something to return."""
        return min((ping.due for ping in self._pings.values()), default=float("inf"))

    def get(self, node: NodeId) -> Ping | None:
        """The pending ping to ``node``, if any."""
        return self._pings.get(node)

    def record_request(self, node: NodeId, uptime: float, stretch: float) -> None:
        """Record that ``node`` was just sent a request."""
        if node not in self._pings:
            self.record_repeat(self.schedule_now(node, uptime), uptime, float("inf"), stretch)

    def schedule_now(self, node: NodeId, uptime: float) -> Ping:
        """Schedule a ping to ``node`` as soon as possible, unless one is pending."""
        return self._pings.setdefault(node, Ping(since=uptime, due=uptime))

    def record_repeat(self, ping: Ping, uptime: float, deadline: float, stretch: float) -> None:
        """Record another ping; it times out after a short pause, or at ``deadline`` if sooner."""
        ping.requests += 1
        often = max(1 / REPEATS, len(self._pings) / PINGS_PER_INTERVAL)
        pause = self._interval_s * stretch * often
        ping.due = uptime + pause
        if uptime < deadline:
            ping.due = min(ping.due, deadline)

    def take_due(self, uptime: float) -> list[tuple[NodeId, Ping]]:
        """Return the pings that are due, and count the timeouts."""
        due = [item for item in self._pings.items() if item[1].due <= uptime]
        self.timeouts_total += sum(ping.requests > 0 for _, ping in due)
        return due

    def has_failed(self, ping: Ping) -> bool:
        """Whether enough pings timed out to indicate a failure."""
        return ping.requests >= self._timeouts_needed

    @property
    def extra_intervals(self) -> float:
        """Additional intervals that failure detection needs at the observed loss rate."""
        return (self._timeouts_needed - TIMEOUTS_MIN) / REPEATS

    @property
    def _timeouts_needed(self) -> int:
        if self._loss <= CHANCE:
            return TIMEOUTS_MIN
        return min(TIMEOUTS_MAX, max(TIMEOUTS_MIN, ceil(log(CHANCE) / log(self._loss))))

    def answered(self, node: NodeId) -> None:
        """Record a reply from ``node``, and update the loss estimate."""
        ping = self._pings.pop(node, None)
        if ping is not None and ping.requests:
            for _ in range(ping.requests - 1):
                self._loss += WEIGHT * (1 - self._loss)
            self._loss -= WEIGHT * self._loss

    def drop(self, node: NodeId) -> None:
        """Stop waiting for ``node``."""
        self._pings.pop(node, None)
