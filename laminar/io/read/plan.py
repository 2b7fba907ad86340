"""What planning decides, as plain values that travel between processes."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, Literal, TypeAlias

SourceFormat: TypeAlias = Literal["parquet", "arrow", "csv", "json"]

FORMATS: Final[dict[SourceFormat, str]] = {
    "parquet": "Parquet",
    "arrow": "Arrow IPC",
    "csv": "CSV",
    "json": "JSON lines",
}
"""What people call them."""

Division: TypeAlias = tuple[tuple[str, tuple[int, ...], int], ...]
"""The source, pieces and size of each split."""

SPLITS_PER_WORKER: Final = 12
"""Small enough pieces that workers finish together, large enough that a split costs little."""

PACKED_MAX: Final = 256
"""So many splits of small files are handed out together at most."""


@dataclass(frozen=True, slots=True)
class TableScan:
    """How a table's data file differs from the table's rows; see ``tables.scan``."""

    deleted: bytes
    """A compressed bitmap of the deleted positions; empty if there are none."""
    renames: Mapping[str, str]
    """The names of fields in the table, by their paths in the file."""
    fills: Mapping[str, str]
    """The values, as text, of columns that the file lacks."""


@dataclass(frozen=True, slots=True)
class Split:
    """A unit of work: some pieces of one file, in order."""

    source: str
    format: SourceFormat
    pieces: tuple[int, ...]
    rows: int | None
    size_bytes: int
    fingerprint: str
    """Of the file when it was planned; see :func:`~laminar.io.read.sources.fingerprint`."""
    constants: tuple[tuple[str, str | None], ...] = ()
    """The last columns, which folders say and not the file; see ``hive``."""
    numbers: tuple[str, ...] = ()
    """Columns of a CSV file that other files have as floats: see ``csv_types.ANY_NUMBER``."""
    date_orders: tuple[tuple[str, str], ...] = ()
    """The inferred order of day and month in CSV columns: see ``csv_types.DATE_ORDERS``."""
    scan: TableScan | None = None
    legacy: bool = False
    """See :attr:`~laminar.io.read.sources.SourceFile.legacy`."""


@dataclass(frozen=True, slots=True)
class Layout:
    """What the rows are like, and how workers hold and write them."""

    schema: str
    """The logical schema of all columns that are read; see ``schema.pack_schema``.

    The outputs have those of ``--select``.
    """
    dictionary_columns: tuple[str, ...]
    """Text columns that are held as dictionary indices."""
    row_bytes: float
    """Estimated size of a row in memory."""
    unit_bytes: int = 0
    """The largest thing of the input that has to be in memory at once; see ``memory_budget``."""
    categories: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """Of columns to sort by, those that have an order of their own: see ``category_order``."""
    spread: tuple[int, ...] = ()
    """Partitions that are so large that all workers write them; see ``placement.owners``."""
    decimal_columns: tuple[str, ...] = ()
    """Decimals that are held in 64 bits."""


@dataclass(frozen=True, slots=True)
class Plan:
    """Everything decided before the first row is read."""

    layout: Layout
    splits: tuple[Split, ...]
    files: int
    rows: int | None
    """Known when every file says how many it has, and all are wanted."""
    size_bytes: int
    notes: tuple[str, ...]
    """In words: what the output format cannot keep, and columns that no file has."""
    create_table: str | None = None
    """The statement that registers the output in Spark."""


def pack(splits: Sequence[Split], workers: int) -> Iterator[tuple[Split, ...]]:
    """What is handed out and read at one go: a split, or several neighbours that are small."""
    target = sum(split.size_bytes for split in splits) // (workers * SPLITS_PER_WORKER)
    held: list[Split] = []
    size = 0
    for split in splits:
        if held and (size + split.size_bytes > target or len(held) == PACKED_MAX):
            yield tuple(held)
            held, size = [], 0
        held.append(split)
        size += split.size_bytes
    if held:
        yield tuple(held)
