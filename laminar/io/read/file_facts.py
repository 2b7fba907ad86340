"""Format-independent file metadata for planning."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

import pyarrow as pa

from laminar.errors import InputError
from laminar.io.dialects.categories import Categories
from laminar.io.hive import Keys
from laminar.io.memory_budget import out_of_memory
from laminar.io.read.plan import CsvDialect, TableScan
from laminar.io.read.sources import Ranges, SourceFile, reason
from laminar.io.read.text.csv_hints import Hint
from laminar.io.read.text.csv_types import Types
from laminar.io.read.text.json_numbers import Precision
from laminar.io.read.text.json_types import Votes

UNKNOWN_VALUE_BYTES: Final = 32


@dataclass(frozen=True, slots=True)
class Piece:
    """A part of a file that can be read on its own: a row group, or a record batch."""

    index: int
    rows: int | None
    size_bytes: int
    """The piece's share of the file size."""
    ranges: Ranges = field(default_factory=dict)
    """Statistics of the filter columns, if the file has them."""


@dataclass(frozen=True, slots=True)
class Unit:
    """The largest part of a file that must fit in memory at once."""

    what: str = "nothing"
    size_bytes: int = 0


@dataclass(frozen=True, slots=True)
class FileFacts:
    """What planning needs to know about one file."""

    source: SourceFile
    schema: pa.Schema
    pieces: tuple[Piece, ...]
    row_bytes: float
    """Estimated size of a row in memory."""
    low_cardinality: frozenset[str] = field(default_factory=frozenset)
    """Text columns that are small dictionaries in the file."""
    unit: Unit = Unit()
    fingerprint: str = ""
    """The fingerprint at inspection; see :mod:`.access.input_file`."""
    constants: Keys = ()
    """The columns whose values come from partition folders."""
    as_folders: frozenset[str] = frozenset()
    """The stored columns whose statistics show that every row has the value of its folder."""
    shadowed: tuple[str, ...] = ()
    """The ``constants`` that the file also stores."""
    fitting: tuple[Types | None, ...] = ()
    """The types that each column of a CSV file may have."""
    numbers: tuple[str, ...] = ()
    """The CSV columns that are floats in any notation."""
    options: Mapping[str, Hint] = field(default_factory=dict)
    """By column name, the option that would convert a text column to another type."""
    categories: Categories = field(default_factory=dict)
    """The values of the dictionary columns whose common type depends on them."""
    date_orders: tuple[tuple[str, str], ...] = ()
    dialect: CsvDialect | None = None
    head: bytes = b""
    """The start of a CSV file that may grow, and may be rotated before it is opened again."""
    assumed_points: frozenset[str] = frozenset()
    """See ``csv_marks.Marks.assumed``."""
    undecided: tuple[str, ...] = ()
    """The CSV columns that are text only because no sampled value decides their type."""
    inspected_rows: int = 0
    """The rows from which the schema of a text file was inferred."""
    is_sample: bool = False
    """Whether the types are inferred from the first rows only."""
    sampled_units: frozenset[str] = frozenset()
    """The INT96 columns of a Parquet file whose unit is inferred from the first rows only."""
    precision: Precision = field(default_factory=Precision)
    """What is known of the JSON numbers that a double would change."""
    scan: TableScan | None = None
    notes: tuple[str, ...] = ()
    short_decimals: frozenset[str] = frozenset()
    """Columns that can be decoded as ``decimal64``."""
    exact: tuple[str, ...] = ()
    """See :attr:`~laminar.io.read.plan.Split.exact`."""
    votes: Votes = field(default_factory=Votes)
    """The kinds of the values of a JSON file whose bad rows are skipped."""
    from_folders: frozenset[str] = frozenset()
    """The columns that have the value of their folder in every file of the data set."""
    stored_schema: pa.Schema | None = None
    """The schema of a Parquet file whose values any reader decodes alike; otherwise None."""
    wrong_bounds: frozenset[str] = frozenset()
    """The stored columns whose minimum and maximum must be ignored."""
    has_trusted_indexes: bool = False
    has_long_delta_blocks: bool = False
    row_groups: int = 0
    footer: bytes = b""
    """The footer of a remote Parquet file, if requested; see ``footer.for_sparse_copy``."""


READ_ERRORS: Final = (pa.ArrowException, OSError, EOFError, ValueError, OverflowError)
"""The errors that Arrow raises for a file that is missing, corrupt or in another format."""


def unreadable(source_name: str, kind: str, error: BaseException) -> InputError:
    """The one-line error for a file that cannot be read."""
    if isinstance(error, FileNotFoundError | PermissionError | IsADirectoryError):
        return InputError(f"{source_name}: {reason(error)}")
    if "Integers with more than 64 bits" in str(error):
        return InputError(
            f"{source_name} has a 128-bit integer column, which Arrow cannot read: "
            "cast it to Decimal or String before writing the file"
        )
    if kind == "Parquet" and "Length spanned by list offsets" in str(error):
        return InputError(
            f"{source_name}: Arrow cannot decode a list column ({reason(error)}). If DuckDB wrote "
            "it from a fixed-size ARRAY with nulls, cast that column to a LIST first"
        )
    if "CRC checksum verification failed" in str(error):
        return damaged(source_name)
    if isinstance(error, MemoryError):
        return InputError(f"{source_name}: {out_of_memory(reason(error))}")
    return InputError(f"{source_name}: not readable as {kind}: {reason(error)}")


def damaged(source_name: str) -> InputError:
    """The error for a Parquet page that does not match its checksum."""
    return InputError(
        f"{source_name}: the file is damaged, a page does not match its checksum: restore it from "
        "its source"
    )


def byte_pieces(source: SourceFile, piece_bytes: int, first: int) -> tuple[Piece, ...]:
    """Divide a text file into ranges, which are numbered from ``first``."""
    size = source.size_bytes
    return tuple(
        Piece(number, None, min(piece_bytes, size - start))
        for number, start in enumerate(range(0, size, piece_bytes), first)
    )


def schema_keys(facts: Sequence[FileFacts]) -> list[bytes]:
    """For each file, a value that is equal if the columns are. Small files share one schema."""
    keys: dict[int, bytes] = {}
    for fact in facts:
        if id(fact.schema) not in keys:
            keys[id(fact.schema)] = fact.schema.remove_metadata().serialize().to_pybytes()
    return [keys[id(fact.schema)] for fact in facts]


def row_bytes_of(schema: pa.Schema) -> float:
    """Estimate the in-memory size of a row from the types alone."""
    widths = (fixed_bytes(field.type) for field in schema)
    return float(sum(UNKNOWN_VALUE_BYTES if width is None else width for width in widths))


def fixed_bytes(kind: pa.DataType) -> int | None:
    """The size of each value; None for variable-width types."""
    try:
        return (kind.bit_width + 7) // 8
    except ValueError:
        return None
