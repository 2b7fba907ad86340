"""Slot table of keyed state: rows that are updated in place and can roll back to a snapshot.

A slot's old value goes to an undo log on its first change after a snapshot. The cost of a snapshot
is thus proportional to the changes since the previous one, and that of a rollback to the changes
undone.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import chain
from typing import Any, Final

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

from laminar.state.columns import Column, Flags, Frozen, column_of, resized
from laminar.state.index import Hashes, Slots

_UNCHANGED: Final = 0
_CHANGED: Final = 1
_NEW: Final = 2  # its key was inserted after the last snapshot
_CAPACITY_MIN: Final = 1024
_BLOCK_SLOTS: Final = 65_536  # small enough for intermediate arrays to stay in the CPU cache
_SLOT_BYTES: Final = 10  # its hash and two flags

Removed = tuple[Slots, Hashes, Sequence[Frozen]]
Changed = tuple[Slots, Sequence[Frozen]]


@dataclass(slots=True)
class Undo:
    """The undo log of the changes between two consecutive snapshots."""

    new: Slots = field(default_factory=lambda: np.zeros(0, np.int64))
    removed: list[Removed] = field(default_factory=list)
    """Slots, and the hashes and keys that they had."""
    changed: list[Changed] = field(default_factory=list)
    """Slots and their previous values; a repeated slot has the same value each time."""

    @property
    def rows(self) -> int:
        """The number of rows retained."""
        return sum(len(slots) for slots, *_ in (*self.removed, *self.changed))


class SlotTable:
    """Rows addressed by slot. The first ``keys`` columns form the key."""

    def __init__(self, kinds: Sequence[pa.DataType], keys: int) -> None:
        columns = [column_of(kind) for kind in kinds]
        self.keys, self.values = columns[:keys], columns[keys:]
        self.undos: list[Undo] = []
        """One undo log for each snapshot that the table can roll back to."""
        self._live: Flags = np.zeros(0, np.bool_)
        self._hashes: Hashes = np.zeros(0, np.uint64)
        self._marks: npt.NDArray[np.uint8] = np.zeros(0, np.uint8)
        self._count = 0  # number of slots ever used
        self._free: list[Slots] = []
        self._free_count = 0

    def __len__(self) -> int:
        return self._count - self._free_count

    def __iter__(self) -> Iterator[Column]:
        return chain(self.keys, self.values)

    def hashes(self, slots: Slots) -> Hashes:
        """The hashes of the keys in ``slots``."""
        return self._hashes.take(slots)

    def slots(self) -> Slots:
        """The slots of all rows."""
        return np.flatnonzero(self._live[: self._count])

    def live_blocks(self) -> Iterator[tuple[Hashes, Slots]]:
        """The hashes and slots of all rows, in small blocks."""
        for start in range(0, self._count, _BLOCK_SLOTS):
            slots = start + np.flatnonzero(self._live[start : start + _BLOCK_SLOTS])
            yield self._hashes.take(slots), slots

    @property
    def row_bytes(self) -> int:
        """The size of the cells of one row."""
        return sum(column.cell_bytes for column in self)

    @property
    def nbytes(self) -> int:
        """The memory in use; unused capacity is not resident."""
        outside = sum(column.outside_bytes for column in self)
        return self._count * (self.row_bytes + _SLOT_BYTES) + outside

    def growth_bytes(self, more: int) -> int:
        """The temporary memory for adding ``more`` rows: columns are enlarged one at a time."""
        if self._count + more - self._free_count <= len(self._live):
            return 0
        return self._count * max(8, *(column.cell_bytes for column in self))

    def select(self, names: Sequence[str], predicate: pc.Expression) -> Slots:
        """The slots of the rows that match ``predicate``; ``names`` are the column names.

        It scans whole columns, but only those that the predicate references.
        """
        # Imported lazily: it doubles the import time, and only some operators need it.
        from pyarrow.acero import Declaration, ProjectNodeOptions, TableSourceNodeOptions

        text, named = str(predicate), [*zip(names, self, strict=True)]
        if "FieldPath(" not in text:  # a FieldPath references a column by position
            named = [(name, column) for name, column in named if name in text] or named[:1]
        columns = [column.first(self._count) for _, column in named]
        table = pa.table(columns, names=[name for name, _ in named])
        steps = [
            Declaration("table_source", TableSourceNodeOptions(table)),
            Declaration("project", ProjectNodeOptions([predicate], ["true"])),
        ]
        true: Any = Declaration.from_sequence(steps).to_table(use_threads=False)["true"]
        flags = true.combine_chunks().fill_null(False).to_numpy(zero_copy_only=False)
        return np.flatnonzero(flags & self._live[: self._count])

    def add(self, hashes: Hashes, keys: Sequence[pa.Array[Any]]) -> Slots:
        """Allocate slots for these keys; their values are undefined."""
        slots = self._take(len(hashes))
        self._live[slots] = True
        self._hashes[slots] = hashes
        for column, array in zip(self.keys, keys, strict=True):
            column.set(slots, array)
        if self.undos:
            self._marks[slots] = _NEW
        return slots

    def set(self, slots: Slots, values: Sequence[pa.Array[Any]]) -> None:
        """Update the values in ``slots``. If a slot is repeated, its last values win."""
        self._keep(slots)
        for column, array in zip(self.values, values, strict=True):
            column.set(slots, array)
        self._compact()

    def remove(self, slots: Slots) -> None:
        """Free these slots, which must be distinct."""
        self._keep(slots)
        if self.undos:
            known = slots[self._marks.take(slots) == _CHANGED]
            keys = [column.frozen(known) for column in self.keys]
            self.undos[-1].removed.append((known, self._hashes.take(known), keys))
        self._live[slots] = False
        self._free.append(slots)
        self._free_count += len(slots)
        self._compact()

    def begin(self) -> tuple[Slots, list[Removed]]:
        """Start a new undo log, and return the changes since the last call.

        These are the slots of changed rows and the removed keys. A removed key may have existed
        only in between, or may have been inserted again.
        """
        if not self.undos:
            self.start_undo()
            return self.slots(), []
        touched = np.flatnonzero(self._marks[: self._count] != _UNCHANGED)  # fastest on booleans
        undo = self.undos[-1]
        undo.new = touched[self._marks.take(touched) == _NEW]
        self._marks[touched] = _UNCHANGED
        self.undos.append(Undo())
        return touched[self._live.take(touched)], undo.removed

    def start_undo(self) -> None:
        """Count all rows as unchanged, and start the first undo log."""
        self.undos = [Undo()]
        self._marks[: self._count] = _UNCHANGED

    def go_back(self, captures: int) -> None:
        """Roll back the last ``captures`` undo logs (see :meth:`begin`), and start a new one."""
        self.undos[-1].new = np.flatnonzero(self._marks[: self._count] == _NEW)
        for _ in range(captures):
            undo = self.undos.pop()
            self._live[undo.new] = False
            for slots, hashes, keys in reversed(undo.removed):
                self._live[slots] = True
                self._hashes[slots] = hashes
                for column, frozen in zip(self.keys, keys, strict=True):
                    column.set(slots, frozen())
            for slots, values in undo.changed:
                for column, frozen in zip(self.values, values, strict=True):
                    column.set(slots, frozen())
        self.undos.append(Undo())
        self._marks[: self._count] = _UNCHANGED
        self._free = [np.flatnonzero(~self._live[: self._count])]
        self._free_count = len(self._free[0])
        self._compact()

    def _keep(self, slots: Slots) -> None:
        """Save the values in ``slots`` to the undo log before their first change."""
        if not self.undos:
            return
        unchanged = slots[self._marks.take(slots) == _UNCHANGED]
        if len(unchanged):
            self._marks[unchanged] = _CHANGED
            values = [column.frozen(unchanged) for column in self.values]
            self.undos[-1].changed.append((unchanged, values))

    def _take(self, count: int) -> Slots:
        """Allocate ``count`` slots, reusing freed ones first."""
        taken = [np.zeros(0, np.int64)]
        while count and self._free:
            slots = self._free.pop()
            taken.append(slots[:count])
            if len(slots) > count:
                self._free.append(slots[count:])
            count -= len(taken[-1])
            self._free_count -= len(taken[-1])
        if count:
            self._reserve(count)
            taken.append(np.arange(self._count, self._count + count))
            self._count += count
        return np.concatenate(taken)

    def _reserve(self, more: int) -> None:
        """Reserve capacity for ``more`` additional slots."""
        if self._count + more <= len(self._live):
            return
        capacity = max(_CAPACITY_MIN, 2 * len(self._live), self._count + more)
        self._live = resized(self._live, capacity)
        self._hashes = resized(self._hashes, capacity)
        self._marks = resized(self._marks, capacity)
        for column in self:
            column.resize(capacity)

    def _compact(self) -> None:
        loose = [column for column in self if column.is_loose(len(self))]
        if loose:
            slots = self.slots()
            for column in loose:
                column.compact(slots)
