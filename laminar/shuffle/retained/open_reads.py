"""The reads in progress in one process, and what is known about their holders. Pure."""

from __future__ import annotations

import weakref
from collections.abc import Iterable, Iterator
from typing import Final

from laminar.shuffle.fetch.call import Holder
from laminar.shuffle.fetch.membership import ABSENT_NODES_MAX
from laminar.shuffle.retained.parts import Losses
from laminar.shuffle.retained.read import Read

DECLARED_DEAD: Final = "its holder was declared dead"


class OpenReads:
    """An abandoned or failed read drops out. Only the event loop reports on holders."""

    def __init__(self) -> None:
        self._references: set[weakref.ref[Read]] = set()
        self.dead: Losses = {}
        """The processes that were declared dead, oldest first."""
        self.doubts: Losses = {}
        """These, and the holders that have lately failed. Reads prefer other copies."""

    def add(self, read: Read) -> None:
        self._references.add(weakref.ref(read, self._references.discard))

    def remove(self, read: Read) -> None:
        """Forget a read that has reached its end."""
        self._references.discard(weakref.ref(read))

    def __bool__(self) -> bool:
        return bool(self._references)

    def __iter__(self) -> Iterator[Read]:
        reads = (reference() for reference in self._references.copy())
        return (read for read in reads if read is not None and read.failure is None)

    def used_bytes(self) -> int:
        """The memory of the rows that are requested and not yet yielded."""
        used_bytes = 0
        for reference in self._references.copy():
            if (read := reference()) is None or read.failure is not None:
                self._references.discard(reference)
            else:
                used_bytes += read.reserved_bytes + read.delivered_bytes
        return used_bytes

    def leased_holders(self) -> set[Holder]:
        """The holders that the reads which still lack rows have asked to wait."""
        lacking = (
            read
            for read in self
            if read.later_parts or any(part.rows for part in read.parts.copy())
        )
        return {holder for read in lacking for holder in read.leased}

    def doubt(self, holder: Holder, *, is_doubtful: bool) -> None:
        """Record whether ``holder`` has failed an attempt, and let reads avoid it if they can."""
        if not is_doubtful:
            self.doubts.pop(holder, None)
        elif holder not in self.doubts:
            self.doubts = _latest(self.doubts | {holder: "it has failed"})
            for read in self:
                if read.copies and all(part.pieces for part in read.parts.copy()):
                    read.has_news = True
                    read.wake()

    def declare_dead(self, processes: Iterable[bytes]) -> None:
        """Count the outputs of these processes as lost, also in the reads that wait for them."""
        new: Losses = {token: DECLARED_DEAD for token in processes if token not in self.dead}
        self.dead, self.doubts = _latest(self.dead | new), _latest(self.doubts | new)
        for read in self:
            for part in read.parts.copy():
                part.lose(new)


def _latest(losses: Losses) -> Losses:
    return dict(list(losses.items())[-ABSENT_NODES_MAX:])
