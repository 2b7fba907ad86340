"""Scheduler: who reads which split for whom, until every row is with the worker of its partition.

Invariant: of every split, each worker has all rows, or is being sent them by one read, or is owed
them. What a lost worker had, but for what it had saved, is owed to it again; and what it was
sending is owed to the others, but for the rows that had arrived. Nothing is kept for that while
all goes well: the input is read again.

A worker is a place with partitions of its own. A process that is lost is replaced by another one
in the same place, so that the others go on with what they have. Pure: the caller tells what
happened, and carries out the orders that come back, those for one worker in their order.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from types import MappingProxyType
from typing import Final, TypeAlias

OUTSTANDING_READS: Final = 2
"""Reads that a worker knows of: one to do, one to go on with when that is done."""

LOSSES_MAX: Final = 3
"""The run ends with this loss of a worker that reads the same split, or in the same place without
having saved anything since."""

Counts: TypeAlias = Mapping[int, int]
"""Rows by partition."""


@dataclass(frozen=True, slots=True)
class Read:
    """Send the rows of a split to the workers in ``to``."""

    number: int
    """Of this read; they grow."""
    split: int
    to: tuple[int, ...]
    skip: Counts = field(default_factory=dict)
    """So many of each partition, the first ones in the split, are there already."""


@dataclass(frozen=True, slots=True)
class Replace:
    """Start another process in this place."""

    again: int
    """How many splits are read again for its loss."""


@dataclass(frozen=True, slots=True)
class Forget:
    """Do without ``lost``, and tell how far its last read got: :meth:`Scheduler.forgot`."""

    lost: int
    reads: int
    """Its reads all have lower numbers."""


@dataclass(frozen=True, slots=True)
class Recall:
    """Take no more rows of ``reader``, who stops reading; answer as to :class:`Forget`."""

    reader: int
    reads: int
    """Its reads all have lower numbers."""


@dataclass(frozen=True, slots=True)
class Readmit:
    """Take part with the new process of ``back``, and tell: :meth:`Scheduler.readmitted`."""

    back: int
    life: int
    address: str
    """Where it listens."""


@dataclass(frozen=True, slots=True)
class Save:
    """Finish the files of what is there, and go on with others."""


@dataclass(frozen=True, slots=True)
class Finish:
    """All rows are there: finish the files."""


@dataclass(frozen=True, slots=True)
class GiveUp:
    """This worker was lost once too often."""

    split: int | None
    """What others were reading, too, when they were lost."""


Order: TypeAlias = tuple[int, Read | Replace | Forget | Recall | Readmit | Save | Finish | GiveUp]
"""For which worker, and what."""


@dataclass(slots=True)
class Received:
    """What a worker has."""

    whole: bytearray
    """For each split, whether it is all that."""
    partly: dict[int, dict[int, int]] = field(default_factory=dict)
    """Of other splits, the rows by partition: the first ones in the split."""

    def copy(self) -> Received:
        """Another one that does not change with this."""
        return Received(self.whole[:], {split: dict(of) for split, of in self.partly.items()})

    def add(self, split: int, counts: Counts) -> None:
        """More rows of a split have arrived."""
        of = self.partly.setdefault(split, {})
        for partition, rows in counts.items():
            of[partition] = of.get(partition, 0) + rows


class _State(Enum):
    ABSENT = auto()
    JOINING = auto()
    """Not all others have readmitted it."""
    PRESENT = auto()


@dataclass(slots=True)
class _Worker:
    received: Received
    saved: Received
    """The part that is in finished files."""
    saving: Received | None = None
    asked: bool = False
    """Whether it has been told to save, and has not."""
    state: _State = _State.PRESENT
    reading: deque[Read] = field(default_factory=deque)
    """What it has been told to read and has not yet."""
    reads: int = 0
    """How many it has read."""
    straggles: bool = False
    """Whether its reads were recalled: this process gets no others."""
    awaits: set[int] = field(default_factory=set)
    """Who has to readmit it."""
    life: int = 0
    """Of the last process that joined in this place."""
    losses: int = 0
    """Since it last saved something."""
    finishing: bool = False
    finished: bool = False


class Scheduler:
    """The state of ``splits`` and of ``workers``, who are all there at first but for ``absent``.

    ``saved`` is what an earlier run has left of each worker's partitions, and ``rows`` what it
    knew of the splits.
    """

    def __init__(
        self,
        splits: int,
        workers: int,
        saved: Sequence[Received] = (),
        rows: Mapping[int, int] = MappingProxyType({}),
        absent: Iterable[int] = (),
    ) -> None:
        savers = [to for to, one in enumerate(saved) if 1 in one.whole]
        saved = saved or [Received(bytearray(splits)) for _ in range(workers)]
        self._workers = [_Worker(one.copy(), one) for one in saved]
        for number in absent:
            self._workers[number].state = _State.ABSENT
        everybody = frozenset(range(workers))
        same: dict[frozenset[int], frozenset[int]] = {}
        self._owed = [
            same.setdefault(owed, owed)
            for split in range(splits)
            for owed in [everybody.difference(to for to in savers if saved[to].whole[split])]
        ]
        """To whom, for each split. Most share one set: with a thousand workers it has 32 KiB."""
        self._queue = deque(split for split in range(splits) if self._owed[split])
        """What is owed to somebody is in here once, or in the next one if none of them is there."""
        self._parked: list[int] = []
        self._reads: dict[int, tuple[int, Read, set[int]]] = {}
        """By number: who reads, what, and who does not have it yet."""
        self._recalled: set[int] = set()
        """Those of them that were taken from their reader."""
        self._next = 0
        self._blame = [0] * splits
        """How many workers were lost while they read a split."""
        self.rows = dict(rows)
        """Of each split that was read to its end."""

    @property
    def done(self) -> bool:
        """Whether all files are finished."""
        return all(worker.finished for worker in self._workers)

    @property
    def reads(self) -> int:
        """How many reads there were. What begins later has this number, or a higher one."""
        return self._next

    def owes(self, split: int) -> bool:
        """Whether a split has yet to be read for anybody."""
        return bool(self._owed[split])

    def begin(self) -> list[Order]:
        """The first orders."""
        finishing = [order for by in self._present() for order in self._finish(by)]
        return [*self._assign(), *finishing]

    # -- rows -----------------------------------------------------------------------------

    def read(self, by: int, number: int) -> list[Order]:
        """Worker ``by`` has read that split, and sent all of it."""
        worker = self._workers[by]
        worker.reading = deque(read for read in worker.reading if read.number != number)
        worker.reads += 1
        return list(self._assign())

    def received(self, by: int, whole: Mapping[int, int]) -> list[Order]:
        """Worker ``by`` has all of these reads; by number, the rows of each for all workers."""
        received = self._workers[by].received
        for number, rows in whole.items():
            split = self._reads[number][1].split
            self.rows[split] = rows
            self._settle(number, by)
            received.whole[split] = True
            received.partly.pop(split, None)
        return list(self._finish(by))

    # -- stragglers -----------------------------------------------------------------------

    def reading(self, by: int) -> Read | None:
        """What worker ``by`` is at."""
        return next(iter(self._workers[by].reading), None)

    def recall(self, slow: int) -> list[Order]:
        """Give the reads of worker ``slow`` to others, if any of them has nothing to read."""
        worker = self._workers[slow]
        if not worker.reading or all(self._workers[by].reading for by in self._readers()):
            return []
        worker.straggles = True
        worker.reading.clear()
        self._recalled |= {number for number, (by, *_) in self._reads.items() if by == slow}
        return [(by, Recall(slow, self._next)) for by in self._living()]

    # -- losses ---------------------------------------------------------------------------

    def lost(self, lost: int) -> list[Order]:
        """The process in this place has ended."""
        worker = self._workers[lost]
        worker.state, worker.losses = _State.ABSENT, worker.losses + 1
        for number in list(self._reads):
            self._settle(number, lost)
        again = {read.split for read in worker.reading}
        if worker.reading:
            suspect = worker.reading[0].split
            self._blame[suspect] += 1
            if self._blame[suspect] >= LOSSES_MAX:
                return [(lost, GiveUp(suspect))]
        if worker.losses >= LOSSES_MAX:
            return [(lost, GiveUp(None))]
        worker.reading.clear()
        if not worker.finished:
            had, worker.received = worker.received, worker.saved.copy()
            worker.saving, worker.asked, worker.finishing = None, False, False
            for split, whole in enumerate(worker.received.whole):
                if not whole:
                    self._owe(split, lost)
                    if had.whole[split] or split in had.partly:
                        again.add(split)
        orders: list[Order] = [(by, Forget(lost, self._next)) for by in self._living()]
        if not self.done:
            orders.append((lost, Replace(len(again))))
        for other in self._workers:
            other.awaits.discard(lost)
        return [*orders, *self._let_in()]

    def forgot(self, by: int, lost: int, number: int | None, counts: Counts) -> list[Order]:
        """Of the reads of ``lost``, ``by`` has ``counts`` of ``number``, and nothing of others."""
        missing = [
            (other, read.split)
            for other, (reader, read, waiting) in self._reads.items()
            if reader == lost and by in waiting
        ]
        for other, split in missing:
            if other == number:
                self._workers[by].received.add(split, counts)
            self._settle(other, by)
            self._owe(split, by)
        return list(self._assign())

    def joined(self, back: int, life: int, address: str) -> list[Order]:
        """There is another process in this place, and it listens. ``life`` grows with each one.

        What it may get of the :attr:`reads` until now was for the process before.
        """
        worker = self._workers[back]
        worker.state, worker.life, worker.straggles = _State.JOINING, life, False
        worker.awaits = set(self._living()) - {back}
        readmit = Readmit(back, life, address)
        orders: list[Order] = [(by, readmit) for by in sorted(worker.awaits)]
        return [*orders, *self._let_in()]

    def readmitted(self, by: int, back: int, life: int) -> list[Order]:
        """Worker ``by`` sends to the new process of ``back`` again, and takes what that sends."""
        if self._workers[back].life != life:  # and lost again
            return []
        self._workers[back].awaits.discard(by)
        return list(self._let_in())

    # -- files ----------------------------------------------------------------------------

    def save(self) -> list[Order]:
        """It is time to have something to resume from."""
        orders: list[Order] = []
        for by in self._present():
            worker = self._workers[by]
            if not (worker.asked or worker.finishing):
                worker.asked = True
                orders.append((by, Save()))
        return orders

    def saving(self, by: int, partly: Iterable[tuple[int, Counts]]) -> None:
        """Worker ``by`` finishes the files of what it has now: also ``partly``, of some reads."""
        worker = self._workers[by]
        worker.saving = worker.received.copy()
        for number, counts in partly:
            worker.saving.add(self._reads[number][1].split, counts)

    def saved(self, by: int) -> None:
        """Those files are finished."""
        worker = self._workers[by]
        if worker.saving is not None:
            worker.saved, worker.saving, worker.losses = worker.saving, None, 0
        worker.asked = False

    def finished(self, by: int) -> None:
        """Worker ``by`` has finished all its files."""
        worker = self._workers[by]
        worker.saved, worker.saving = worker.received.copy(), None
        worker.finished, worker.asked = True, False

    @property
    def all_saved(self) -> bool:
        """Whether nobody has been told to save who has not."""
        return not any(worker.asked for worker in self._workers)

    @property
    def in_files(self) -> tuple[Received, ...]:
        """What is in finished files, by worker."""
        return tuple(worker.saved for worker in self._workers)

    # -- decisions ------------------------------------------------------------------------

    def _present(self) -> list[int]:
        everybody = enumerate(self._workers)
        return [number for number, worker in everybody if worker.state is _State.PRESENT]

    def _living(self) -> list[int]:
        everybody = enumerate(self._workers)
        return [number for number, worker in everybody if worker.state is not _State.ABSENT]

    def _readers(self) -> list[int]:
        return [by for by in self._present() if not self._workers[by].straggles]

    def _settle(self, number: int, by: int) -> None:
        """Nothing more of a read gets to worker ``by``."""
        waiting = self._reads[number][2]
        waiting.discard(by)
        if not waiting:
            del self._reads[number]
            self._recalled.discard(number)

    def _owe(self, split: int, to: int) -> None:
        owed = self._owed[split]
        if not owed:
            self._queue.append(split)
        if to not in owed:  # others may share the set
            self._owed[split] = owed | {to}

    def _assign(self) -> Iterator[Order]:
        """Keep all who are present reading."""
        if self._recalled:  # until all have answered: then one read does for all of them
            return
        present = self._present()
        typical = sum(self._workers[by].reads for by in present) / max(1, len(present))
        for depth in range(1, OUTSTANDING_READS + 1):
            for by in present:
                worker = self._workers[by]
                if worker.straggles or len(worker.reading) >= depth:
                    continue
                if depth > 1 and worker.reads < typical / 2:
                    continue  # in the end the others would wait for what it has not begun
                read = self._take(present)
                if read is None:
                    return
                worker.reading.append(read)
                self._reads[read.number] = by, read, set(read.to)
                yield by, read

    def _take(self, present: Sequence[int]) -> Read | None:
        """The next split for all who are present and owed it."""
        while self._queue:
            split = self._queue.popleft()
            owed = self._owed[split]
            to = tuple(number for number in present if number in owed)
            self._owed[split] = owed.difference(to)
            if self._owed[split]:
                self._parked.append(split)
            if to:
                skip: dict[int, int] = {}
                for number in to:
                    skip |= self._workers[number].received.partly.get(split, {})
                self._next += 1
                return Read(self._next - 1, split, to, skip)
        return None

    def _let_in(self) -> Iterator[Order]:
        """Whoever joins, and waits for nobody to readmit it, is present."""
        for number, worker in enumerate(self._workers):
            if worker.state is _State.JOINING and not worker.awaits:
                worker.state = _State.PRESENT
                self._queue.extend(self._parked)
                self._parked.clear()
                yield from self._finish(number)
        yield from self._assign()

    def _finish(self, by: int) -> Iterator[Order]:
        """Have a worker finish if it has all rows."""
        worker = self._workers[by]
        if (
            worker.state is _State.PRESENT
            and not worker.finishing
            and 0 not in worker.received.whole
        ):
            worker.finishing = True
            yield by, Finish()
