"""Limits on the fields of JSON rows.

Every field at every depth becomes a column with a value for each row, so objects whose keys are
data, such as ids, take memory and time out of proportion to the size of the file.

Invariant: fields are refused only if there are more than :func:`always_accepted` and their
estimated memory exceeds that of a worker. The costs are peaks measured in shuffles to Parquet.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from typing import Any, Final

import numpy as np
import pyarrow as pa

from laminar.errors import InputError
from laminar.io.memory_budget import FIXED_PART_BYTES, LIBRARY_BYTES, MIB
from laminar.io.nested import FieldPath, paths_of
from laminar.io.read.text.json_blocks import blocks_of, is_too_deep
from laminar.io.read.text.json_parser import VERBATIM, objects_in
from laminar.io.read.text.records import TextFile
from laminar.support.option_names import spell, spell_select

FIELDS_ACCEPTED: Final = 100_000
SPARSE_FIELDS_ACCEPTED: Final = 3_000
"""How many more fields than the widest row has are accepted with any memory limit."""

FIELD_BYTES: Final = 8 << 10
"""Schemas, arrays and the column writer of one field."""
ROW_CELL_BYTES: Final = 4
ROWS_HELD_MAX: Final = 12_288
"""A field costs more with each row, until rows are written as fast as they are read."""
RECORD_CELL_BYTES: Final = 18
"""For each field and each object of a list: a record is parsed and written as a whole."""
SPARE_BYTES: Final = FIXED_PART_BYTES - LIBRARY_BYTES
"""The part of a worker's fixed memory that its libraries leave free."""

SPARSE_NOTE: Final = (
    "the JSON objects have thousands of sparse fields, which is slow because each row gets a value "
    "for each: if the keys are data, write them as a list of key and value objects, or select "
    "fewer columns"
)

CELLS_MAX: Final = 4_000_000
"""Text is parsed in parts for which objects times fields is at most this."""


class TooManyFieldsError(Exception):
    """There are too many fields to parse them without an estimate of their memory."""


def count(text: bytes, mark: str) -> int:
    """An upper bound on the number of objects for ``{``, and of fields for ``:``."""
    return int(np.count_nonzero(np.frombuffer(text, np.uint8) == ord(mark)))


def always_accepted(widest: int) -> int:
    """How many fields need no estimate if one row has ``widest``."""
    return min(FIELDS_ACCEPTED, widest + SPARSE_FIELDS_ACCEPTED)


@dataclass(slots=True)
class FieldCounts:
    """The fields of rows, counted in memory linear in their number."""

    paths: set[FieldPath] = field(default_factory=set)
    rows: int = 0
    widest: int = 0
    """The most fields in one row; of a list, only the widest item counts."""
    items: Counter[FieldPath] = field(default_factory=Counter)
    """For each path, the most objects that one row has there."""

    def add(self, text: bytes, is_wanted: Callable[[str], bool] = lambda _: True) -> None:
        """Count the objects in ``text``. Raises ``ValueError`` if it has anything else."""
        objects: Counter[FieldPath] = Counter()

        def width(path: FieldPath, value: Any) -> int:
            self.paths.add(path)
            if isinstance(value, dict):
                objects[path] += 1
                self.items[path] = max(self.items[path], objects[path])
                return 1 + sum(width((*path, name), item) for name, item in value.items())
            items = value if isinstance(value, list) else ()
            return 1 + max((width((*path, "element"), item) for item in items), default=0)

        for row, _ in objects_in(text.decode(), VERBATIM):
            objects.clear()
            own = sum(width((name,), row[name]) for name in filter(is_wanted, row))
            self.rows, self.widest = self.rows + 1, max(self.widest, own)

    @property
    def needs_estimate(self) -> bool:
        """Whether there are more fields than are always accepted."""
        return len(self.paths) > always_accepted(self.widest)

    def check(self, place: str, memory_limit_bytes: int) -> None:
        """Raise :class:`~laminar.errors.InputError` if the fields do not fit a worker's memory."""
        if not self.needs_estimate:
            return
        in_rows = ROW_CELL_BYTES * min(self.rows, ROWS_HELD_MAX)
        cells = (max(in_rows, RECORD_CELL_BYTES * self.items[path[:-1]]) for path in self.paths)
        needed = FIELD_BYTES * len(self.paths) + sum(cells) - SPARE_BYTES
        if needed <= memory_limit_bytes:
            return
        sizes = Counter(path[0] for path in self.paths)
        ((column, size),) = sizes.most_common(1)
        where, remedy = f"most in column {column!r}", f"omit that column with {spell_select()}"
        if size < len(sizes):
            where, remedy = (
                "most at the top level",
                f"name the columns to read with {spell_select()}",
            )
        raise InputError(
            f"{place}: the objects have at least {len(self.paths):,} distinct fields, {where}, "
            f"which exceed the memory limit of {memory_limit_bytes // MIB:,} MiB: if the keys are "
            f"data, write them as a list of key and value objects or as a string, or {remedy}, or "
            f"give a batch job {spell('--memory-limit')} {-(-needed // MIB)}MiB or more"
        )


def check_file(file: TextFile, is_wanted: Callable[[str], bool]) -> None:
    """Apply the limit to a whole file, which is much faster than to infer its types.

    Raises :class:`~laminar.errors.InputError` at the first block that exceeds it.
    """
    counts = FieldCounts()
    for block in blocks_of(replace(file, on_bad_row=lambda *_: None), None):
        records, is_deep = block.records(), is_too_deep(block.text)
        for record in records:
            try:
                if not (is_deep and is_too_deep(record.text)):
                    counts.add(record.text, is_wanted)
            except (ValueError, RecursionError):
                continue  # the reader reports bad rows, when it reaches them
        if records:
            counts.check(f"{file.name}: up to line {records[-1].line:,}", file.memory_limit_bytes)


def check_files(
    files: Iterable[tuple[str, pa.Schema, int]], memory_limit_bytes: int
) -> tuple[str, ...]:
    """Apply the limit to all files together, given their names, schemas and rows; returns notes.

    Raises :class:`~laminar.errors.InputError`.
    """
    counts, previous = FieldCounts(), None
    for name, schema, rows in files:
        counts.rows += rows
        if schema != previous:
            own, previous = paths_of(schema), schema
            counts.paths |= own
            counts.widest = max(counts.widest, len(own))
            counts.check(f"{name} and the files before it", memory_limit_bytes)
    return (SPARSE_NOTE,) if counts.needs_estimate else ()
