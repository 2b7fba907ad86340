"""The rows of a query as text. Both forms stream, so a result need not fit in memory."""

from __future__ import annotations

import json
import math
from collections import Counter
from collections.abc import Iterator
from decimal import Decimal
from itertools import chain, islice
from typing import Any, Final

import pyarrow as pa
import pyarrow.types as pat

from laminar.cli.text import printable
from laminar.errors import ConfigError
from laminar.support.units import plural

MEASURED_ROWS: Final = 1000
"""Columns are as wide as the values of the first rows; later ones are not cut."""


def table_lines(reader: pa.RecordBatchReader) -> Iterator[str]:
    """A header, the rows with numbers aligned to the right, and the row count."""
    header = list(map(printable, reader.schema.names))
    rows = (list(map(_cell, row)) for row in _rows(reader))
    first = list(islice(rows, MEASURED_ROWS))
    widths = [max(map(len, column)) for column in zip(header, *first, strict=True)]
    numeric = (pat.is_integer, pat.is_floating, pat.is_decimal)
    aligners = [
        str.rjust if any(test(kind) for test in numeric) else str.ljust
        for kind in reader.schema.types
    ]
    count = -2
    for row in chain([header, ["-" * width for width in widths]], first, rows):
        cells = zip(aligners, row, widths, strict=True)
        yield "  ".join(align(cell, width) for align, cell, width in cells).rstrip()
        count += 1
    yield f"({plural(count, 'row')})"


def json_lines(reader: pa.RecordBatchReader) -> Iterator[str]:
    """One object per row. Values that JSON has no type for, decimals included, become text."""
    names = reader.schema.names
    if repeated := [name for name, count in Counter(names).items() if count > 1]:
        raise ConfigError(f"--json requires distinct column names: rename one {repeated[0]!r}")
    for row in _rows(reader):
        yield json.dumps(dict(zip(names, map(_plain, row), strict=True)))


def _rows(reader: pa.RecordBatchReader) -> Iterator[tuple[Any, ...]]:
    for batch in reader:
        yield from zip(*map(_values, batch.columns), strict=True)


def _values(column: Any) -> list[Any]:
    """Python's own types for time have neither Arrow's range nor its precision."""
    is_time = pat.is_temporal(column.type) and not pat.is_interval(column.type)
    if is_time and not pat.is_duration(column.type):
        column = column.cast(pa.string())
    values: list[Any] = column.to_pylist()
    return values


def _plain(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _plain(item) for key, item in value.items()}
    if isinstance(value, list) or type(value) is tuple:
        return list(map(_plain, value))
    if isinstance(value, pa.MonthDayNano):
        return dict(zip(("months", "days", "nanoseconds"), value, strict=True))
    if isinstance(value, bytes):
        return f"0x{value.hex()}"
    if isinstance(value, Decimal):
        return f"{value:f}"
    is_json = isinstance(value, int | str | None) or (
        isinstance(value, float) and math.isfinite(value)
    )
    return value if is_json else str(value)


def _cell(value: Any) -> str:
    plain = _plain(value)
    if plain is None:
        return "NULL"
    return printable(plain if isinstance(plain, str) else json.dumps(plain, ensure_ascii=False))
