"""Scheduler: assigns splits to readers until every row has reached the owner of its partition.

Invariant: for every split, each worker either has all its rows, is receiving them from exactly one
read, or is owed them. A lost worker is owed again everything that it had not checkpointed, and the
other workers are owed the rows of its reads that had not arrived. No rows are retained for
recovery: the input is read again.

A worker is a slot with a fixed set of partitions. A lost process is replaced in the same slot, so
the other workers keep their rows. Pure: the caller reports events and executes the returned orders,
in order for each worker.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from itertools import islice
from types import MappingProxyType
from typing import Final, TypeAlias

OUTSTANDING_READS: Final = 2
"""Reads assigned per reading thread: one in progress and one queued."""

LOSSES_MAX: Final = 3
"""The run fails after this many losses while reading the same split, or in the same slot without a
checkpoint in between."""

MACHINE_LOSSES_MAX: Final = 10
"""The limit for a slot if whole machines are lost, which says nothing about the input."""

Counts: TypeAlias = Mapping[int, int]
"""Rows by partition."""

Partly: TypeAlias = tuple[tuple[int, Counts], ...]
"""Reads in flight by number, each with the rows that a worker has received from it."""


@dataclass(frozen=True, slots=True)
class Read:
    """Send the rows of a split to the workers in ``to``."""

    number: int
    """Identifies the read; increases monotonically."""
    split: int
    to: tuple[int, ...]
    skip: Counts = field(default_factory=dict)
    """By partition: the number of leading rows of the split that were already delivered."""


@dataclass(frozen=True, slots=True)
class Replace:
    """Start a replacement process in this slot."""

    again: frozenset[int]
    """The splits that are read again because of the loss."""


@dataclass(frozen=True, slots=True)
class Forget:
    """Drop ``lost`` and report the rows received of its reads: :meth:`Scheduler.forgot`."""

    lost: int
    reads: int
    """All reads of the lost worker have numbers below this one."""


@dataclass(frozen=True, slots=True)
class Recall:
    """Reject further rows from ``reader``, which stops reading; reply as to :class:`Forget`."""

    reader: int
    reads: int
    """All reads of ``reader`` have numbers below this one."""


@dataclass(frozen=True, slots=True)
class Readmit:
    """Connect to the new incarnation of ``back``, and confirm: :meth:`Scheduler.readmitted`."""

    back: int
    incarnation: int
    address: str
    """The address at which the worker listens."""


@dataclass(frozen=True, slots=True)
class TakeCheckpoint:
    """Finish the current files, and write later rows to new ones."""


@dataclass(frozen=True, slots=True)
class Finish:
    """All rows have arrived: finish the files."""


@dataclass(frozen=True, slots=True)
class GiveUp:
    """Fail the run: the limit on losses is reached."""

    split: int | None
    """The split that each of the lost workers was reading, if that is the cause."""


Order: TypeAlias = tuple[
    int, Read | Replace | Forget | Recall | Readmit | TakeCheckpoint | Finish | GiveUp
]
"""The target worker and the command."""


@dataclass(slots=True)
class Received:
    """The rows that a worker has received."""

    whole: bytearray
    """For each split, whether the worker has all its rows."""
    partly: dict[int, dict[int, int]] = field(default_factory=dict)
    """For incomplete splits: the number of leading rows received, by partition."""

    def copy(self) -> Received:
        """A deep copy."""
        return Received(self.whole[:], {split: dict(of) for split, of in self.partly.items()})

    def add(self, split: int, counts: Counts) -> None:
        """Record more rows of an incomplete split."""
        of = self.partly.setdefault(split, {})
        for partition, rows in counts.items():
            of[partition] = of.get(partition, 0) + rows


class _State(Enum):
    ABSENT = auto()
    JOINING = auto()
    """Waiting for the other workers to readmit it."""
    PRESENT = auto()


@dataclass(slots=True)
class _SlotState:
    received: Received
    saved: Received
    """The part that is in finished files."""
    pending_checkpoint: Received | None = None
    checkpoint_requested: bool = False
    """Whether a checkpoint was requested and has not completed."""
    state: _State = _State.PRESENT
    reading: deque[Read] = field(default_factory=deque)
    """The worker's assigned reads that have not completed."""
    reads: int = 0
    """The number of completed reads."""
    straggles: bool = False
    """Whether the worker's reads were recalled; this incarnation is assigned no more."""
    awaits: set[int] = field(default_factory=set)
    """The workers that have yet to readmit this worker."""
    incarnation: int = 0
    """The latest incarnation that joined in this slot."""
    losses: int = 0
    machine_losses: int = 0
    """Losses in this slot since its last checkpoint."""
    finishing: bool = False
    finished: bool = False


class Scheduler:
    """Tracks ``splits`` and ``workers``; all workers but ``absent`` are initially present.

    For a resumed run, ``saved`` has the rows in each worker's finished files, and ``rows`` the
    known row counts of the splits. A worker executes up to ``threads`` reads at a time, in order.
    """

    def __init__(
        self,
        splits: int,
        workers: int,
        saved: Sequence[Received] = (),
        rows: Mapping[int, int] = MappingProxyType({}),
        absent: Iterable[int] = (),
        threads: int = 1,
    ) -> None:
        self._threads = threads
        checkpointed_workers = [to for to, progress in enumerate(saved) if 1 in progress.whole]
        saved = saved or [Received(bytearray(splits)) for _ in range(workers)]
        self._workers = [_SlotState(progress.copy(), progress) for progress in saved]
        for number in absent:
            self._workers[number].state = _State.ABSENT
        all_workers = frozenset(range(workers))
        same: dict[frozenset[int], frozenset[int]] = {}
        self._owed = [
            same.setdefault(owed, owed)
            for split in range(splits)
            for owed in [
                all_workers.difference(to for to in checkpointed_workers if saved[to].whole[split])
            ]
        ]
        """The workers owed each split. Sets are shared: one takes 32 KiB for 1,000 workers."""
        self._queue = deque(split for split in range(splits) if self._owed[split])
        """Each owed split is here once, or in ``_parked`` if no worker owed it is present."""
        self._parked: list[int] = []
        self._in_flight: dict[int, tuple[int, Read, set[int]]] = {}
        """By read number: the reader, the read, and the receivers that are still waiting."""
        self._recalled: set[int] = set()
        """The reads in flight that were recalled from their reader."""
        self.reads = 0
        """The number of reads issued so far, which is the number of the next one."""
        self._losses_by_split = [0] * splits
        """By split: the number of workers lost while reading it."""
        self.rows = dict(rows)
        """The row count of each split that was read completely."""

    @property
    def done(self) -> bool:
        """Whether all files are finished."""
        return all(worker.finished for worker in self._workers)

    def owes(self, split: int) -> bool:
        """Whether any worker is still owed rows of ``split``."""
        return bool(self._owed[split])

    def begin(self) -> list[Order]:
        """The first orders."""
        finishing = [order for by in self._present() for order in self._finish(by)]
        return [*self._assign(), *finishing]

    # -- rows -----------------------------------------------------------------------------

    def read(self, by: int, number: int) -> list[Order]:
        """Worker ``by`` has completed read ``number`` and sent all its rows."""
        worker = self._workers[by]
        worker.reading = deque(read for read in worker.reading if read.number != number)
        worker.reads += 1
        return list(self._assign())

    def received(self, by: int, whole: Mapping[int, int]) -> list[Order]:
        """Worker ``by`` has received these reads; ``whole`` has the total rows by read number."""
        received = self._workers[by].received
        for number, rows in whole.items():
            split = self._in_flight[number][1].split
            self.rows[split] = rows
            self._settle(number, by)
            received.whole[split] = True
            received.partly.pop(split, None)
        return list(self._finish(by))

    # -- stragglers -----------------------------------------------------------------------

    def reading(self, by: int) -> list[Read]:
        """The reads that worker ``by`` is executing."""
        return list(islice(self._workers[by].reading, self._threads))

    def recall(self, slow: int) -> list[Order]:
        """Reassign the reads of ``slow`` if another worker has an idle thread.

        The only worker that reads may take them again, in its own idle threads.
        """
        worker = self._workers[slow]
        others = [by for by in self._readers() if by != slow]
        if not worker.reading or all(
            len(self.reading(by)) == self._threads for by in others or [slow]
        ):
            return []
        worker.straggles = bool(others)
        worker.reading.clear()
        self._recalled |= {number for number, (by, *_) in self._in_flight.items() if by == slow}
        return [(by, Recall(slow, self.reads)) for by in self._live_workers()]

    # -- losses ---------------------------------------------------------------------------

    def lost(self, lost: int, *, with_machine: bool = False) -> list[Order]:
        """The process in slot ``lost`` has exited."""
        worker = self._workers[lost]
        worker.state, worker.losses = _State.ABSENT, worker.losses + (not with_machine)
        worker.machine_losses += with_machine
        for number in list(self._in_flight):
            self._settle(number, lost)
        again = {read.split for read in worker.reading}
        for suspect in () if with_machine else (read.split for read in self.reading(lost)):
            self._losses_by_split[suspect] += 1
            if self._losses_by_split[suspect] >= LOSSES_MAX:
                return [(lost, GiveUp(suspect))]
        if worker.losses >= LOSSES_MAX or worker.machine_losses >= MACHINE_LOSSES_MAX:
            return [(lost, GiveUp(None))]
        worker.reading.clear()
        if not worker.finished:
            had, worker.received = worker.received, worker.saved.copy()
            worker.pending_checkpoint = None
            worker.checkpoint_requested = worker.finishing = False
            for split, whole in enumerate(worker.received.whole):
                if not whole:
                    self._owe(split, lost)
                    if had.whole[split] or split in had.partly:
                        again.add(split)
        orders: list[Order] = [(by, Forget(lost, self.reads)) for by in self._live_workers()]
        if not self.done:
            orders.append((lost, Replace(frozenset(again))))
        for other in self._workers:
            other.awaits.discard(lost)
        return [*orders, *self._let_in()]

    def forgot(self, by: int, lost: int, reads: int, partly: Partly) -> list[Order]:
        """Of the pending reads of ``lost`` below ``reads``, ``by`` has received only ``partly``."""
        counts = dict(partly)
        missing = [
            (other, read.split)
            for other, (reader, read, waiting) in self._in_flight.items()
            if reader == lost and other < reads and by in waiting
        ]
        for other, split in missing:
            if other in counts:
                self._workers[by].received.add(split, counts[other])
            self._settle(other, by)
            self._owe(split, by)
        return list(self._assign())

    def joined(self, back: int, incarnation: int, address: str) -> list[Order]:
        """A new process, with a higher ``incarnation``, listens in slot ``back``.

        Any rows that it receives from the :attr:`reads` issued so far were meant for its
        predecessor.
        """
        worker = self._workers[back]
        worker.state, worker.incarnation, worker.straggles = _State.JOINING, incarnation, False
        worker.awaits = set(self._live_workers()) - {back}
        readmit = Readmit(back, incarnation, address)
        orders: list[Order] = [(by, readmit) for by in sorted(worker.awaits)]
        return [*orders, *self._let_in()]

    def readmitted(self, by: int, back: int, incarnation: int) -> list[Order]:
        """Worker ``by`` exchanges rows with the new incarnation of ``back``."""
        if self._workers[back].incarnation != incarnation:  # that incarnation was replaced too
            return []
        self._workers[back].awaits.discard(by)
        return list(self._let_in())

    # -- files ----------------------------------------------------------------------------

    def start_checkpoint(self) -> list[Order]:
        """Start a resume checkpoint."""
        orders: list[Order] = []
        for by in self._present():
            worker = self._workers[by]
            if not (worker.checkpoint_requested or worker.finishing):
                worker.checkpoint_requested = True
                orders.append((by, TakeCheckpoint()))
        return orders

    def checkpoint_started(self, by: int, partly: Partly) -> None:
        """Worker ``by`` is saving all rows received so far, including ``partly`` received reads."""
        worker = self._workers[by]
        worker.pending_checkpoint = worker.received.copy()
        for number, counts in partly:
            worker.pending_checkpoint.add(self._in_flight[number][1].split, counts)

    def checkpoint_completed(self, by: int) -> None:
        """Worker ``by`` has completed its checkpoint."""
        worker = self._workers[by]
        if worker.pending_checkpoint is not None:
            worker.saved, worker.pending_checkpoint = worker.pending_checkpoint, None
            worker.losses = worker.machine_losses = 0
        worker.checkpoint_requested = False

    def finished(self, by: int) -> None:
        """Worker ``by`` has finished all its files."""
        worker = self._workers[by]
        worker.saved, worker.pending_checkpoint = worker.received.copy(), None
        worker.finished, worker.checkpoint_requested = True, False

    @property
    def checkpoint_complete(self) -> bool:
        """Whether every requested checkpoint has completed."""
        return not any(worker.checkpoint_requested for worker in self._workers)

    @property
    def in_files(self) -> tuple[Received, ...]:
        """The rows in finished files, by worker."""
        return tuple(worker.saved for worker in self._workers)

    # -- decisions ------------------------------------------------------------------------

    def _present(self) -> list[int]:
        all_workers = enumerate(self._workers)
        return [number for number, worker in all_workers if worker.state is _State.PRESENT]

    def _live_workers(self) -> list[int]:
        all_workers = enumerate(self._workers)
        return [number for number, worker in all_workers if worker.state is not _State.ABSENT]

    def _readers(self) -> list[int]:
        return [by for by in self._present() if not self._workers[by].straggles]

    def _settle(self, number: int, by: int) -> None:
        """Record that worker ``by`` receives no more rows of read ``number``."""
        waiting = self._in_flight[number][2]
        waiting.discard(by)
        if not waiting:
            del self._in_flight[number]
            self._recalled.discard(number)

    def _owe(self, split: int, to: int) -> None:
        owed = self._owed[split]
        if not owed:
            self._queue.append(split)
        if to not in owed:  # others may share the set
            self._owed[split] = owed | {to}

    def _assign(self) -> Iterator[Order]:
        """Assign reads to keep all present workers busy."""
        if self._recalled:  # wait for all replies, so that one read serves every receiver
            return
        present = self._present()
        typical = sum(self._workers[by].reads for by in present) / max(1, len(present))
        for depth in range(1, OUTSTANDING_READS * self._threads + 1):
            for by in present:
                worker = self._workers[by]
                if worker.straggles or len(worker.reading) >= depth:
                    continue
                if depth > self._threads and worker.reads < typical / 2:
                    continue  # a read queued on a slow worker would delay the end of the job
                read = self._take(present, worker)
                if read is None and not self._queue:
                    return
                if read is None:
                    continue
                worker.reading.append(read)
                self._in_flight[read.number] = by, read, set(read.to)
                yield by, read

    def _take(self, present: Sequence[int], reader: _SlotState) -> Read | None:
        """A read of the next queued split, for the present workers that are owed it."""
        while self._queue:
            # Splits that were read together share the blame. Apart, only the cause fails the run.
            if self._is_suspect(self._queue[0]) and any(
                self._is_suspect(read.split) for read in reader.reading
            ):
                return None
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
                self.reads += 1
                return Read(self.reads - 1, split, to, skip)
        return None

    def _is_suspect(self, split: int) -> bool:
        return self._losses_by_split[split] >= LOSSES_MAX - 1

    def _let_in(self) -> Iterator[Order]:
        """Mark joining workers as present once all others have readmitted them."""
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
        has_all_rows = 0 not in worker.received.whole
        if worker.state is _State.PRESENT and has_all_rows and not worker.finishing:
            worker.finishing = True
            yield by, Finish()
