"""A few rows of each file are remembered by their hashes, to notice when they come again. Pure.

A row is hashed as the text of its first columns. That costs little for the few rows of a sample,
which every file needs. All rows are hashed only if a file replaces one that was read.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator, Sequence
from functools import cache, lru_cache
from itertools import islice
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc
import xxhash

from laminar.arrow.unifying import concat
from laminar.io.nested import is_bytes

ROWS: Final = 8
COLUMNS_MAX: Final = 16
DIGITS: Final = 12
"""The hexadecimal digits of one row's hash."""

_SEPARATOR: Final = b"\x1f"
_JOIN: Final = pc.JoinOptions("replace", "")


def sample_of_rows(first: pa.RecordBatch, last: pa.RecordBatch, columns: Sequence[str]) -> str:
    """The sample of a file with these first and last batches.

    It starts with the first row, and ends with the names of the file's ``columns``.
    """
    parts = [(first, ROWS)] if first is last else [(first, ROWS // 2), (last, ROWS // 2)]
    sample = ""
    for batch, count in parts:
        rows = batch
        if len(batch) > count:
            starts = [(len(batch) - 1) * number // (count - 1) for number in range(count)]
            # Unlike take(), slices work for every type.
            rows = concat([batch.slice(start, 1) for start in starts])
        sample += "".join(_hashes(rows))
    return sample + _hash_of_names(columns)


def has_columns(sample: str, columns: Sequence[str]) -> bool:
    """Whether ``sample`` is of a file with these columns."""
    return _hash_of_names(columns) in sample


def _hash_of_names(columns: Sequence[str]) -> str:
    return xxhash.xxh3_64_hexdigest(ascii(sorted(columns)).encode())[:DIGITS]


def has_sampled_row(batches: Iterable[pa.RecordBatch], sample: str) -> bool:
    """Whether any row of ``batches`` is in ``sample``."""
    known = {sample[start : start + DIGITS] for start in range(0, len(sample), DIGITS)}
    return any(not known.isdisjoint(_hashes(batch)) for batch in batches)


def _hashes(batch: pa.RecordBatch) -> list[str]:
    """Trailing nulls count for nothing, because a column that other files add is null here."""
    columns = islice(_flattened(map(batch.column, range(batch.num_columns))), COLUMNS_MAX)
    texts = [text for text in map(_as_text, columns) if text is not None]
    rows: list[Any] = [b""] * len(batch)
    if texts:
        joined: Any = pc.call_function("binary_join_element_wise", [*texts, _separator()], _JOIN)
        rows = joined.to_pylist()
    return [xxhash.xxh3_64_hexdigest(row.rstrip(_SEPARATOR))[:DIGITS] for row in rows]


def _flattened(columns: Iterable[Any]) -> Iterator[Any]:
    for column in columns:
        yield from _flattened(column.flatten()) if pa.types.is_struct(column.type) else [column]


@cache
def _separator() -> Any:
    """``pa.scalar`` would import pandas."""
    offsets, data = pa.py_buffer(struct.pack("=qq", 0, len(_SEPARATOR))), pa.py_buffer(_SEPARATOR)
    buffers: list[Any] = [None, offsets, data]
    return pa.Array.from_buffers(pa.large_binary(), 1, buffers)[0]


def _as_text(column: Any) -> Any:
    """None for a nested type, or another that has no text."""
    if isinstance(column, pa.ExtensionArray):
        column = column.storage
    if pa.types.is_dictionary(column.type):
        column = column.dictionary_decode()
    if (conversions := _conversions(column.type)) is None:
        return None
    for options in conversions:
        column = pc.call_function("cast", [column], options)
    return column.view(pa.large_binary())


@lru_cache(maxsize=256)
def _conversions(kind: Any) -> tuple[pc.CastOptions, ...] | None:
    steps: list[Any] = [pa.large_binary() if is_bytes(kind) else pa.large_string()]
    if pa.types.is_timestamp(kind):  # its text would need the time zone database
        steps.insert(0, pa.int64())
    try:
        pa.nulls(0, kind).cast(steps[0])
    except pa.ArrowException:
        return None
    return None if kind.num_fields else tuple(map(pc.CastOptions.unsafe, steps))
