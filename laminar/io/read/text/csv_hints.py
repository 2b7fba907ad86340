"""Which option would give a type to a CSV column that stays text."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from shlex import quote
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from laminar.io.read.text.csv_types import ANY_NUMBER, DATE_ORDERS, Types, fitting

SAMPLE_ROWS: Final = 1_000
COLUMNS_MAX: Final = 8
"""A note names so many."""

NULLS: Final = ("NA", "N/A", "n/a", "NULL", "null", "None", "NaN", "nan", "-", "?", "#N/A", "\\N")
"""What tools write for null, or people."""

_WITH_COMMA: Final = r"^-?(\d+|[1-9]\d{0,2}(\.\d{3})+)(,\d+)?$"
_GROUPED: Final = r"^-?(\d+|[1-9]\d{0,2}(%s\d{3})+)(\.\d+)?$"
_DATE_AND_TIME: Final = r"^\d\d?[-/.]\d\d?[-/.]\d{4} \d\d:\d\d:\d\d$"
_TYPES: Final = {
    "double": r"^[-+]?((0|[1-9]\d{0,14})(\.\d*)?|\.\d+)([eE][-+]?\d{1,2})?$",
    "timestamp": r"^\d{4}-\d\d-\d\d([ T]\d\d:\d\d(:\d\d(\.\d{1,6})?)?)$",
    "timestamptz": r"^\d{4}-\d\d-\d\d[ T]\d\d:\d\d(:\d\d(\.\d{1,6})?)?(Z|[-+][\d:]+)$",
}
"""Spellings that are converted on request only, because the text could not be restored."""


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
    if not len(values):
        return None

    def all_match(pattern: str) -> bool:
        return not compute.match_substring_regex(values, pattern).false_count

    if any(kind in types for kind in DATE_ORDERS.values()) or all_match(_DATE_AND_TIME):
        return "--csv-date-order dmy or mdy"
    marks = [mark for mark in ",' \u00a0\u202f" if compute.match_substring(values, mark).true_count]
    options = [f"--csv-thousands {quote(mark)}" for mark in marks if all_match(_GROUPED % mark)]
    if "," in marks and all_match(_WITH_COMMA):
        options.append("--csv-decimal-comma")
    options += [f"--csv-types {name!r}={kind}" for kind, form in _TYPES.items() if all_match(form)]
    if " " in marks and _has_type(compute.utf8_trim(values, " ")):
        options.append("--csv-trim")
    if options:
        return " or ".join(options)
    for null in NULLS:
        rest = values.filter(compute.not_equal(values, null))
        if len(rest) < len(values) and _has_type(rest):
            return f"--csv-null {quote(null)}"
    others = values.filter(compute.invert(compute.match_substring_regex(values, r"^-?[\d.]+$")))
    if 0 < 2 * len(others) < len(values):  # as with a total row, or #DIV/0!
        return f"correcting values like {others[0].as_py()[:40]!r}, or --csv-types with --bad-rows,"
    return None


def _has_type(text: Any) -> bool:
    return (fitting(text, respell=True) or (pa.string(),))[0] != pa.string()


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
