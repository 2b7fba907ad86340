"""A few rows of each file are remembered by their hashes, to notice when they come again. Pure.

The hashes are stored, and are those of :mod:`laminar.partition.hashing`, which never change.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable
from functools import lru_cache
from typing import Final

import numpy as np
import pyarrow as pa

from laminar.errors import UnsupportedKeyError
from laminar.partition.hashing import Hashes, check_key_type, hash_array, mix64

ROWS: Final = 8
COLUMNS_MAX: Final = 16
DIGITS: Final = 12
"""The hexadecimal digits of one row's hash."""


def sample_of_rows(first: pa.RecordBatch, last: pa.RecordBatch) -> str:
    """The sample of a file with these first and last batches. It starts with the first row."""
    parts = [(first, ROWS)] if first is last else [(first, ROWS // 2), (last, ROWS // 2)]
    sample = ""
    for batch, count in parts:
        rows = batch
        if len(batch) > count:
            starts = [(len(batch) - 1) * number // (count - 1) for number in range(count)]
            # Unlike take(), slices work for every type.
            rows = pa.concat_batches([batch.slice(start, 1) for start in starts])
        sample += "".join(f"{value:0{DIGITS}x}" for value in _hashes(rows).tolist())
    return sample


def has_sampled_row(batches: Iterable[pa.RecordBatch], sample: str) -> bool:
    """Whether any row of ``batches`` is in ``sample``."""
    starts = range(0, len(sample), DIGITS)
    known = np.array([int(sample[start : start + DIGITS], 16) for start in starts], np.uint64)
    return any(np.isin(_hashes(batch), known).any() for batch in batches)


def _hashes(batch: pa.RecordBatch) -> Hashes:
    """Nulls count for nothing, because a column that other files add is null in this one."""
    total = np.zeros(len(batch), np.uint64)
    for position, name in enumerate(batch.schema.names[:COLUMNS_MAX]):
        column = batch.column(position)
        if column.null_count < len(batch) and _is_hashable(column.type):
            hashes = hash_array(column) * np.uint64(2 * zlib.crc32(name.encode()) + 1)
            if column.null_count:
                hashes[column.is_null().to_numpy(zero_copy_only=False)] = 0
            total += hashes
    return mix64(total) >> np.uint64(64 - 4 * DIGITS)


@lru_cache(maxsize=256)
def _is_hashable(kind: pa.DataType) -> bool:
    try:
        check_key_type(kind)
    except UnsupportedKeyError:
        return False
    return True
