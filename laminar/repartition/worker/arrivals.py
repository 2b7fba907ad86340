"""Counts the rows received from each read in flight, so that another reader can resume it.

Invariant: a row is counted from the moment it is buffered until its read ends. Pure.

The rows of a partition keep their file order, so a count identifies them regardless of batch
boundaries.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping

from laminar.repartition.scheduler import Counts


class Arrivals:
    """The reads that one worker is receiving, by sender.

    Reads numbered below ``since`` were addressed to the previous incarnation in this slot. ``rows``
    has the rows by partition that are already in finished files.
    """

    def __init__(self, since: int = 0, rows: Counts | None = None) -> None:
        self.rows = Counter(rows)
        """All rows received, by partition."""
        self._since: defaultdict[int, int] = defaultdict(lambda: since)
        """By sender: the lowest read number that is accepted."""
        self._under_way: dict[int, tuple[int, dict[int, int]]] = {}
        """By sender: the read, and its rows by partition."""
        self._ended: dict[int, int] = {}

    def begin(self, sender: int, read: int) -> None:
        """Attribute the following rows of ``sender`` to ``read``."""
        if read >= self._since[sender]:
            self._under_way[sender] = read, {}

    def expects(self, sender: int) -> bool:
        """Whether a read of ``sender`` is in flight."""
        return sender in self._under_way

    def add(self, sender: int, stretches: Iterable[tuple[int, int, int]]) -> bool:
        """Count rows given as ``(partition, start, stop)``; False if no read expects them."""
        if sender not in self._under_way:
            return False
        counts = self._under_way[sender][1]
        for partition, start, stop in stretches:
            counts[partition] = counts.get(partition, 0) + stop - start
            self.rows[partition] += stop - start
        return True

    def end(self, sender: int, rows: int) -> bool:
        """End the sender's read, of ``rows`` in total; returns whether no read is in flight."""
        if sender in self._under_way:
            read, _ = self._under_way.pop(sender)
            self._ended[read] = rows
        return not self._under_way

    def take_ended(self) -> Mapping[int, int]:
        """The reads for this worker that have ended since the last call, and their rows."""
        ended, self._ended = self._ended, {}
        return ended

    def forget(self, sender: int, reads: int) -> tuple[int | None, Counts]:
        """Reject further rows of ``sender`` from reads numbered below ``reads``.

        Returns the read that was in flight, if any, and the rows received from it.
        """
        self._since[sender] = reads
        return self._under_way.pop(sender, (None, {}))

    def __iter__(self) -> Iterator[tuple[int, Counts]]:
        """The reads in flight, each with the rows received from it."""
        return ((read, dict(counts)) for read, counts in self._under_way.values())
