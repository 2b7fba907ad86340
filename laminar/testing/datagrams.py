"""A fault model for datagram networks, in simulated time.

It performs no I/O: it computes what arrives and when, and the caller's event loop delivers it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from random import Random
from typing import Final

FAULTS: Final[dict[str, str]] = {
    "loss": "a datagram was dropped",
    "duplication": "a datagram arrived twice",
    "reordering": "a datagram overtook one sent earlier on the same path",
    "delay": "a datagram took more than twice the minimum latency",
    "partition": "a datagram was sent between partitioned nodes",
    "one_way_partition": "the same, with only one direction blocked",
    "mtu": "a datagram exceeded the MTU",
    "corruption": "a datagram arrived with flipped bits",
}
"""Each datagram fault, and the condition under which it is counted."""


@dataclass(frozen=True, slots=True)
class DatagramFaults:
    """Datagram fault rates, as probabilities from 0 to 1."""

    delay_s: tuple[float, float] = (0.001, 0.003)
    """Minimum and maximum latency."""
    loss: float = 0.0
    duplication: float = 0.0
    corruption: float = 0.0
    mtu_bytes: int = 65507
    """Larger datagrams are dropped."""


class DatagramWeather:
    """Injects faults into datagrams, and counts the faults that took effect."""

    def __init__(self, rng: Random, faults: DatagramFaults | None = None) -> None:
        self.faults = faults or DatagramFaults()
        self.struck: Counter[str] = Counter()
        self.datagrams = 0
        self._rng = rng
        self._cut: set[tuple[str, str]] = set()
        self._latest: dict[tuple[str, str], float] = {}

    def cut(self, sources: Iterable[str], targets: Iterable[str]) -> None:
        """Drop all further datagrams from any of ``sources`` to any of ``targets``."""
        targets = list(targets)
        self._cut.update((source, target) for source in sources for target in targets)

    def heal(self) -> None:
        """Heal all network partitions."""
        self._cut.clear()

    def joins(self, one: str, other: str) -> bool:
        """Whether both nodes can reach each other, as a connection requires."""
        return not self._cut & {(one, other), (other, one)}

    def carry(
        self, source: str, target: str, datagram: bytes, now: float
    ) -> list[tuple[float, bytes]]:
        """Return the arrival times and contents of ``datagram``: zero, one or two copies."""
        self.datagrams += 1
        faults, rng = self.faults, self._rng
        if (source, target) in self._cut:
            both = (target, source) in self._cut
            self.struck["partition" if both else "one_way_partition"] += 1
            return []
        if len(datagram) > faults.mtu_bytes:
            self.struck["mtu"] += 1
            return []
        if rng.random() < faults.loss:
            self.struck["loss"] += 1
            return []
        copies = 1
        if rng.random() < faults.duplication:
            self.struck["duplication"] += 1
            copies = 2
        return [self._deliver(source, target, datagram, now) for _ in range(copies)]

    def _deliver(
        self, source: str, target: str, datagram: bytes, now: float
    ) -> tuple[float, bytes]:
        shortest, longest = self.faults.delay_s
        delay = shortest + (longest - shortest) * self._rng.random()
        if delay > 2 * shortest:
            self.struck["delay"] += 1
        way = (source, target)
        if now + delay < self._latest.get(way, 0.0):
            self.struck["reordering"] += 1
        self._latest[way] = max(now + delay, self._latest.get(way, 0.0))
        if self._rng.random() < self.faults.corruption:
            self.struck["corruption"] += 1
            datagram = self._corrupt(datagram)
        return now + delay, datagram

    def _corrupt(self, datagram: bytes) -> bytes:
        garbled = bytearray(datagram)
        for _ in range(self._rng.randint(1, 4)):
            garbled[self._rng.randrange(len(garbled))] ^= 1 << self._rng.randrange(8)
        if self._rng.random() < 0.2:
            del garbled[self._rng.randrange(len(garbled)) :]
        return bytes(garbled)
