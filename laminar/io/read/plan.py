"""The results of planning, as plain values that can be sent between processes."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final, Literal, TypeAlias

from laminar.io.memory_budget import ReaderNeeds
from laminar.support.redaction import without_secrets

SourceFormat: TypeAlias = Literal["parquet", "arrow", "csv", "json"]

FORMATS: Final[dict[SourceFormat, str]] = {
    "parquet": "Parquet",
    "arrow": "Arrow IPC",
    "csv": "CSV",
    "json": "JSON lines",
}
"""Display names of the formats."""

Division: TypeAlias = tuple[tuple[str, tuple[int, ...], int], ...]
"""The source, pieces and size of each split."""

SPLITS_PER_READER: Final = 12
"""Small enough pieces that readers finish together, large enough that a split costs little."""

PACKED_MAX: Final = 256
"""The maximum number of small splits that are assigned together."""

SMALL_BYTES: Final = 256 << 10
"""The rows of splits up to this size are combined, because each batch has a fixed cost."""

EXPANSION: Final = 4
"""Assumed ratio of memory to file size, for files without a row count."""


class Rules(IntEnum):
    """The version of the rules that decide an input's files, names, types and values.

    A job keeps the rules of its first run, because its positions and keys depend on them. The
    numbers are stored.
    """

    RELEASE_0_1 = 1
    RELEASE_0_2 = 2
    RELEASE_0_3 = 3
    RELEASE_0_4 = 4
    CURRENT = 5

    @property
    def legacy(self) -> bool:
        """Whether these are the rules of release 0.1."""
        return self is Rules.RELEASE_0_1

    @property
    def since_0_3(self) -> bool:
        """Whether these are the rules of release 0.3 or a later one."""
        return self >= Rules.RELEASE_0_3

    @property
    def since_0_4(self) -> bool:
        """Whether these are the rules of release 0.4 or a later one."""
        return self >= Rules.RELEASE_0_4

    @property
    def since_0_8(self) -> bool:
        """Whether these are the rules of release 0.8 or a later one."""
        return self > Rules.RELEASE_0_4


@dataclass(frozen=True, slots=True)
class TableScan:
    """How a data file differs from the rows of its table or data set; see ``tables.scan``."""

    deleted: bytes
    """A compressed bitmap of the deleted positions; empty if there are none."""
    renames: Mapping[str, str]
    """The names of fields in the table, by their paths in the file."""
    fills: Mapping[str, str]
    """The values, as text, of columns that the file lacks."""


@dataclass(frozen=True, slots=True)
class CsvDialect:
    """What planning has found out about a CSV file, beyond its options."""

    delimiter: str
    skip_lines: int
    quotes_all: bool = False
    """Whether every field has quotes, so that ``""`` is null."""
    quotes_lines: bool = False
    """Whether the file has line breaks within quotes that cannot be the ends of rows."""
    decimal_mark: str = ""
    """See ``csv_marks``."""
    empty_columns: tuple[str, ...] = ()
    """Columns without a name that are left out, because the inspected rows have no value there."""


@dataclass(frozen=True, slots=True)
class Split:
    """A unit of work: some pieces of one file, in order."""

    source: str
    format: SourceFormat
    pieces: tuple[int, ...]
    rows: int | None
    size_bytes: int
    fingerprint: str
    """The file's fingerprint at planning; see ``access.input_file``."""
    constants: tuple[tuple[str, str | None], ...] = ()
    """The columns whose values come from partition folders; see ``hive``."""
    numbers: tuple[str, ...] = ()
    """The floats of a CSV file that may have any notation: see ``csv_types.ANY_NUMBER``."""
    date_orders: tuple[tuple[str, str], ...] = ()
    """The inferred order of day and month in CSV columns: see ``csv_types.in_order``."""
    dialect: CsvDialect | None = None
    scan: TableScan | None = None
    rules: Rules = Rules.CURRENT
    shadowed: tuple[str, ...] = ()
    """The ``constants`` that the file also stores."""
    undecided: tuple[str, ...] = ()
    """CSV columns that are text unless a value has a type: the samples had no such value."""
    doubtful: tuple[str, ...] = ()
    """The ``undecided`` columns that are known to look like numbers or dates."""
    rounded: tuple[tuple[tuple[str, ...], int], ...] = ()
    """The JSON fields whose rounding the plan has noted, each with its ``json_numbers.Loss``."""
    exact: tuple[str, ...] = ()
    """The columns of a text file whose types were not inferred: each value must fit exactly."""
    is_simple: bool = False
    """Whether the split is a whole Parquet file that needs no correction after Arrow's reader."""


@dataclass(frozen=True, slots=True)
class Layout:
    """The schema and size of the rows, and how workers hold and write them."""

    schema: str
    """The logical schema of all columns that are read; see ``schema.pack_schema``.

    The outputs have only the columns of ``--select``.
    """
    dictionary_columns: tuple[str, ...]
    """Text columns that are held as dictionary indices."""
    row_bytes: float
    """Estimated size of a row in memory."""
    unit_bytes: int = 0
    """The largest input unit that must fit in memory at once; see ``memory_budget``."""
    categories: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """The categories of sort columns that define their own order; see ``category_order``."""
    spread: tuple[int, ...] = ()
    """Skewed partitions that all workers write; see ``placement.owners``."""
    decimal_columns: tuple[str, ...] = ()
    """Decimals that are held in 64 bits."""
    readers: int = 1
    """The threads of a worker that read at the same time: as many as its memory permits."""
    reader_needs: ReaderNeeds = ReaderNeeds()  # noqa: RUF009 - immutable


@dataclass(frozen=True, slots=True)
class TextFacts:
    """What is known of the CSV columns that are text, although that was not declared."""

    doubts: Mapping[str, str] = field(default_factory=dict)
    """See :mod:`.doubts`."""
    valueless: tuple[str, ...] = ()
    """The columns that have only nulls."""
    undecided: tuple[str, ...] = ()
    """The columns to which the rows after the samples may give another type."""

    def depends_on_sample(self, error: Exception) -> bool:
        """Whether ``error`` names an undecided column."""
        return any(name in str(error) for name in self.undecided)


@dataclass(frozen=True, slots=True)
class Plan:
    """Everything decided before the first row is read."""

    layout: Layout
    splits: tuple[Split, ...]
    files: int
    rows: int | None
    """The total row count, if every file states its own and there is no filter."""
    size_bytes: int
    notes: tuple[str, ...]
    """Notes for the user: what the output format cannot keep, and columns that no file has."""
    create_table: str | None = None
    """The statement that registers the output in Spark."""
    texts: TextFacts = field(default_factory=TextFacts)

    def __post_init__(self) -> None:
        object.__setattr__(self, "notes", tuple(map(without_secrets, self.notes)))


def pack(splits: Sequence[Split], readers: int) -> Iterator[tuple[Split, ...]]:
    """Group splits into units of assignment: one split, or several small adjacent ones."""
    target = sum(split.size_bytes for split in splits) // (readers * SPLITS_PER_READER)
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


def runs_of(splits: Iterable[Split], most: int = PACKED_MAX) -> Iterator[tuple[Split, ...]]:
    """What to read together: one split, or up to ``most`` consecutive small ones."""
    held: list[Split] = []
    for split in splits:
        if held and (split.size_bytes > SMALL_BYTES or len(held) >= min(most, PACKED_MAX)):
            yield tuple(held)
            held = []
        if split.size_bytes > SMALL_BYTES:
            yield (split,)
        else:
            held.append(split)
    if held:
        yield tuple(held)


def without_inode(stored: str) -> str:
    """A fingerprint of release 0.3 or earlier, as it is now made by their rules; any other text."""
    return re.sub(r"^(\d+ \d+) \d+(?= [0-9a-f]{16}( scan [0-9a-f]{8})?$)", r"\1 None", stored)


def estimated_bytes(splits: Iterable[Split], layout: Layout) -> float:
    """The size of these splits in memory, before any filter."""

    def size_of(split: Split) -> float:
        return split.size_bytes * EXPANSION if split.rows is None else split.rows * layout.row_bytes

    return sum(map(size_of, splits))
