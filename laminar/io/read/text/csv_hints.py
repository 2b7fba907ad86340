"""Which option would give a type to a CSV column that stays text."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from laminar.io.read.text.csv_types import ANY_NUMBER, Types, fitting

SAMPLE_ROWS: Final = 1_000
COLUMNS_MAX: Final = 8
"""A note names so many."""

NULLS: Final = ("NA", "N/A", "n/a", "NULL", "null", "None", "NaN", "nan", "-", "?")
"""What tools write for null, or people."""

_WITH_COMMA: Final = r"^-?(\d+|[1-9]\d{0,2}(\.\d{3})+)(,\d+)?$"


def options_for(batch: pa.RecordBatch, types: Sequence[Types | None]) -> dict[str, str]:
    """By name, the options for columns of text that would then have a type."""
    columns = zip(batch.schema.names, batch.columns, types, strict=True)
    found = {name: _option_for(name, text, fitting) for name, text, fitting in columns}
    return {name: option for name, option in found.items() if option is not None}


def _option_for(name: str, text: Any, types: Types | None) -> str | None:
    compute: Any = pc
    if types is None or types[0] != pa.string():
        return None
    if ANY_NUMBER in types:
        return f"--csv-types {name!r}=double"
    values = text[:SAMPLE_ROWS].drop_null()
    if compute.all(compute.match_substring_regex(values, _WITH_COMMA)).as_py():
        some_have = compute.any(compute.match_substring(values, ",")).as_py()
        return "--csv-decimal-comma" if some_have else None  # else they are ids
    for null in NULLS:
        rest = values.filter(compute.not_equal(values, null))
        if len(rest) < len(values) and (fitting(rest) or (pa.string(),))[0] != pa.string():
            return f"--csv-null {null}"
    return None


def hints(found: Iterable[Mapping[str, str]], schema: pa.Schema) -> tuple[str, ...]:
    """Notes on options for columns without a name, and for those ``found`` that are text.

    ``schema`` is that of all files together.
    """
    columns: dict[str, list[str]] = {}
    known = {name: option for one in found for name, option in one.items()}
    for name in schema.names:
        if name in known and schema.field(name).type == pa.string():
            columns.setdefault(known[name], []).append(name)
    notes = [
        f"{', '.join(map(repr, names[:COLUMNS_MAX]))}{', …' if len(names) > COLUMNS_MAX else ''} "
        f"stayed text: {option} gives a type"
        for option, names in columns.items()
    ]
    if "" in schema.names:
        notes.append("a column has no name, as the index that pandas writes: --select others")
    return tuple(notes)
