"""Measures the rows of a task's input files, and lowers the task's batch size for wide ones.

The planner cannot know the size of a ``string_agg``, or that one row in a million has an image.
The parts of a Parquet file that may hide a wide value are read before DataFusion scans it.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median_low
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from laminar.arrow.row_sizes import byte_offsets, longest_value, row_sizes
from laminar.io.memory_budget import MIB
from laminar.io.nested import leaves
from laminar.io.read.file_facts import READ_ERRORS
from laminar.io.read.parquet.batch_sizes import BatchSizer, sized_batches
from laminar.io.read.parquet.footer import chunk_start
from laminar.io.read.parquet.pages import scan_pages
from laminar.io.schema import physical_type
from laminar.query.memory import BATCH_EXCESS_MAX, WIDE_ROW_BYTES, Memory, has_fixed_size
from laminar.query.plan import columns, properties, scans
from laminar.query.plan import operators as ops
from laminar.query.plan.expressions import as_column
from laminar.query.plan.fields import Kind
from laminar.query.plan.repeats import may_be_wide, repeated_columns

_STRIDE_ROWS: Final = 32
"""Single rows are measured only if a run of this many could hold a wide one."""

_OUTLIER_BYTES_MIN: Final = BATCH_EXCESS_MAX * WIDE_ROW_BYTES
_SAMPLED_KEYS: Final = 16_384
_UNNOTICED_BYTES: Final = 32 << 10
"""A value that enlarges its page by less than this may be overlooked."""
_USUAL_PAGE_BYTES_MAX: Final = 5 * MIB // 4


@dataclass(slots=True)
class RowWidths:
    """The sizes of the rows of some input files. Narrow rows may be omitted."""

    fetched: dict[str, Path | pa.Table] = field(default_factory=dict)
    """The rows of earlier stages, or the files with them, by their names in the plan."""
    measures_values: bool = True
    """Whether the plan can repeat a value. Otherwise only the sizes of whole rows matter."""
    unread: list[tuple[Path, range | None, tuple[str, ...]]] = field(default_factory=list)
    """The Parquet files that DataFusion will scan, with the byte range and the columns of each."""
    mean_bytes: float = 0
    """The largest mean of one file."""
    widest_bytes: int = 0
    outlier_bytes: int = 0
    """The total size of the wide rows."""
    _widest_values: Counter[str] = field(default_factory=Counter)

    def observe(self, batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        """Measure the batches of one file, and yield them unchanged."""
        rows = size_bytes = 0
        for batch in batches:
            rows += len(batch)
            if len(batch) and batch.get_total_buffer_size() >= _OUTLIER_BYTES_MIN:
                size_bytes += self._measure(batch)
            if self.measures_values:
                self._measure_values(batch)
            yield batch
        self.mean_bytes = max(self.mean_bytes, size_bytes / max(1, rows))

    def _measure(self, batch: pa.RecordBatch) -> int:
        size_bytes = batch.get_total_buffer_size()
        if size_bytes * _STRIDE_ROWS < _OUTLIER_BYTES_MIN * len(batch):
            bounds = np.append(np.arange(0, len(batch), _STRIDE_ROWS), len(batch))
            sizes = np.diff(byte_offsets(batch.columns, bounds))
            if sizes.max() < _OUTLIER_BYTES_MIN:
                return int(sizes.sum())
        sizes = row_sizes(batch)
        self.widest_bytes = max(self.widest_bytes, int(sizes.max()))
        self.outlier_bytes += int(sizes[sizes >= _OUTLIER_BYTES_MIN].sum())
        return int(sizes.sum())

    def _measure_values(self, batch: pa.RecordBatch) -> None:
        for name, column in zip(batch.schema.names, batch.columns, strict=True):
            size = longest_value(column)
            if size >= WIDE_ROW_BYTES and size > self._widest_values[name]:
                self._widest_values[name] = size

    def repeated_scans(self, plan: ops.Plan) -> set[str]:
        """The scanned columns of variable size that a join or ``unnest`` may repeat."""
        names = set()
        if ops.contains(plan, *ops.JOINS, Kind.UNNEST):
            for scan in ops.walk_operators(plan):
                if scan.kind in ops.FILE_SCANS:
                    wide = {name for name, kind in columns.file_columns(scan) if may_be_wide(kind)}
                    names |= wide.intersection(scans.scanned_columns(scan))
        return repeated_columns(plan, names, self._has_frequent_key)

    def measure_scans(self, names: set[str]) -> None:
        """Find the widest values of some columns of the ``unread`` files."""
        for path, offsets, scanned in self.unread:
            if wanted := names.intersection(scanned):
                for batch in _uneven_batches(path, offsets, wanted):
                    self._measure_values(batch)

    def batch_rows(self, planned_rows: int, plan: ops.Plan, memory: Memory) -> int:
        """Return ``planned_rows``, unless such batches of ``plan`` would be much too large."""
        repeated = repeated_columns(plan, set(self._widest_values), self._has_frequent_key)
        widest_bytes = sum(self._widest_values[name] for name in repeated)
        batch_bytes_max = BATCH_EXCESS_MAX * memory.batch_bytes
        if self.outlier_bytes > batch_bytes_max:
            widest_bytes = max(widest_bytes, self.widest_bytes)
        rows = memory.fit_batch_rows(planned_rows, self.mean_bytes)
        rows = max(1, min(rows, batch_bytes_max // max(1, widest_bytes)))
        return rows if 2 * rows <= planned_rows else planned_rows

    def _has_frequent_key(self, join: ops.Operator, side: int) -> bool:
        """Whether a row of the other side may have many partners. Only fetched rows can tell."""
        rows = join.inputs[side]
        names = self.fetched.keys() & rows.files if isinstance(rows, ops.Read) else ()
        if len(names) != 1:
            return True
        [name] = names
        table = self.fetched[name]
        if isinstance(table, Path):
            with pa.memory_map(str(table)) as file:  # the table keeps the mapping
                table = pa.ipc.open_file(file).read_all()
        keys = filter(None, map(as_column, properties.join_keys(join, side)))
        are_frequent = (_has_frequent_value(table.column(key.position)) for key in keys)
        return len(table) > BATCH_EXCESS_MAX and all(are_frequent)


def _has_frequent_value(values: Any) -> bool:
    stride = math.ceil(len(values) / _SAMPLED_KEYS)
    try:
        if stride > 1:
            # Arrow cannot take views, and would concatenate the chunks.
            kind = physical_type(values.type)
            values = pa.chunked_array([chunk.cast(kind)[::stride] for chunk in values.chunks])
        count: int = pc.max(values.value_counts().field("counts")).as_py()
    except pa.ArrowNotImplementedError:
        return True
    return (count - 1) * stride >= BATCH_EXCESS_MAX


def _uneven_batches(
    path: Path, offsets: range | None, columns: Collection[str]
) -> Iterator[pa.RecordBatch]:
    """Yield those of ``columns`` whose pages are uneven, in the row groups at ``offsets``."""
    # DataFusion reports a damaged page, if the query needs it.
    with suppress(*READ_ERRORS), pa.OSFile(str(path), "rb") as raw:
        file: Any = pq.ParquetFile(raw, pre_buffer=False, buffer_size=MIB)
        schema = file.schema_arrow
        owners = [field for field in schema for _ in leaves([field])]
        names = {
            leaf: field.name
            for leaf, field in enumerate(owners)
            if field.name in columns and not has_fixed_size(field.type)
        }
        sizer = BatchSizer(raw, file.metadata, schema, 4 * MIB)
        for number in range(file.num_row_groups):
            group = file.metadata.row_group(number)
            if offsets is not None and chunk_start(group.column(0)) not in offsets:
                continue
            if uneven := {name for leaf, name in names.items() if _is_uneven(raw, group, leaf)}:
                yield from sized_batches(file, number, list(uneven), sizer.sizes(number, uneven))


def _is_uneven(raw: Any, group: Any, leaf: int) -> bool:
    """Whether the page headers of a column chunk leave room for a wide value."""
    chunk = group.column(leaf)
    if chunk.num_values - group.num_rows >= WIDE_ROW_BYTES:
        return True  # headers do not show the lengths of lists
    if chunk.physical_type != "BYTE_ARRAY" or chunk.total_uncompressed_size < _UNNOTICED_BYTES:
        return False
    pages = [page for page in scan_pages(raw, chunk) if page.values and not page.has_indices]
    usual_bytes = median_low(page.size_bytes / page.values for page in pages) if pages[1:] else 0
    if usual_bytes >= WIDE_ROW_BYTES:
        return True
    return any(
        page.size_bytes > min(_USUAL_PAGE_BYTES_MAX, page.values * usual_bytes + _UNNOTICED_BYTES)
        for page in pages
    )
