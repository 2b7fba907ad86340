"""Checks the patterns of the functions that format and parse times.

DataFusion takes strftime patterns, and copies or ignores the patterns of other dialects:
``to_char(day, 'YYYY-MM')`` gives the text ``YYYY-MM``. Such a *foreign* pattern is refused. It is
not translated, because dialects disagree: ``mm`` is the month in PostgreSQL, and the minute in
Spark.
"""

from __future__ import annotations

import re
from typing import Final, NoReturn

import pyarrow.types as pat

from laminar.errors import ConfigError, QueryError
from laminar.io.conversion.exact import is_number
from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr
from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.barriers import fail_if
from laminar.query.script import check_time_zone

_FORMATTERS: Final = ("to_char", "date_format")
_PARSER_PREFIXES: Final = ("to_date", "to_time", "to_unixtime")
"""The prefix ``to_time`` also matches all forms of ``to_timestamp``."""
_REMEDY: Final = "write a strftime pattern, such as %Y-%m-%d %H:%M:%S"

_PLACEHOLDER: Final = (
    r"(?i)^[ -/:-@\[-`{-~]*"
    r"(n/?a|none|null|unknown|missing|never|other|all|total|tbd)?"
    r"[ -/:-@\[-`{-~]*$"
)
"""Matches a pattern that is meant to be copied: punctuation, around at most one known word.

Any other letter may be a field of some dialect, so this lists what is accepted."""
_OFFSET_FIELD: Final = re.compile(r"(?<!%)%([:#]*z|\+)")
_EPOCH_PATTERNS: Final = {
    **dict.fromkeys(("to_timestamp", "to_timestamp_seconds", "to_unixtime"), ("%s", "%s%.f")),
    "to_timestamp_millis": ("%s%3f",),
    "to_timestamp_micros": ("%s%6f",),
    "to_timestamp_nanos": ("%s%9f", "%s%f"),
}
"""For each function, the patterns that say what it does with any number."""


def check_date_pattern(node: Expr, catalog: Catalog) -> Expr:
    """Correct the pattern of a call, or refuse it with :class:`~laminar.errors.QueryError`."""
    if len(node.args) < 2:
        return node
    if node.op.startswith((*_FORMATTERS, *_PARSER_PREFIXES)) and node.args[0].op == "NULL":
        return node
    if node.op in _FORMATTERS:
        return _check_formatter(node, catalog)
    if node.op.startswith(_PARSER_PREFIXES):
        return _check_parser(node, catalog)
    if node.op == "from_unixtime":
        _check_zone_argument(node, catalog)
    return node


def _check_formatter(node: Expr, catalog: Catalog) -> Expr:
    """Refuse a constant pattern that would not be applied; check other patterns for each row.

    ::

        before: to_char(day, pattern)
        after:  fail_if(<pattern is foreign>, '...', to_char(day, pattern))
    """
    value, pattern = node.args[:2]
    value_type = catalog.type_of(value)
    pattern_text = catalog.constant_text(pattern)
    if pat.is_duration(value_type) or pat.is_interval(value_type):
        if pattern_text and pattern_text.lower() not in ("pretty", "iso8601"):
            _refuse(f"{node.op} applies no pattern to a duration: use extract for its fields")
        return node
    if is_number(value_type):
        _refuse(f"{node.op} formats only dates and times: use format_string for a number")
    if _is_foreign(pattern_text):
        if "%" in pattern_text or not re.fullmatch(_PLACEHOLDER, pattern_text):
            _refuse(f"{node.op} cannot apply the pattern {pattern_text!r}: {_REMEDY}")
        catalog.notes.append(f"{node.op} copies {pattern_text!r}, which has no field: {_REMEDY}")
    if pattern.is_constant:
        return node

    catalog.faults.add(Fault.PATTERN)
    has_no_field = ex.call("regexp_like", pattern, ex.string("^[^%]+$"))
    is_placeholder = ex.call("regexp_like", pattern, ex.string(_PLACEHOLDER))
    is_foreign = ex.all_of([has_no_field, ex.negated(is_placeholder)])
    message = f"a pattern of {node.op} has no field: write a strftime pattern"
    return fail_if(is_foreign, message, node)


def _check_parser(node: Expr, catalog: Catalog) -> Expr:
    """Refuse a call such as ``to_date`` if none of its patterns applies, and correct ``%f``."""
    value, *patterns = node.args
    value_type = catalog.type_of(value)
    pattern_texts = [catalog.constant_text(pattern) for pattern in patterns]
    if is_number(value_type):
        _check_patterns_of_number(node.op, pattern_texts)
        return node
    if node.op == "to_date" and any(map(_OFFSET_FIELD.search, pattern_texts)):
        _refuse(
            "to_date with an offset in its pattern is ambiguous: write "
            "to_timestamp(text, pattern)::date, or remove the offset from the text for its own date"
        )
    if not pat.is_temporal(value_type) and all(map(_is_foreign, pattern_texts)):
        _refuse(f"{node.op} cannot apply the pattern {pattern_texts[0]!r}: {_REMEDY}")
    computed = [pattern for pattern in patterns if not pattern.is_constant]
    if not computed and not any("%f" in text for text in pattern_texts):
        return node
    catalog.faults.add(Fault.PATTERN)
    misread = ex.string("%([:#]*z|[+f])" if node.op == "to_date" else "%f")
    message = f"a computed pattern of {node.op} has %f or an offset: make it a constant, or use %.f"
    for pattern in computed:
        value = fail_if(ex.call("regexp_like", pattern, misread), message, value)
    return node.with_args([value, *map(_correct_fraction_field, patterns, pattern_texts)])


def _check_patterns_of_number(function: str, pattern_texts: list[str]) -> None:
    """DataFusion counts a number from 1970. Refuse a pattern that would read it otherwise.

    ``to_timestamp(20260105, '%Y%m%d')`` would be a time in August 1970.
    """
    if pattern_texts[0] not in _EPOCH_PATTERNS.get(function, ()):
        _refuse(f"{function} applies no pattern to a number: cast it to text, or omit the pattern")


def _correct_fraction_field(pattern: Expr, pattern_text: str) -> Expr:
    """Make ``%f`` in a constant pattern parse a fraction of a second.

    DataFusion reads ``%f`` as a number of nanoseconds, so ``01.5`` gives 1.000000005 seconds::

        before: to_timestamp(s, '%Y-%m-%d %H:%M:%S.%f')
        after:  to_timestamp(s, '%Y-%m-%d %H:%M:%S%.f')
    """
    if not pattern_text:
        return pattern
    parts = []
    for part in pattern_text.split("%%"):  # an escaped percent sign starts no field
        parts.append(part.replace(".%f", "%.f").replace("%f", "%9f"))
    return ex.string("%%".join(parts))


def _check_zone_argument(node: Expr, catalog: Catalog) -> None:
    """Refuse a pattern as the second argument of ``from_unixtime``."""
    zone = catalog.constant_text(node.args[1])
    if not zone:
        return
    try:
        check_time_zone(zone)
    except ConfigError:
        _refuse(f"from_unixtime takes a time zone, not {zone!r}: format a time with to_char")


def _is_foreign(pattern_text: str) -> bool:
    if not pattern_text:  # also stands for a pattern that is not constant
        return False
    return "%" not in pattern_text or "yyyy" in pattern_text.lower()


def _refuse(reason: str) -> NoReturn:
    raise QueryError(f"invalid query: {reason}")
