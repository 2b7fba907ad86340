"""How releases up to 0.7 convert CSV columns, for the stored jobs that they began.

Such a job must go on with the same types, values and bad rows. An empty field is an empty string in
a text column, and only a few spellings have a type.
"""

from __future__ import annotations

import re
from contextlib import suppress
from functools import partial, reduce
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from laminar.io.conversion.exact import plain_digits, text_as
from laminar.io.read.text.csv_columns import ColumnTypes
from laminar.io.read.text.csv_types import ANY_NUMBER, MOMENTS, Types, decimals, in_order, order_of
from laminar.io.read.text.csv_values import (
    any_numbers,
    iso_moments,
    longest,
    printed_numbers,
    printing_alike,
    usual_numbers,
)

_TYPED_BYTES_MAX: Final = 32
_UNITS: Final[tuple[Any, ...]] = ("s", "ms", "us")
_TIMESTAMP_LENGTHS: Final = {19, 23, 26}
_GERMAN_DATE: Final = (r"^(\d\d)\.(\d\d)\.(\d{4})$", r"\3-\2-\1")
_WITH_T: Final = (r"^(\d{4}-\d\d-\d\d)T([\d:.]+Z?)$", r"\1 \2")
_THOUSANDS: Final = r"^-?[1-9]\d{0,2}(\.\d{3})+(,\d+)?$"
_TIME_WITH_POINTS: Final = r"^\d\d\.\d\d\.\d{4}$|:\d\d\.\d+"
_GROUPED: Final = r"^-?[1-9]\d{0,2}(,\d{3})+\.\d+$"
_YEAR_FIRST: Final = r"^(\d{4})/(\d\d?)/(\d\d?)( |$)"
_YEAR_LAST: Final = r"^(\d\d?)[-/.](\d\d?)[-/.](\d{4})( |$)"

compute: Final[Any] = pc  # the stubs reject many valid calls


class EarlierColumnTypes(ColumnTypes):
    """:class:`.ColumnTypes` by the rules of those releases."""

    def _fitting(self, text: Any, among: Types | None) -> Types | None:
        text = self._plain(text)
        if text.null_count == len(text):
            return among
        first = text.drop_null().slice(0, 1)
        start = first[0].as_py()[:_TYPED_BYTES_MAX]
        if among is None:
            if longest(text) > _TYPED_BYTES_MAX:
                return (pa.string(),)
            last = (ANY_NUMBER, pa.string())[:: 1 if self._rules.since_0_4 else -1]
            moments = (kind for kind in MOMENTS if getattr(kind, "unit", "") != "ns")
            orders = (in_order(order, pa.date32()) for order in ("dmy", "mdy"))
            among = (
                pa.int64(),
                pa.float64(),
                *moments,
                pa.bool_(),
                *decimals(start),
                *last,
                *orders,
            )
        among = tuple(kind for kind in among if _may_start(kind, start))
        among = tuple(kind for kind in among if self._parsed(first, kind) is not None)
        return tuple(kind for kind in among if self._parsed(text, kind) is not None)

    def _inferred(self, text: Any, kind: pa.DataType) -> Any | None:
        return self._parsed(self._plain(text), kind)

    def _text(self, text: Any) -> Any:
        keeps_nulls = self._options.nulls or self._options.strict_nulls
        return text.fill_null("") if text.null_count and not keeps_nulls else text

    def _converted(self, text: Any, kind: pa.DataType, *, is_exact: bool) -> Any:
        plain = self._plain(text)
        convert: Any = text_as if is_exact else pa.Array.cast
        with suppress(pa.ArrowInvalid):
            return convert(plain, kind)
        if kind == pa.date32():
            plain = pc.replace_substring_regex(plain, *_GERMAN_DATE)
        return convert(_respelled(plain, kind), kind)

    def _plain(self, text: Any) -> Any:
        if self._options.nulls or self._options.strict_nulls:
            text = compute.if_else(compute.equal(text, ""), None, text)
        if self._options.date_order:
            text = _iso_dates(text, self._options.date_order)
        if mark := self._options.thousands:
            grouped = rf"^-?[1-9]\d{{0,2}}(\x{{{ord(mark):x}}}\d{{3}})+([.,]\d+)?$"
            text = _ungrouped(text, grouped, mark)
        if self._options.decimal_comma:
            number = compute.replace_substring(_ungrouped(text, _THOUSANDS, "."), ".", "?")
            number = compute.replace_substring(number, ",", ".")
            is_time = compute.match_substring_regex(text, _TIME_WITH_POINTS)
            text = compute.if_else(is_time, text, number)
        return text

    def _parsed(self, text: Any, kind: pa.DataType) -> Any | None:
        rules = self._rules
        if pa.types.is_string(kind):
            return text
        if kind == ANY_NUMBER:
            return _any_number(text) if rules.since_0_4 else _float(text)
        if order := order_of(kind):
            return None if rules.legacy else _moments(_iso_dates(text, order), pa.date32())
        if pa.types.is_temporal(kind):
            return self._temporal(text, kind)
        if not rules.legacy:
            usual = usual_numbers(text, kind)
            return printed_numbers(_respelled(text, kind), kind) if usual is None else usual
        if kind == pa.bool_() and _all_match(text, r"^(True|False)$"):
            text = pc.ascii_lower(text)
        return printing_alike(text, kind)

    def _temporal(self, text: Any, kind: Any) -> Any | None:
        other_form = _WITH_T if pa.types.is_timestamp(kind) else _GERMAN_DATE
        standard = partial(pc.replace_substring_regex, pattern=other_form[0])
        if self._rules.since_0_3:
            if (values := _usual_moments(text, kind)) is not None:
                return values
            text = standard(_respelled(text, kind), replacement=other_form[1])
            return _moments(text, kind, mixed=True)
        values = _moments(text if self._rules.legacy else _respelled(text, kind), kind)
        if values is None and _all_match(text, other_form[0]):
            return _moments(standard(text, replacement=other_form[1]), kind)
        return values


def _may_start(kind: pa.DataType, value: str) -> bool:
    """A cheap first test. Arrow compiles a pattern in each call, which dominates for tiny files."""
    if pa.types.is_temporal(kind) or pa.types.is_struct(kind):
        return re.match(r"\d+[-/.]\d+[-/.]", value) is not None
    return kind in (pa.string(), pa.bool_()) or re.match(r"-?[\d.]|NaN", value) is not None


def _respelled(text: Any, kind: pa.DataType) -> Any:
    """Rewrite the unambiguous spreadsheet spellings of ``kind``; other values stay."""
    if pa.types.is_boolean(kind):
        return pc.ascii_lower(text)
    if pa.types.is_temporal(kind):
        return _iso_dates(text, "ymd")
    if pa.types.is_floating(kind) or pa.types.is_decimal(kind):
        return _ungrouped(text, _GROUPED, ",")
    return text


def _ungrouped(text: Any, pattern: str, mark: str) -> Any:
    grouped = compute.match_substring_regex(text, pattern)
    return compute.if_else(grouped, compute.replace_substring(text, mark, ""), text)


def _iso_dates(text: Any, order: str) -> Any:
    pattern = _YEAR_FIRST if order == "ymd" else _YEAR_LAST
    matches = compute.match_substring_regex(text, pattern)
    if not matches.true_count:
        return text
    year, month, day = (order.index(part) + 1 for part in "ymd")
    padded = compute.replace_substring_regex(text, pattern, rf"\{year}-0\{month}-0\{day}\4")
    return compute.if_else(
        matches, compute.replace_substring_regex(padded, r"-0(\d\d)\b", r"-\1"), text
    )


def _all_match(text: Any, pattern: str) -> bool:
    return not pc.match_substring_regex(text, pattern).false_count


def _usual_moments(text: Any, kind: Any) -> Any | None:
    if pa.types.is_timestamp(kind):
        lengths = compute.binary_length(text).unique().drop_null().to_pylist()
        if not {length - bool(kind.tz) for length in lengths} <= _TIMESTAMP_LENGTHS:
            return None
        if kind.tz and compute.ends_with(text, "Z").false_count:
            return None
    return iso_moments(text, kind)


def _moments(text: Any, kind: Any, *, mixed: bool = False) -> Any | None:
    """``text`` as ``kind`` if every value prints as its text, in one unit unless ``mixed``."""
    if (values := iso_moments(text, kind)) is None:
        return None
    kinds = [kind] if kind == pa.date32() else [pa.timestamp(it, kind.tz) for it in _UNITS]
    equal = [compute.equal(values.cast(it, safe=False).cast(pa.string()), text) for it in kinds]
    if mixed:
        equal = [reduce(compute.or_, equal)]
    return values if any(not matches.false_count for matches in equal) else None


def _any_number(text: Any) -> Any | None:
    if longest(text) > _TYPED_BYTES_MAX:
        return None
    if plain_digits(text) is None:
        text = _respelled(text, pa.float64())
        if pc.match_substring_regex(text, "[iI]").true_count:
            return None
    return any_numbers(text)


def _float(text: Any) -> Any | None:
    """What :func:`_any_number` is up to release 0.3, which allows no exponent."""
    if not _all_match(text, r"^-?(0|[1-9]\d*)(\.\d+)?$"):
        return None
    values = text.cast(pa.float64())
    shortest = compute.utf8_rtrim(pc.replace_substring_regex(text, r"(\.\d*?)0+$", r"\1"), ".")
    return values if values.cast(pa.string()).equals(shortest) else None
