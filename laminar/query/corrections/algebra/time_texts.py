"""Adapts the text of a time to DataFusion: adds missing seconds, and removes an offset."""

from __future__ import annotations

import re
from typing import Final

from laminar.query.corrections.algebra import expressions as ex
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Expr

WITHOUT_SECONDS: Final = re.compile(r"^([0-9-]{10}[Tt ][0-9]{2}:[0-9]{2})($|[^:.0-9])")
"""The second group is the start of an offset or a zone. DataFusion also evaluates this pattern."""

WITH_OFFSET: Final = re.compile(
    r"(?m)^([0-9-]{10}[Tt ][0-9:.]+) *(?:[+-][0-9]{2}(?::?[0-9]{2})?|[A-Z][A-Za-z][\w/+-]+)$"
)
"""Matches a local time, which is the group, with an offset or the name of a zone."""

_MINUTES_END: Final = len("2026-03-05 11:30")


def with_seconds(text: Expr, catalog: Catalog) -> Expr:
    """Return ``text`` with ``:00`` after its minutes, if it is a timestamp without seconds."""
    if (literal := ex.string_of(text)) is not None:
        return ex.string(WITHOUT_SECONDS.sub(r"\1:00\2", literal))
    if not can_repeat(text, catalog):
        return _completed(text)
    # This test is several times faster than the pattern.
    has_minutes = ex.infix(">=", ex.call("octet_length", text), ex.number(_MINUTES_END))
    after_minutes = ex.call("substr", text, ex.number(_MINUTES_END + 1), ex.number(1))
    may_lack_seconds = ex.all_of([has_minutes, ex.infix("<>", after_minutes, ex.string(":"))])
    return ex.case(may_lack_seconds, _completed(text), text)


def with_seconds_or_null(text: Expr) -> Expr:
    """Like :func:`with_seconds`, but null for any other text, which is faster if that is long."""
    lacks_seconds = ex.call("regexp_like", text, ex.string(WITHOUT_SECONDS.pattern))
    return ex.case(lacks_seconds, _completed(text))


def without_offset(text: Expr, catalog: Catalog) -> Expr:
    """Return the local time that ``text`` states. DataFusion would convert it to UTC."""
    if text.op in ("STRING", "PARAMETER"):
        match = WITH_OFFSET.fullmatch(ex.string_of(text) or catalog.constant_text(text))
        return ex.string(match[1]) if match else text
    local = ex.call("regexp_replace", text, ex.string(WITH_OFFSET.pattern), ex.string("${1}"))
    if not can_repeat(text, catalog):
        return local
    # This test is several times faster than the pattern.
    rest = ex.call("substr", text, ex.number(_MINUTES_END + 1))
    suffix = ex.call("rtrim", rest, ex.string("0123456789:.Z"))
    is_long = ex.infix(">", ex.call("octet_length", text), ex.number(_MINUTES_END))
    return ex.case(ex.all_of([is_long, ex.infix("<>", suffix, ex.string(""))]), local, text)


def can_repeat(text: Expr, catalog: Catalog) -> bool:
    """False if copies of ``text`` would cost calls, leave their ``CASE``, or prevent pruning."""
    if text.has("SUBQUERY") and not text.columns:
        return False
    return not text.has("RANDOM", *catalog.user_functions)


def _completed(text: Expr) -> Expr:
    pattern, replacement = ex.string(WITHOUT_SECONDS.pattern), ex.string("${1}:00${2}")
    return ex.call("regexp_replace", text, pattern, replacement)
