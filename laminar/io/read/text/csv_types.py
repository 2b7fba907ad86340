"""Type inference for CSV columns.

Invariant: a column gets a type only if no value changes. What may be a code rather than a number
(``00123``, ``1E5``, ``+1``, an id of 20 digits) stays text. The first choice is a type whose values
print as the text in the file: prices like ``12.50`` are decimals with a scale of two. Numbers in
mixed notations are floats (:data:`ANY_NUMBER`). A column may also use an unambiguous alternative
format (:data:`OTHER_FORMS`), or spreadsheet spellings like ``TRUE``, ``1,234.50``, ``2026/01/05``
and ``1.5E+03`` (:func:`_respelled`). Whether a value has a type depends on that value alone, so
types do not depend on the order of rows or on the block size.

An empty field is null in a typed column, and an empty string in a text column. Options can override
these rules: see :class:`ColumnTypes`.
"""

from __future__ import annotations

import datetime
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any, Final, TypeAlias

import pyarrow as pa
import pyarrow.compute as pc

from laminar.errors import ConfigError
from laminar.io.conversion.exact import doubles, plain_digits, text_as
from laminar.io.input_options import CsvOptions
from laminar.io.read.plan import Rules
from laminar.io.read.text.csv_values import usual_values
from laminar.support.option_names import spell

Types: TypeAlias = tuple[pa.DataType, ...]
"""The types that fit all values seen so far, best first. Text always fits, and comes last."""

INFERRED: Final[Types] = (
    pa.int64(),
    pa.float64(),
    pa.date32(),
    pa.timestamp("ms"),  # Parquet has no larger unit
    pa.timestamp("us"),
    pa.timestamp("ms", "UTC"),
    pa.timestamp("us", "UTC"),
    pa.bool_(),
)

ANY_NUMBER: Final = pa.list_(pa.float64())
"""Placeholder for numbers that a float holds, in any notation: ``7`` beside ``1.50``.

A column for which it is chosen is ``double``. Up to release 0.3 it ranks after text, so it is
chosen only if a file of another format declares the column as float; see :func:`counterparts`.
"""

DATE_ORDERS: Final[dict[str, pa.DataType]] = {
    order: pa.struct([(order, pa.date32())]) for order in ("dmy", "mdy")
}
"""Stand for dates like ``05/01/2026``. They come after text: such a column holds dates only if
exactly one order fits all of its values."""

OTHER_FORMS: Final[dict[pa.DataType, tuple[str, str]]] = {
    pa.date32(): (r"^(\d\d)\.(\d\d)\.(\d{4})$", r"\3-\2-\1"),
    pa.bool_(): (r"^([TF])(rue|alse)$", r"\1\2"),
    **{
        kind: (r"^(\d{4}-\d\d-\d\d)T([\d:.]+Z?)$", r"\1 \2")
        for kind in INFERRED
        if pa.types.is_timestamp(kind)
    },
}
"""Alternative formats (``14.01.2026``, Python's ``True``, ``2026-01-14T10:00:00Z``): the pattern of
each, and the replacement that gives the standard format."""

TYPED_BYTES_MAX: Final = 32
"""Longer values are text. Arrow takes seconds to reject a number of many megabytes."""

DECIMAL_DIGITS: Final = 18
"""Parquet stores decimals of up to this precision as 64-bit integers."""

PLAIN_MIN: Final = 1e-4
PLAIN_MAX: Final = 1e15
"""Between these all tools print a float without an exponent."""

FIRST_DAY: Final = datetime.date(1, 1, 1)
"""There is no year 0 for Python and SQL."""

TYPE_NAMES: Final[dict[str, pa.DataType]] = {
    "text": pa.string(),
    "varchar": pa.string(),
    "bigint": pa.int64(),
    "integer": pa.int32(),
    "int": pa.int32(),
    "smallint": pa.int16(),
    "tinyint": pa.int8(),
    "real": pa.float32(),
    "boolean": pa.bool_(),
    "date": pa.date32(),
    "timestamp": pa.timestamp("us"),
    "timestamptz": pa.timestamp("us", "UTC"),
}
"""SQL type names; Arrow's own names are accepted as well."""

THOUSANDS: Final = r"^-?[1-9]\d{0,2}(\.\d{3})+(,\d+)?$"
"""A number with points as thousands separators, and an optional decimal comma."""

TIME_WITH_POINTS: Final = r"^\d\d\.\d\d\.\d{4}$|:\d\d\.\d+"
"""A German date, or fractional seconds."""

_SCIENTIFIC: Final = r"^-?\d(\.\d{1,16})?[eE][-+][012]?\d?\d$"
_GROUPED: Final = r"^-?[1-9]\d{0,2}(,\d{3})+\.\d+$"
"""Without the point, ``1,234`` might have a decimal comma."""

_YEAR_FIRST: Final = r"^(\d{4})/(\d\d?)/(\d\d?)( |$)"
_YEAR_LAST: Final = r"^(\d\d?)[-/.](\d\d?)[-/.](\d{4})( |$)"
_NUMBER: Final = r"^-?(0|[1-9]\d*)(\.\d+)?$"
_NO_NUMBER: Final = r"^\d+E\d+$|^\d\d+e\d+$|[iI]|^-?(n|NA|Nan)|^-N"
"""Codes like ``12E3``, and the words that DuckDB and polars do not both read as numbers."""

_ZEROS: Final = r"(\.\d*?)0+$"
"""Trailing zeros after a decimal point."""

_WITH_POINT: Final = re.compile(r"'[^']*\0[^']*'")
_AS_IN_THE_FILE: Final = str.maketrans("\0.", ".,")
"""Restores the points and commas that :class:`ColumnTypes` replaced, in Arrow's message."""

_DECIMAL: Final = re.compile(r"(?:decimal|numeric)\((\d+),\s*(\d+)\)")

compute: Final[Any] = pc  # the stubs reject many valid calls


def type_named(name: str, option: str = "--csv-types") -> pa.DataType:
    """Parse a type name. Raises :class:`~laminar.errors.ConfigError` if it is unknown."""
    name = name.strip().lower()
    decimal = _DECIMAL.fullmatch(name)
    try:
        if decimal is not None:
            return pa.decimal128(int(decimal[1]), int(decimal[2]))
        alias: Any = pa.type_for_alias
        kind: pa.DataType = TYPE_NAMES.get(name) or alias(name)
        return kind
    except ValueError:
        known = ", ".join([*TYPE_NAMES, "double", "decimal(12,2)"])
        message = f"{spell(option)}: {name!r} is not a type; choose from {known}"
        raise ConfigError(message) from None


class ColumnTypes:
    """Applies the CSV options to columns of text."""

    def __init__(
        self,
        options: CsvOptions,
        rules: Rules = Rules.CURRENT,
        exact: Mapping[str, pa.DataType] | None = None,
    ) -> None:
        """The values of the columns ``exact`` must have those types without any change."""
        self._options = options
        self._rules = rules
        self._keeps_nulls = bool(options.nulls) or options.strict_nulls
        self._exact = exact or {}
        self._given = {column: type_named(name) for column, name in options.types.items()}
        self._given |= self._exact

    def fitting(self, name: str, text: Any, among: Types | None = None) -> Types | None:
        """See :func:`fitting`."""
        if name in self._given:
            return (self._given[name],)
        if self._options.all_text:
            return (pa.string(),)
        return fitting(self._plain(text), among, self._rules)

    def declared(self, name: str, text: Any) -> Any:
        """Convert a column if its type is given. Raises ``pyarrow.ArrowInvalid``."""
        return self.typed(name, text, self._given[name]) if name in self._given else text

    def typed(self, name: str, text: Any, kind: Any, *, is_short: bool = False) -> Any | None:
        """See :func:`typed`. If ``is_short``, decimals may be returned in 64 bits.

        Raises ``pyarrow.ArrowInvalid`` for a value that is not of the type given.
        """
        if not pa.types.is_string(text.type):  # see declared()
            return text.cast(kind)
        if pa.types.is_string(kind):
            return text if self._keeps_nulls else typed(text, kind)
        plain = self._plain(text)
        if name not in self._given:
            short = pa.decimal64(kind.precision, kind.scale) if is_short else None
            values = None if short is None else usual_values(plain, short)
            return typed(plain, kind, self._rules) if values is None else values
        convert: Any = text_as if name in self._exact else pa.Array.cast
        try:
            with suppress(pa.ArrowInvalid):
                return convert(plain, kind)
            if kind == pa.date32():
                plain = pc.replace_substring_regex(plain, *OTHER_FORMS[kind])
            return convert(_respelled(plain, kind), kind)
        except pa.ArrowInvalid as error:
            message = _WITH_POINT.sub(lambda match: match[0].translate(_AS_IN_THE_FILE), str(error))
            raise pa.ArrowInvalid(f"cannot convert column {name!r} to {kind}: {message}") from error

    def _plain(self, text: Any) -> Any:
        """Normalise a column according to the options: empty fields, dates and number formats."""
        if self._keeps_nulls:
            text = compute.if_else(compute.equal(text, ""), None, text)
        if self._options.date_order:
            text = _iso_dates(text, self._options.date_order)
        if mark := self._options.thousands:
            grouped = rf"^-?[1-9]\d{{0,2}}(\x{{{ord(mark):x}}}\d{{3}})+([.,]\d+)?$"
            text = _ungrouped(text, grouped, mark)
        if self._options.decimal_comma:
            marked = compute.match_substring_regex(text, THOUSANDS)
            number = compute.if_else(marked, compute.replace_substring(text, ".", ""), text)
            number = compute.replace_substring(number, ".", "\0")  # a stray point must not parse
            number = compute.replace_substring(number, ",", ".")
            is_time = compute.match_substring_regex(text, TIME_WITH_POINTS)
            text = compute.if_else(is_time, text, number)
        return text


def fitting(text: Any, among: Types | None = None, rules: Rules = Rules.CURRENT) -> Types | None:
    """The types that fit a column's values, limited to ``among`` if earlier values were seen.

    An empty field is null in ``text``. Returns None until a value is seen.
    """
    if text.null_count == len(text) or among == (pa.string(),):
        return among
    if among is None:
        among = (pa.string(),)
        if pc.max(pc.binary_length(text)).as_py() <= TYPED_BYTES_MAX:
            last = (ANY_NUMBER, pa.string()) if rules.since_0_4 else (pa.string(), ANY_NUMBER)
            among = (*INFERRED, *_decimals(text), *last, *DATE_ORDERS.values())
    first = text.drop_null().slice(0, 1)  # Arrow takes microseconds to refuse each of many values
    start = first[0].as_py()[:TYPED_BYTES_MAX]
    among = tuple(kind for kind in among if _may_start(kind, start))
    among = tuple(kind for kind in among if typed(first, kind, rules) is not None)
    return tuple(kind for kind in among if typed(text, kind, rules) is not None)


def _may_start(kind: pa.DataType, value: str) -> bool:
    """A cheap first test. Arrow compiles a pattern in each call, which dominates for tiny files."""
    if pa.types.is_temporal(kind) or pa.types.is_struct(kind):
        return re.match(r"\d+[-/.]\d+[-/.]", value) is not None
    return kind in (pa.string(), pa.bool_()) or re.match(r"-?[\d.]|NaN", value) is not None


def typed(text: Any, kind: pa.DataType, rules: Rules = Rules.CURRENT) -> Any | None:
    """A column of text, null where a field is empty, as ``kind``.

    None when a value would not convert back to the same text or its standard spelling.
    """
    if pa.types.is_string(kind):
        return text.fill_null("") if text.null_count else text
    if kind == ANY_NUMBER:
        return _any_number(text) if rules.since_0_4 else _float(text)
    if kind in DATE_ORDERS.values():
        return None if rules.legacy else _kept(_iso_dates(text, kind.field(0).name), pa.date32())
    values = usual_values(text, kind)
    if values is not None and (rules.since_0_3 or not pa.types.is_timestamp(kind)):
        return values
    values = _kept(text, kind)
    if values is None and rules.since_0_3 and pa.types.is_temporal(kind):
        like = pa.timestamp("us") if pa.types.is_timestamp(kind) else pa.date32()
        standard = pc.replace_substring_regex(_respelled(text, kind), *OTHER_FORMS[like])
        return _kept(standard, kind, mixed=True)
    if values is None and not rules.legacy:
        standard = _respelled(text, kind)
        values = _scientific(standard) if kind == pa.float64() else _kept(standard, kind)
    if values is None and kind in OTHER_FORMS:
        form, usual = OTHER_FORMS[kind]
        if compute.all(compute.match_substring_regex(text, form)).as_py():
            text = compute.replace_substring_regex(text, form, usual)
            return _kept(compute.utf8_lower(text) if kind == pa.bool_() else text, kind)
    return values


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


def _scientific(text: Any) -> Any | None:
    """Floats, of which some have a signed exponent. ``1E5`` may be an identifier."""
    others = text.filter(compute.invert(compute.match_substring_regex(text, _SCIENTIFIC)))
    return None if _kept(others, pa.float64()) is None else text.cast(pa.float64())


def _kept(text: Any, kind: pa.DataType, *, mixed: bool = False) -> Any | None:
    """``text`` cast to ``kind`` if every value round-trips, in one format unless ``mixed``."""
    try:
        values: Any = text.cast(kind)
    except pa.ArrowInvalid:
        return None
    matched = None
    for printed in _printed(values):
        if printed.equals(text):
            return values
        if mixed:
            equal = compute.equal(printed, text)
            matched = equal if matched is None else compute.or_kleene(matched, equal)
    is_kept = matched is not None and matched.true_count == len(text) - text.null_count
    return values if is_kept else None


def _any_number(text: Any) -> Any | None:
    """Numbers as floats, if none loses a digit or looks like a code."""
    if (pc.max(pc.binary_length(text)).as_py() or 0) > TYPED_BYTES_MAX:
        return None
    if plain_digits(text) is None:
        text = _respelled(text, pa.float64())
        if pc.match_substring_regex(text, _NO_NUMBER).true_count:
            return None
    try:
        return doubles(text)
    except pa.ArrowInvalid:
        return None


def _float(text: Any) -> Any | None:
    """What :func:`_any_number` is up to release 0.3, which allows no exponent."""
    if not compute.all(compute.match_substring_regex(text, _NUMBER), min_count=0).as_py():
        return None
    values = text.cast(pa.float64())
    shortest = compute.replace_substring_regex(text, _ZEROS, r"\1")
    shortest = compute.utf8_rtrim(shortest, ".")
    return values if values.cast(pa.string()).equals(shortest) else None


def settle(columns: Iterable[tuple[str, Types | None]]) -> dict[str, pa.DataType]:
    """The common type for each column name, given the candidates; text if there is no value.

    If several types fit, the first column's preference decides.
    """
    return {name: best(types) for name, types in candidates(columns).items()}


def candidates(columns: Iterable[tuple[str, Types | None]]) -> dict[str, Types | None]:
    """The types that fit all columns of each name; None if none has a value."""
    common: dict[str, Types | None] = {}
    for name, types in columns:
        before = common.get(name)
        if before is None or types is None:
            common[name] = before or types
        else:
            common[name] = tuple(kind for kind in before if kind in types)
    return common


def is_undecided(types: Types | None) -> bool:
    """Whether more values could turn text into a type: there are none, or only ambiguous dates."""
    return types is None or all(order in types for order in DATE_ORDERS.values())


def best(types: Types | None) -> pa.DataType:
    """The type of a column with these candidates."""
    types = types or (pa.string(),)
    orders = [kind for kind in types if kind in DATE_ORDERS.values()]
    return orders[0] if types[0] == pa.string() and len(orders) == 1 else types[0]


def counterparts(kind: Any, rules: Rules = Rules.CURRENT) -> Types | None:
    """The types allowed for a CSV column that has type ``kind`` in a file of another format.

    Widths and units may differ: the common schema uses the wider ones.
    """
    if pa.types.is_null(kind):
        return None
    if pa.types.is_integer(kind) and kind != pa.uint64():
        floats = (ANY_NUMBER,) if rules.since_0_4 else ()
        return (pa.int64(), *floats, pa.string())
    if pa.types.is_floating(kind):
        return (ANY_NUMBER, pa.float64())
    elif pa.types.is_timestamp(kind):
        zone = kind.tz and "UTC"
        return (pa.timestamp("ms", zone), pa.timestamp("us", zone), pa.string())
    elif pa.types.is_date32(kind):
        return (kind, pa.string(), *DATE_ORDERS.values())
    elif pa.types.is_decimal(kind):
        kind = pa.decimal128(DECIMAL_DIGITS, kind.scale)
    return (kind, pa.string())


def _decimals(text: Any) -> Types:
    """The decimal type with as many places as the first value has."""
    places = len(text.drop_null()[0].as_py().partition(".")[2])
    return (pa.decimal128(DECIMAL_DIGITS, places),) if 0 < places < DECIMAL_DIGITS else ()


def _printed(values: Any) -> Iterator[Any]:
    """Yield each common text format of the values; null where tools disagree on the format."""
    if pa.types.is_temporal(values.type):
        first = pa.scalar(FIRST_DAY).cast(values.type)
        values = compute.if_else(compute.greater_equal(values, first), values, None)
        if pa.types.is_timestamp(values.type):
            for unit in ("s", "ms", "us"):
                yield values.cast(pa.timestamp(unit, values.type.tz), safe=False).cast(pa.string())
        yield values.cast(pa.string())
        return
    text = values.cast(pa.string())
    if not pa.types.is_floating(values.type):
        yield text
        return
    size = compute.abs(values)
    plain = compute.or_(
        compute.and_(compute.greater_equal(size, PLAIN_MIN), compute.less(size, PLAIN_MAX)),
        compute.equal(size, 0.0),
    )
    whole = compute.equal(compute.trunc(values), values)
    with_point = compute.binary_join_element_wise(text, ".0", "")
    yield compute.if_else(plain, compute.if_else(whole, with_point, text), None)
