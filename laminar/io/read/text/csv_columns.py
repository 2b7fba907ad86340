"""Infers the types of CSV columns from their text, and converts them.

What may be a code rather than a number (``00123``, ``1E5``, an id of 20 digits) stays text. Whether
a value has a type depends on that value and on the file's decimal mark alone, so types do not
depend on the order of rows or on the block size.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import cache, cached_property
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from laminar.io.conversion.exact import SAFE_DIGITS, is_moment, is_number, plain_digits, text_as
from laminar.io.input_options import CsvOptions
from laminar.io.read.plan import Rules
from laminar.io.read.text.csv_spellings import (
    NULL_MARKERS,
    SPACES,
    standard_moments,
    standard_numbers,
    standard_times,
    without_markers,
)
from laminar.io.read.text.csv_types import (
    ANY_NUMBER,
    DATE_ORDERS,
    LONG_NUMBER,
    MOMENTS,
    Types,
    decimals,
    in_order,
    order_of,
    stands_for,
    type_named,
)
from laminar.io.read.text.csv_values import (
    TYPED_BYTES_MAX,
    any_numbers,
    booleans,
    has_only_digits,
    iso_moments,
    longest,
    printed_numbers,
    usual_numbers,
)
from laminar.support.option_names import spell

PROBED_ROWS: Final = 256
"""So many rows are tried first, because Arrow takes microseconds to refuse each value."""

_TEXT: Final[Types] = (pa.string(),)
_NAIVE, _ZONED = MOMENTS[1:4], MOMENTS[4:]

_NUMBER: Final = re.compile(
    r"[-+(\u2212]?([\d.,'\u2019\s]+([eE][-+]?\d+)?|inf\w*|nan)[-)]?", re.IGNORECASE
)
_DATE_WITH_POINTS: Final = re.compile(r"\d+\.\d\d?\.\d+")
_MOMENT: Final = re.compile(r"\d+[-/.]\w+[-/.]\d|[\w ,./-]{5,}\b\d\d(\d\d)?\b")
_ISO_MOMENT: Final = re.compile(r"\d{4}-\d\d-\d\d([ T]\d\d:[\d:.]+(?P<zone>Z|[-+][\d:]+)?)?")
_LONG_NUMBER: Final = r"^-?(0|[1-9]\d{0,17})(\.\d{0,20})?$"


class ColumnTypes:
    """Applies the CSV options to columns of text, in which an empty field is null."""

    def __init__(
        self,
        options: CsvOptions,
        rules: Rules = Rules.CURRENT,
        exact: Mapping[str, pa.DataType] | None = None,
        decimal_mark: str = "",
    ) -> None:
        """The values of the columns ``exact`` must have those types without any change."""
        self._options = options
        self._rules = rules
        self._exact = exact or {}
        self._mark = "," if options.decimal_comma else "." if options.thousands else decimal_mark
        self._given = {column: type_named(name) for column, name in options.types.items()}
        self._given |= self._exact

    def may_doubt(self, name: str) -> bool:
        """Whether a column could be text although the user means numbers or dates."""
        return self._rules.since_0_8 and name not in self._given and not self._options.all_text

    def with_options(self, **changes: Any) -> ColumnTypes:
        """A copy with other CSV options."""
        return ColumnTypes(replace(self._options, **changes), decimal_mark=self._mark)

    def fitting(self, name: str, text: Any, among: Types | None = None) -> Types | None:
        """The types that fit a column's values, limited to ``among`` if earlier values were seen.

        Returns None until a value is seen.
        """
        if name in self._given or self._options.all_text:
            return (self._given.get(name, pa.string()),)
        if text.null_count == len(text) or among == _TEXT:
            return among
        return self._fitting(text, among)

    def declared(self, name: str, text: Any) -> Any:
        """Convert a column if its type is given. Raises ``pyarrow.ArrowInvalid``."""
        return self.typed(name, text, self._given[name]) if name in self._given else text

    def typed(self, name: str, text: Any, kind: Any, *, is_short: bool = False) -> Any | None:
        """A column as ``kind``; None if a value would change. With ``is_short``, maybe in 64 bits.

        Raises ``pyarrow.ArrowInvalid`` for a value that is not of the type given.
        """
        if not pa.types.is_string(text.type):  # see declared()
            return text.cast(kind)
        if pa.types.is_string(kind):
            return self._text(text)
        if name not in self._given:
            short = pa.decimal64(kind.precision, kind.scale) if is_short else None
            values = usual_numbers(text, short) if short and self._mark != "," else None
            return self._inferred(text, kind) if values is None else values
        try:
            return self._converted(text, kind, is_exact=name in self._exact)
        except pa.ArrowInvalid as error:
            # The reader retries a block row by row. Arrow's message has the rewritten value.
            cause = f"{text[0].as_py()!r:.60} does not fit" if len(text) == 1 else str(error)
            if pa.types.is_temporal(kind) and any(map(order_of, self._fitting(text, None) or ())):
                cause += f" without {spell('--csv-date-order')}"
            raise pa.ArrowInvalid(f"cannot convert column {name!r} to {kind}: {cause}") from error

    def _fitting(self, text: Any, among: Types | None) -> Types | None:
        column = _Column(text, self._options, self._mark)
        if (first := column.first) is None:
            return among
        if len(first) > TYPED_BYTES_MAX or (among is None and longest(text) > TYPED_BYTES_MAX):
            return _TEXT
        kinds = column.possible_types()
        if among is not None:
            kinds = tuple(kind for kind in among if kind in kinds or pa.types.is_decimal(kind))
        if len(text) > PROBED_ROWS:
            kinds = tuple(
                filter(_Column(text[:PROBED_ROWS], self._options, self._mark).fits, kinds)
            )
        return tuple(filter(column.fits, kinds))

    def _inferred(self, text: Any, kind: pa.DataType) -> Any | None:
        return _Column(text, self._options, self._mark).values(kind)

    def _text(self, text: Any) -> Any:
        return text

    def _converted(self, text: Any, kind: pa.DataType, *, is_exact: bool) -> Any:
        convert: Any = text_as if is_exact or pa.types.is_time(kind) else pa.Array.cast
        column = _Column(text, self._options, self._mark, is_declared=not is_exact)
        refusals = []
        for spelling in column.spellings(kind):
            try:
                return convert(spelling, kind)
            except pa.ArrowInvalid as error:
                refusals.append(error)
        raise refusals[-1]


class _Column:
    """Some values of a column. Each spelling and conversion is computed once, when it is needed."""

    def __init__(
        self, text: Any, options: CsvOptions, mark: str, *, is_declared: bool = False
    ) -> None:
        self._text, self._options, self._mark, self._is_declared = text, options, mark, is_declared
        self._moments: dict[str, Any] = {}
        self._values: dict[tuple[str, int], Any | None] = {}

    @cached_property
    def first(self) -> str | None:
        """The first value that is no null marker."""
        first = _first(self._text)
        is_plain = first is None or (first.strip(SPACES) == first and first not in NULL_MARKERS)
        return first if is_plain else _first(self._present)

    def possible_types(self) -> Types:
        """The candidates for a column that starts like this one, best first."""
        first = self.first or ""
        if _NUMBER.fullmatch(first) and not _DATE_WITH_POINTS.fullmatch(first):
            number = first if self._has_digits else _first(self._numbers) or ""
            is_integer = number.strip("-").isdigit()
            exact = (pa.int64(),) if is_integer else (pa.float64(), *decimals(number.rstrip("-")))
            return (*exact, ANY_NUMBER, LONG_NUMBER, pa.string())
        if iso := _ISO_MOMENT.fullmatch(first):
            return _with_orders(_ZONED if iso["zone"] else _NAIVE if iso[1] else MOMENTS[:4])
        if _MOMENT.match(first):
            return _with_orders(MOMENTS if ":" in first else MOMENTS[:4])
        return (pa.bool_(), pa.string()) if first.lower() in ("true", "false") else _TEXT

    def fits(self, kind: pa.DataType) -> bool:
        """Whether :meth:`values` has a result."""
        if pa.types.is_string(kind) or (kind in (ANY_NUMBER, LONG_NUMBER) and self._are_short):
            return True
        return self.values(kind) is not None

    def values(self, kind: pa.DataType) -> Any | None:
        """The column as ``kind``, which may be a placeholder. None if a value would change."""
        order = order_of(kind)
        kind = stands_for(kind) if order else kind
        for spelling in self.spellings(kind, order):
            if (values := self._parsed(spelling, kind)) is not None:
                return values
        return None

    def spellings(self, kind: pa.DataType, order: str = "") -> Iterator[Any]:
        """Forms of the text from which ``kind`` may be parsed, the cheapest first."""
        if is_number(stands_for(kind)):
            if self._has_digits:
                yield self._text
            if not (self._has_digits and self._are_short):
                yield self._numbers
        elif pa.types.is_time(kind):
            yield standard_times(self._present)
        elif not is_moment(kind):
            yield self._text
            yield self._present
        else:
            if iso := _ISO_MOMENT.fullmatch(self.first or ""):
                yield self._text
                if self._parsed(self._text, pa.timestamp("us", iso["zone"] and "UTC")) is not None:
                    return
                yield self._present
            given = self._options.date_order
            if (order := given or order) not in self._moments:
                self._moments[order] = standard_moments(
                    self._present, order, short_years=bool(given)
                )
            yield self._moments[order]

    def _parsed(self, spelling: Any, kind: pa.DataType) -> Any | None:
        key = str(kind), id(spelling)  # this object keeps each spelling alive
        if key not in self._values:
            self._values[key] = _parsed(spelling, kind)
        return self._values[key]

    @cached_property
    def _are_short(self) -> bool:
        """Whether the values are standard numbers of so few digits that every type keeps them."""
        digits = plain_digits(self._text) if self._has_digits else None
        if digits is None or digits.longest > SAFE_DIGITS:
            return False
        with suppress(pa.ArrowInvalid):
            return bool(self._text.cast(pa.float64()))
        return False

    @cached_property
    def _has_digits(self) -> bool:
        return self._mark != "," and has_only_digits(self._text)

    @cached_property
    def _present(self) -> Any:
        return without_markers(self._text, trim=self._options.trim is not False)

    @cached_property
    def _numbers(self) -> Any:
        thousands = self._options.thousands
        return standard_numbers(self._present, self._mark, thousands, declared=self._is_declared)


def _first(text: Any) -> str | None:
    values = text.drop_null() if len(text) and not text[0].is_valid else text
    return values[0].as_py() if len(values) else None


def _parsed(text: Any, kind: pa.DataType) -> Any | None:
    if kind == ANY_NUMBER:
        return any_numbers(text)
    if kind == LONG_NUMBER:
        return None if pc.match_substring_regex(text, _LONG_NUMBER).false_count else text.cast(kind)
    if is_moment(kind):
        return iso_moments(text, kind)
    return booleans(text) if kind == pa.bool_() else printed_numbers(text, kind)


@cache
def _with_orders(kinds: Types) -> Types:
    return (*kinds, pa.string(), *(in_order(it, kind) for it in DATE_ORDERS for kind in kinds))
