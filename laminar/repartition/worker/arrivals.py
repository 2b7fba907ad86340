"""Arrivals: how much has come of every read that is under way, so that another one can go on.

Invariant: a row counts here as soon as it is held, and as long as its read has not ended. Pure.
Rows of a partition keep their order from the file on, so their number says which they are, however
the reader cuts its batches.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping

from laminar.repartition.scheduler import Counts


class Arrivals:
    """What one worker is being sent, by sender.

    Reads before ``since`` were for the process that was in this place before, of which there are
    so many ``rows`` by partition.
    """

    def __init__(self, since: int = 0, rows: Counts | None = None) -> None:
        self.rows = Counter(rows)
        """All that have come, by partition."""
        self._since: defaultdict[int, int] = defaultdict(lambda: since)
        """By sender: earlier reads are not taken."""
        self._under_way: dict[int, tuple[int, dict[int, int]]] = {}
        """By sender: the read, and its rows by partition."""
        self._ended: dict[int, int] = {}

    def begin(self, sender: int, read: int) -> None:
        """The rows behind this are of ``read``."""
        if read >= self._since[sender]:
            self._under_way[sender] = read, {}

    def expects(self, sender: int) -> bool:
        """Whether a read of ``sender`` is under way."""
        return sender in self._under_way

    def add(self, sender: int, stretches: Iterable[tuple[int, int, int]]) -> bool:
        """Count rows given as ``(partition, start, stop)``; False for those nobody wants."""
        if sender not in self._under_way:
            return False
        counts = self._under_way[sender][1]
        for partition, start, stop in stretches:
            counts[partition] = counts.get(partition, 0) + stop - start
            self.rows[partition] += stop - start
        return True

    def end(self, sender: int, rows: int) -> bool:
        """That was all, of ``rows`` for all workers together; whether nothing else is under way."""
        if sender in self._under_way:
            read, _ = self._under_way.pop(sender)
            self._ended[read] = rows
        return not self._under_way

    def take_ended(self) -> Mapping[int, int]:
        """The reads for this worker that have ended since the last call, and their rows."""
        ended, self._ended = self._ended, {}
        return ended

    def forget(self, sender: int, reads: int) -> tuple[int | None, Counts]:
        """Take nothing more of ``sender`` but reads from number ``reads`` on.

        Returns the read that was under way, if one was, and what has come of it.
        """
        self._since[sender] = reads
        return self._under_way.pop(sender, (None, {}))

    def __iter__(self) -> Iterator[tuple[int, Counts]]:
        """All reads that are under way, and what has come of them."""
        return ((read, dict(counts)) for read, counts in self._under_way.values())
