"""The batches that one process sends. Their first column is an integer key."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.dataset

from benchmarks.errors import ChildError

INTEGERS, LINEITEM, VECTORS = SHAPES = ("integers", "lineitem", "vectors")
INTEGER_COLUMNS, VECTOR_FLOATS = 8, 768
KEY, TEXT_KEY = "key", "text_key"
MIB = 1 << 20


@dataclass(frozen=True, slots=True)
class Input:
    """What each process sends in one pass."""

    shape: str
    batch_rows: int
    mib: int = 128
    text_keys: bool = False

    @property
    def key(self) -> str:
        """The column to partition by."""
        return TEXT_KEY if self.text_keys else KEY

    def batches(self, lineitem: str | None) -> list[pa.RecordBatch]:
        """Each is a copy: slices of one table would be cheaper to join than real batches are."""
        size = self.mib * MIB
        table = _lineitem(Path(lineitem), size) if lineitem else _generated(self.shape, size)
        if self.text_keys:
            digits = pc.utf8_lpad(table[KEY].cast(pa.string()), 12, "0")
            table = table.append_column(TEXT_KEY, pc.binary_join_element_wise("key", digits, "-"))
        rows = table.num_rows * size // table.nbytes
        (whole,) = table.slice(0, rows).combine_chunks().to_batches()
        return [
            whole.take(np.arange(start, min(start + self.batch_rows, rows)))
            for start in range(0, rows, self.batch_rows)
        ]


def _generated(shape: str, size: int) -> pa.Table:
    """At least ``size`` bytes."""
    random = np.random.default_rng(0)
    if shape == INTEGERS:
        names = [KEY, *(f"c{number}" for number in range(1, INTEGER_COLUMNS))]
        rows = size // (8 * INTEGER_COLUMNS)
        return pa.table({name: random.integers(1 << 36, size=rows) for name in names})
    rows = size // (4 * VECTOR_FLOATS) + 1
    floats = random.random(rows * VECTOR_FLOATS, np.float32)
    vectors = pa.FixedSizeListArray.from_arrays(floats, VECTOR_FLOATS)
    return pa.table({KEY: np.arange(rows), "vector": vectors})


def _lineitem(folder: Path, size: int) -> pa.Table:
    """The first rows, at least ``size`` bytes of them."""
    batches, missing = [], size
    for batch in pyarrow.dataset.dataset(folder).to_batches(use_threads=False):
        batches.append(batch)
        if missing <= 0:  # one batch more, because joining them can save some bytes
            break
        missing -= batch.nbytes
    table = pa.Table.from_batches(batches).combine_chunks()
    if table.nbytes < size:
        raise ChildError(f"{folder} has fewer than {size:,} bytes of rows")
    return table.rename_columns({"l_orderkey": KEY})
