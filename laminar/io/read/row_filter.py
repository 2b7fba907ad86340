"""The rows for which an SQL expression is true: ``amount > 0 and country = 'DE'``.

polars parses and evaluates it, so null, dates, decimals and text compare as in SQL. Invariant:
every row is judged by itself, and by nothing else. So a filter gives the same rows however a file
is cut into batches, and whenever a part of it is read again.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, TypeAlias, cast

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.fs as pafs

from laminar.errors import ConfigError
from laminar.io.hive import Keys
from laminar.io.schema import as_decimal128, check_columns, physical_type
from laminar.shuffle.arrow.codec import any_type

Ranges: TypeAlias = Mapping[str, tuple[Any, Any, bool]]
"""Of some columns the least value, the largest, and whether there may be nulls."""

_QUOTED: Final = re.compile(r"'[^']*'|\"[^\"]*\"|--[^\n]*|/\*.*?\*/", re.DOTALL)
_NOT_OF_A_ROW: Final = re.compile(
    r"\b(select|over|unnest|explode|now|today|random|rand|current_\w+|localtime\w*)\b"
    r"|\b(sum|avg|mean|median|min|max|count|first|last|corr|(quantile|std|var|covar)\w*|\w+_agg)\s*\(",
    re.IGNORECASE,
)
"""What looks at other rows, or at the clock."""

_NULL_TEST: Final = re.compile(r"(?:is_null|is_valid)\(([^,)]*)")
"""What can be true of a null in an Arrow expression, and of which column."""

_WITHOUT_STATISTICS: Final = pa.decimal128(38, 9)
"""polars makes no Arrow expression of comparisons with decimals."""


class RowFilter:
    """Judges rows of one schema, which may have more columns.

    Raises :class:`~laminar.errors.ConfigError` for what is no condition on them, and
    :class:`~laminar.errors.InputError` for a column that ``name``, a file, has not.
    """

    def __init__(self, where: str, schema: pa.Schema, name: str) -> None:
        self._where = where
        self.columns = columns_in(where)
        check_columns(schema, self.columns, name)
        self._schema = pa.schema(
            [(column, _plain_type(schema.field(column).type)) for column in self.columns]
        )
        self._query = f"SELECT (\n{where}\n) AS keep, {_quoted(self.columns[0])} FROM self"
        self._check()

    def _check(self) -> None:
        import polars

        for field in self._schema:
            if pa.types.is_interval(field.type) or any_type(field.type, pa.types.is_decimal256):
                raise ConfigError(f"--where cannot compare column {field.name!r}: {field.type}")
        try:
            found = self._judged(self._schema.empty_table()).type
        except (polars.exceptions.PolarsError, pa.ArrowNotImplementedError) as error:
            raise ConfigError(f"--where {self._where}: {_reason(error)}") from error
        if found != pa.bool_():
            raise ConfigError(f"--where {self._where}: this is {found}, and not true or false")

    def __call__(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """The rows for which the expression is true, in their order."""
        mask = self._judged(pa.table(batch.select(self.columns)))
        if pc.all(mask, skip_nulls=False).as_py():
            return batch
        return batch.filter(mask)

    def _judged(self, rows: pa.Table) -> Any:
        """True, false or null for every row."""
        import polars

        frame = polars.from_arrow(rows.cast(self._schema))
        judged: Any = frame.sql(self._query)
        return judged["keep"].to_arrow()

    def possible(self, pieces: Sequence[tuple[Ranges, Keys]]) -> set[int]:
        """Which pieces of files may have such rows, by what is known of them without reading.

        That is the ranges of some columns, and the values of those that folders make. Arrow
        decides, for a dataset of as many files, which it does not open.
        """
        import pyarrow.dataset as pads

        asked = self._asked()
        if asked.expression is None:
            return set(range(len(pieces)))
        tested = set(_NULL_TEST.findall(str(asked.expression)))
        known = tested.issubset(self.columns)  # else it is of more than a column
        nulls_count = tested if known else self.columns
        nowhere, kind = pafs.LocalFileSystem(), pads.ParquetFileFormat()
        files = [
            kind.make_fragment(str(number), nowhere, self._known(*piece, nulls_count))
            for number, piece in enumerate(pieces)
        ]
        dataset: Any = pads.FileSystemDataset(files, asked.schema, kind, nowhere)
        return {int(file.path) for file in dataset.get_fragments(asked.expression)}

    def _known(self, ranges: Ranges, constants: Keys, nulls_count: Collection[str]) -> Any:
        """What is true of all rows in a piece; of those with a null only if ``nulls_count``."""
        known: Any = pc.scalar(True)
        for column in self.columns:
            kind, field = self._schema.field(column).type, cast(Any, pc.field(column))
            if column in dict(constants):
                value = dict(constants)[column]
                equal = field == pa.scalar(value, pa.string()).cast(kind)
                known = known & (field.is_null() if value is None else equal)
            elif column in ranges and _has_statistics(kind):
                least, most, has_nulls = ranges[column]
                if not (has_nulls and column in nulls_count):
                    known = known & (field >= pa.scalar(least, kind))
                    known = known & (field <= pa.scalar(most, kind))
        return known

    def _asked(self) -> _Asked:
        import polars

        asked = _Asked(self._schema)
        rows: Any = polars.scan_pyarrow_dataset(cast(Any, asked))
        with suppress(polars.exceptions.PolarsError):  # of a column whose type it was not told
            rows.sql(f"SELECT 1 FROM self WHERE (\n{self._where}\n)").collect()
        return asked


class _Asked:
    """Stands for an Arrow dataset, to learn what polars would have it filter by: ``expression``.

    Rows for which that is not true are not wanted; None tells nothing.

    Statistics do not tell of floats, whose NaN is larger than the maximum; and polars is wrong by
    the offset for times in a zone (2.1).
    """

    def __init__(self, schema: pa.Schema) -> None:
        self.expression: Any | None = None
        self.schema = pa.schema(
            [
                field if _has_statistics(field.type) else field.with_type(_WITHOUT_STATISTICS)
                for field in schema
            ]
        )

    def to_batches(self, filter: Any = None, **_: object) -> Iterator[pa.RecordBatch]:  # noqa: A002
        """No rows."""
        self.expression = filter
        return iter(())


def columns_in(where: str | None) -> tuple[str, ...]:
    """The columns that an expression needs, if there is one.

    Raises :class:`~laminar.errors.ConfigError` for what is none, or not of single rows.
    """
    if where is None:
        return ()
    import polars

    other = _NOT_OF_A_ROW.search(_QUOTED.sub("''", where))
    if other is not None:
        raise ConfigError(
            f"--where {where}: {other[0].rstrip('( ')!r} is not known from a row alone "
            "(a column of that name is written in double quotes)"
        )
    try:
        columns = polars.sql_expr(where).meta.root_names()
    except polars.exceptions.PolarsError as error:
        raise ConfigError(f"--where {where}: {_reason(error)}") from error
    if not columns:
        raise ConfigError(f"--where {where}: this names no column")
    return tuple(dict.fromkeys(columns))


def _has_statistics(kind: pa.DataType) -> bool:
    types = pa.types
    if types.is_timestamp(kind):
        return kind.tz in (None, "UTC")
    return (
        types.is_integer(kind)
        or types.is_string(kind)
        or types.is_large_string(kind)
        or types.is_date32(kind)
        or types.is_boolean(kind)
    )


def _plain_type(kind: Any) -> Any:
    """That of values instead of indices into a dictionary, for which polars has fewer functions."""
    return as_decimal128(physical_type(kind.value_type if pa.types.is_dictionary(kind) else kind))


def _quoted(column: str) -> str:
    return '"' + column.replace('"', '""') + '"'


def _reason(error: Exception) -> str:
    return str(error).partition("\n")[0]
