"""Refuses the date patterns of other dialects, which DataFusion copies or ignores.

``to_char(day, 'YYYY-MM')`` would give the text ``YYYY-MM``. Patterns are not translated, because
dialects disagree: ``mm`` is the month in PostgreSQL, and the minute in Spark.
"""

from __future__ import annotations

from typing import Final, NoReturn

import pyarrow.types as pat

from laminar.errors import ConfigError, QueryError
from laminar.io.exact import is_number
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import failing
from laminar.query.script import check_time_zone

_FORMATTING: Final = ("to_char", "date_format")
_PARSING: Final = ("to_date", "to_time", "to_unixtime")
"""Prefixes, which include all forms of ``to_timestamp``."""
_REMEDY: Final = "write a strftime pattern, such as %Y-%m-%d %H:%M:%S"


def checked(node: Expr, catalog: Catalog) -> Expr:
    """Raises :class:`~laminar.errors.QueryError`; a pattern in a column is checked for each row."""
    if len(node.args) < 2 or node.op in catalog.user_functions:
        return node
    if node.op in _FORMATTING:
        return _formatting(node, catalog)
    value, *patterns = node.args
    if node.op.startswith(_PARSING):
        if is_number(catalog.type_of(value)):
            _refuse(
                f"{node.op} applies no pattern to a number: cast it to text, or omit the pattern"
            )
        texts = [catalog.constant_text(pattern) for pattern in patterns]
        if not pat.is_temporal(catalog.type_of(value)) and all(map(_is_foreign, texts)):
            _refuse(f"{node.op} cannot apply the pattern {texts[0]!r}: {_REMEDY}")
        if any("%f" in text for text in texts):
            catalog.faults.add(Fault.PATTERN)
            return node.over([value, *map(_with_fractions, patterns, texts)])
    if node.op == "from_unixtime" and (zone := catalog.constant_text(patterns[0])):
        try:
            check_time_zone(zone)
        except ConfigError:
            _refuse(f"from_unixtime takes a time zone, not {zone!r}: format a time with to_char")
    return node


def _formatting(node: Expr, catalog: Catalog) -> Expr:
    value, pattern = node.args[:2]
    kind, text = catalog.type_of(value), catalog.constant_text(pattern)
    if pat.is_duration(kind) or pat.is_interval(kind):
        if text and text.lower() not in ("pretty", "iso8601"):
            _refuse(f"{node.op} applies no pattern to a duration: use extract for its fields")
        return node
    if is_number(kind):
        _refuse(f"{node.op} formats only dates and times: use format_string for a number")
    if _is_foreign(text):
        _refuse(f"{node.op} cannot apply the pattern {text!r}: {_REMEDY}")
    if pattern.is_constant:
        return node
    catalog.faults.add(Fault.PATTERN)
    is_foreign = ex.call("regexp_like", pattern, ex.string("^[^%]+$"))
    return failing(
        is_foreign, f"a pattern of {node.op} has no field: write a strftime pattern", node
    )


def _with_fractions(pattern: Expr, text: str) -> Expr:
    """DataFusion reads ``%f`` as a number of nanoseconds, so ``.5`` would be five of them."""
    parts = (part.replace(".%f", "%.f").replace("%f", "%9f") for part in text.split("%%"))
    return ex.string("%%".join(parts)) if text else pattern


def _is_foreign(pattern: str) -> bool:
    return bool(pattern) and ("%" not in pattern or "yyyy" in pattern.lower())


def _refuse(reason: str) -> NoReturn:
    raise QueryError(f"invalid query: {reason}")
