"""Column statistics of finished Parquet files, for the log of a table.

Readers skip files by these bounds, so a bound is either true of every value or absent.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from decimal import Decimal
from typing import Any, Final

import pyarrow as pa

from laminar.io.dialects.metadata import NAN_COUNTS
from laminar.io.location import below
from laminar.io.nested import Field, FieldPath, is_text, storage, walk
from laminar.io.read.access.input_file import InputFile
from laminar.io.read.parquet.footer import footer_of, parsed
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
        most = self.most if len(self.most) <= length else _successor(self.most[:length])
        return self.least[:length], most


def _successor(prefix: str | bytes) -> str | bytes | None:
    """A value that is greater than all values with this prefix."""
    if isinstance(prefix, bytes):
        stem = prefix.rstrip(b"\xff")
        return stem[:-1] + bytes([stem[-1] + 1]) if stem else None
    text = prefix.rstrip("\ud7ff\U0010ffff")  # no valid character follows these
    return text[:-1] + chr(ord(text[-1]) + 1) if text else None


def read_statistics(folder: str, files: Sequence[File]) -> list[dict[FieldPath, Column]]:
    """The leaf columns of each file, from its footer."""
    with ThreadPoolExecutor(FOOTER_THREADS) as threads:
        return list(threads.map(_read, (below(folder, file.name) for file in files)))


def _read(name: str) -> dict[FieldPath, Column]:
    footer = parsed(footer_of(InputFile(name, needs_tail=True)))
    nans = json.loads((footer.metadata or {}).get(NAN_COUNTS, b"{}"))
    groups = [footer.row_group(index) for index in range(footer.num_row_groups)]
    fields = [
        entry for entry in walk(footer.schema.to_arrow_schema()) if not entry[1].type.num_fields
    ]
    if len(fields) != footer.num_columns:  # nested extension types, in files of release 0.1
        return {}
    return {
        path: _column(
            field, [group.column(n) for group in groups if group.num_rows], nans.get(str(n))
        )
        for n, (path, field) in enumerate(fields)
    }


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
        unscaled = int.from_bytes(raw, signed=True) if isinstance(raw, bytes) else raw
        return Decimal(f"{unscaled}E{-kind.scale}")
    return raw.decode() if is_text(kind) else raw
