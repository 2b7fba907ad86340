"""Counts the rows received from each read in flight, so that another reader can resume it.

Invariant: a row is counted from the moment it is buffered until its read ends. Pure.

The rows of a partition keep their file order, so a count identifies them regardless of batch
boundaries.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping

from laminar.errors import PeerLostError
from laminar.repartition.scheduler import Counts, Partly
from laminar.repartition.worker.deliveries import ReadEnd, Rows


class Arrivals:
    """The reads that one worker is receiving, by sender.

    Reads numbered below ``since`` were addressed to the previous incarnation in this slot.
    """

    def __init__(self, since: int = 0) -> None:
        self._rows = Counter[int]()
        """The row count of each partition, without the reads in flight."""
        self._since: defaultdict[int, int] = defaultdict(lambda: since)
        """By sender: the lowest read number that is accepted."""
        self._in_flight: dict[int, tuple[int, dict[int, int]]] = {}
        """By read: its sender, and its rows by partition."""
        self._ended: dict[int, int] = {}

    @property
    def rows(self) -> Counts:
        """All rows received, by partition."""
        rows = self._rows.copy()
        for _, counts in self._in_flight.values():
            rows.update(counts)
        return rows

    def add(self, sender: int, rows: Rows) -> bool:
        """Count ``rows``; False if their read is rejected.

        Raises :class:`~laminar.errors.PeerLostError` if earlier rows of the read are missing.
        """
        if rows.read < self._since[sender]:
            return False
        if rows.read not in self._in_flight:
            if not rows.first:
                raise _incomplete(sender)
            self._in_flight[rows.read] = sender, {}
        counts = self._in_flight[rows.read][1]
        for partition, start, stop in rows.runs:
            counts[partition] = counts.get(partition, 0) + stop - start
        return True

    def end(self, sender: int, end: ReadEnd) -> bool:
        """End a read, and return whether none is in flight. Raises as :meth:`add` does."""
        if end.read >= self._since[sender]:
            _, counts = self._in_flight.pop(end.read, (sender, {}))
            if sum(counts.values()) != end.delivered:
                raise _incomplete(sender)
            self._rows.update(counts)
            self._ended[end.read] = end.rows
        return not self._in_flight

    def take_ended(self) -> Mapping[int, int]:
        """The reads for this worker that have ended since the last call, and their rows."""
        ended, self._ended = self._ended, {}
        return ended

    def forget(self, sender: int, reads: int) -> Partly:
        """Reject further rows of ``sender`` from reads numbered below ``reads``.

        Returns its reads that were in flight, each with the rows received from it.
        """
        self._since[sender] = reads
        partly = tuple((read, of) for read, (by, of) in self._in_flight.items() if by == sender)
        for read, counts in partly:
            self._rows.update(counts)
            del self._in_flight[read]
        return partly

    def __iter__(self) -> Iterator[tuple[int, Counts]]:
        """The reads in flight, each with the rows received from it."""
        return ((read, dict(counts)) for read, (_, counts) in self._in_flight.items())


def _incomplete(sender: int) -> PeerLostError:
    return PeerLostError(f"rows from worker {sender} were lost while it was unreachable")
