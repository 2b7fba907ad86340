"""Column statistics of finished Parquet files, for the log of a table.

Readers skip files by these bounds, so a bound is either true of every value or absent.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any, Final

import pyarrow as pa

from laminar.io.dialects.metadata import NAN_COUNTS
from laminar.io.location import below
from laminar.io.nested import Field, FieldPath, is_text, storage, walk
from laminar.io.read.parquet.footer import groups_of, read_metadata
from laminar.io.read.where.bounds import after_prefix, decoded_decimal
from laminar.io.target import File

FOOTER_THREADS: Final = 16


@dataclass(frozen=True, slots=True)
class Column:
    """One leaf column of one file; None is unknown. Dates and times are integers."""

    field: Field
    size_bytes: int
    values: int
    nulls: int | None
    nans: int | None
    least: Any
    most: Any
    """The greatest value. Like ``least``, it ignores NaN."""

    def bounds(self, length: int | None) -> tuple[Any, Any]:
        """A lower and an upper bound, with strings and bytes truncated to ``length``."""
        if length is None or not isinstance(self.most, str | bytes):
            return self.least, self.most
        prefix: Any = self.most[:length]
        return self.least[:length], prefix if prefix == self.most else after_prefix(prefix)


def read_statistics(folder: str, files: Sequence[File]) -> list[dict[FieldPath, Column]]:
    """The leaf columns of each file, from its footer."""
    with ThreadPoolExecutor(FOOTER_THREADS) as threads:
        return list(threads.map(_read, (below(folder, file.name) for file in files)))


def _read(name: str) -> dict[FieldPath, Column]:
    footer = read_metadata(name)
    nans = json.loads((footer.metadata or {}).get(NAN_COUNTS, b"{}"))
    fields = walk(footer.schema.to_arrow_schema())
    leaves = [(path, field) for path, field in fields if not field.type.num_fields]
    if len(leaves) != footer.num_columns:  # nested extension types, in files of release 0.1
        return {}
    groups = [group for group in groups_of(footer) if group.num_rows]
    columns = {}
    for number, (path, field) in enumerate(leaves):
        chunks = [group.column(number) for group in groups]
        columns[path] = _column(field, chunks, nans.get(str(number)))
    return columns


def _column(field: Field, chunks: Sequence[Any], nans: int | None) -> Column:
    known = [chunk.statistics for chunk in chunks]
    nulls = least = most = None
    if all(stats is not None and stats.has_null_count for stats in known):
        nulls = sum(stats.null_count for stats in known)
        filled = [stats for stats in known if stats.num_values]
        if filled and all(stats.has_min_max for stats in filled):  # Arrow omits very long values
            least = min(_value(stats.min_raw, storage(field.type)) for stats in filled)
            most = max(_value(stats.max_raw, storage(field.type)) for stats in filled)
    size = sum(chunk.total_compressed_size for chunk in chunks)
    return Column(field, size, sum(chunk.num_values for chunk in chunks), nulls, nans, least, most)


def _value(raw: Any, kind: Any) -> Any:
    if pa.types.is_decimal(kind):
        return decoded_decimal(raw, kind.scale)
    return raw.decode() if is_text(kind) else raw
