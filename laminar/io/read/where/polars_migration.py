"""Evaluates the conditions of resumed jobs that began with polars SQL. No new job uses it.

That was the dialect of release 0.1, and up to 0.7 the fallback for what DuckDB cannot bind.
polars overflows silently, so integers are widened and out-of-range timestamps are refused.
"""

from __future__ import annotations

import re
from typing import Any, Final

import pyarrow as pa

from laminar.arrow.nested_types import any_type
from laminar.io.read.where.sql import NANOSECOND_YEARS, SqlError, has_nanoseconds, identifier

_QUOTED: Final = re.compile(r"'[^']*'|\"[^\"]*\"|`[^`]*`|--[^\n]*|/\*.*?\*/", re.DOTALL)
_IMPURE: Final = re.compile(
    r"\b(select|over|unnest|explode|now|today|random|rand|current_\w+|localtime\w*)\b"
    r"|\b(sum|avg|mean|median|min|max|count|first|last|corr|(quantile|std|var|covar)\w*|\w+_agg)\s*\(",
    re.IGNORECASE,
)


def polars_columns(where: str) -> list[str]:
    """The columns of a condition; none if polars cannot evaluate it row by row."""
    import polars

    if _IMPURE.search(_QUOTED.sub("''", where)):
        return []
    try:
        return list(dict.fromkeys(polars.sql_expr(where).meta.root_names()))
    except polars.exceptions.PolarsError:
        return []


def polars_supports(where: str, schema: pa.Schema) -> bool:
    """Whether polars can evaluate a condition on rows of ``schema``."""
    if not polars_columns(where):
        return False
    try:
        polars_mask(where, schema.empty_table())
    except SqlError:
        return False
    return True


def polars_mask(where: str, rows: pa.Table) -> Any:
    """The value of a condition for each row. Raises :class:`SqlError`."""
    import polars

    if any(any_type(kind, has_nanoseconds) for kind in rows.schema.types):
        for year in re.findall(r"'(\d{4})-\d", where):
            if int(year) not in NANOSECOND_YEARS:
                raise SqlError(f"the year {year} is out of range for nanosecond timestamps")
    query = f"SELECT (\n{where}\n) AS __keep, {identifier(rows.column_names[0])} FROM self"
    try:
        frame: Any = polars.from_arrow(rows)
        if re.search(r"[-+*]|\b(abs|pow)", _QUOTED.sub("''", where), re.IGNORECASE):
            frame = frame.cast({polars.selectors.integer(): polars.Int128})
        mask = frame.sql(query)["__keep"]
    except (polars.exceptions.PolarsError, polars.exceptions.PanicException) as error:
        raise SqlError(str(error).partition("\n")[0]) from error
    if mask.dtype != polars.Boolean:
        raise SqlError(f"expected a boolean condition, got {mask.dtype}")
    return mask.to_arrow()
