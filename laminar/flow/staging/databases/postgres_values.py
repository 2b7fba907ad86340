"""Converts values to the text that PostgreSQL parses for a column's type. Pure.

Invariant: the column gets the same value, whatever the settings of the session, or the conversion
raises. Only a ``numeric`` with a scale may round. The server's parser is not enough: it drops the
time of a timestamp for a ``date``, rounds for a ``real``, and refuses ``5.0`` for an ``integer``.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from decimal import Decimal
from functools import partial
from typing import Any, Final, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from laminar.flow.staging.databases.values import each_as_text, kind_of, portable
from laminar.io.conversion.arrays import concat_text
from laminar.io.conversion.cast import cast
from laminar.io.conversion.exact import check_numbers, exactly
from laminar.io.conversion.messages import convert
from laminar.io.nested import decoded_array, is_list, is_text, storage

_NUMBERS: Final = ("boolean", "integer", "float", "decimal", "text")
_MOMENTS: Final = ("date", "timestamp", "text")
_DECIMAL_DIGITS: Final = 76
_MINUTE_US: Final = 60_000_000
_DAY_US: Final = 24 * 60 * _MINUTE_US
_FIELDS_US: Final = {"day": _DAY_US, "hour": 60 * _MINUTE_US, "minute": _MINUTE_US}
_BYTES_MAX: Final = {"name": 63, '"char"': 1}


class ColumnType(NamedTuple):
    """A type of PostgreSQL, or that of the elements of an array."""

    declared: str
    name: str
    """Without the numbers in parentheses."""
    limit: int | None
    """The last of those numbers: a length, or the digits of a fraction."""
    may_round: bool

    @classmethod
    def of(cls, declared: str, *, may_round: bool = False) -> ColumnType:
        """Parse the result of ``format_type``."""
        limit = re.search(r"(-?\d+)\)", declared)
        name = re.sub(r"\(.*\)|(\[\])+$", "", declared)
        return cls(declared, name, int(limit[1]) if limit else None, may_round)

    @property
    def family(self) -> str:
        """The name, without the fields of an interval and the schema of ``citext``."""
        if self.name.startswith("interval "):
            return "interval"
        return "citext" if self.name.endswith(".citext") else self.name

    def orders(self, kind: str) -> bool:
        """Whether the column compares values of this kind as Arrow does."""
        wanted = (_ANY_DATE, _ANY_TIMESTAMP) if kind in _MOMENTS else (_integer, _float, _numeric)
        return _CONVERSIONS.get(self.family) in wanted


def encoded(values: Any, column: ColumnType) -> Any:
    """Values whose text in a CSV file the server stores unchanged. Raises ``ValueError``."""
    if values.null_count == len(values):
        return pa.nulls(len(values), pa.large_string())
    if column.declared.endswith("[]") and is_list(storage(values.type)):
        return _array_literals(getattr(values, "storage", values), column)
    if column.declared.endswith("[]"):  # the text of a whole array
        return _as_text(values)
    values = _fitted(values, column)
    return values if _kind(values) in _NUMBERS else _as_text(values)


def folded(keys: Any, column: ColumnType) -> Any:
    """Values that are equal if the column takes the ``keys`` as equal. Raises ``ValueError``."""
    if not is_text(keys.type) or column.declared.endswith("[]"):
        return keys
    if column.family in _FOLDS:
        return _FOLDS[column.family](keys if keys.type == pa.string() else _as_text(keys))
    is_parsed = column.orders("integer") or column.orders("date")
    return _fitted(keys, column) if is_parsed else keys


def _folded_uuids(keys: Any) -> Any:
    is_standard = pc.equal(pc.binary_length(keys), pa.scalar(36))
    if is_standard.false_count:
        return pc.ascii_lower(pc.replace_substring_regex(keys, "[-{}]", ""))
    upper = pc.ascii_upper(keys)  # unchanged keys spare the caller a search
    return upper if upper.equals(keys) else pc.ascii_lower(keys)


_FOLDS: Final[dict[str, Callable[[Any], Any]]] = {
    "uuid": _folded_uuids,
    "citext": pc.utf8_lower,
    **dict.fromkeys(("character", "bpchar"), lambda keys: pc.ascii_rtrim(keys, " ")),
    "numeric": lambda keys: pc.replace_substring_regex(keys, r"(\.\d*[1-9])0+$|\.0*$", r"\1"),
}


def _fitted(values: Any, column: ColumnType) -> Any:
    kind = _kind(values)
    if kind != "uuid":
        values = getattr(values, "storage", values)
    if values.type == pa.float16():
        values = values.cast(pa.float32())
    if pa.types.is_string_view(values.type):
        values = values.cast(pa.large_string())
    if column.family == "uuid" and values.type == pa.binary(16):
        return convert(values, pa.uuid())
    if kind == "bytes" and column.family != "bytea":
        values = values.cast(pa.large_binary()).cast(pa.large_string())
    return _CONVERSIONS.get(column.family, _parsed_by_the_server)(values, column)


def _integer(values: Any, column: ColumnType) -> Any:
    is_integer = _require(values, column, *_NUMBERS) == "integer"
    return values if is_integer else _number_as(values, pa.int64())  # the server checks the range


def _float(values: Any, column: ColumnType) -> Any:
    kind, wanted = _require(values, column, *_NUMBERS), pa.float64()
    narrowest = pa.float32() if column.name == "real" else wanted
    if kind == "integer":  # a large one may fit, and its shortest text as a float is another number
        return convert(values, narrowest)
    return values if values.type == narrowest else cast(_number_as(values, wanted), narrowest)


def _number_as(values: Any, kind: pa.DataType) -> Any:
    return exactly(values, kind) if is_text(values.type) else cast(values, kind)


def _numeric(values: Any, column: ColumnType) -> Any:
    kind = _require(values, column, *_NUMBERS)
    if kind == "boolean":
        return values.cast(pa.int8())
    if kind == "text":
        check_numbers(values)
    if column.limit is None or column.may_round:
        return values
    if kind in ("integer", "decimal") and getattr(values.type, "scale", 0) <= column.limit:
        return values
    scale = min(column.limit, _DECIMAL_DIGITS // 2)
    convert(values.cast(pa.string()), pa.decimal256(_DECIMAL_DIGITS, scale))
    return values


def _date(values: Any, column: ColumnType) -> Any:
    if _require(values, column, *_MOMENTS) == "text":
        values = convert(values, pa.timestamp("us"))
    if getattr(values.type, "tz", None):
        values = pc.local_timestamp(values)
    return convert(values, pa.date32())


def _timestamp(values: Any, column: ColumnType) -> Any:
    """With a zone in the text, the time zone of the session does not matter."""
    wanted = pa.timestamp("us", "UTC" if column.name.endswith("with time zone") else None)
    kind = _require(values, column, *_MOMENTS)
    values = convert(values, wanted) if kind == "text" else values.cast(wanted)
    _check_multiples(values, column, _step_us(column))
    return values


def _or_infinity(
    conversion: Callable[[Any, ColumnType], Any], values: Any, column: ColumnType
) -> Any:
    """Arrow has no infinite dates or timestamps."""
    if _kind(values) != "text":
        return conversion(values, column)
    is_infinite = pc.match_substring_regex(values, "^[-+]?infinity$", ignore_case=True)
    if not is_infinite.true_count:
        return conversion(values, column)
    texts = _as_text(values)
    finite = pc.if_else(is_infinite, pa.scalar(None, texts.type), texts)
    return pc.if_else(is_infinite, texts, _as_text(conversion(finite, column)))


def _money(values: Any, column: ColumnType) -> Any:
    """The server refuses an exponent."""
    if _kind(values) != "float":
        return values
    return each_as_text(_as_text(values), lambda text: f"{Decimal(text):f}")


def _time(values: Any, column: ColumnType) -> Any:
    has_zone = column.name.endswith("with time zone")
    if _require(values, column, "time", "text") == "text" and has_zone:
        _check_unlimited(column)
        return pc.replace_substring_regex(values, r"^([\d:.]+)$", r"\1Z")
    values = convert(values, pa.time64("us"))
    _check_multiples(values, column, _step_us(column))
    return concat_text(_as_text(values), "Z") if has_zone else values


def _interval(values: Any, column: ColumnType) -> Any:
    if _require(values, column, "duration", "text") == "text":
        _check_unlimited(column)
        return values
    last_field = column.name.rpartition(" ")[2]
    if last_field in ("year", "month"):
        raise ValueError(f"a duration does not fit {column.declared}")
    values = values.cast(pa.duration("us"))
    _check_multiples(values, column, _FIELDS_US.get(last_field, _step_us(column)))
    counts = values.cast(pa.int64())
    if last_field == "day":
        return concat_text(pc.divide(counts, _DAY_US), " days")
    # Before PostgreSQL 15, each number must fit 32 bits.
    minutes = pc.divide(counts, _MINUTE_US)
    rest = pc.subtract(counts, pc.multiply(minutes, _MINUTE_US))
    return concat_text(minutes, " minutes ", rest, " microseconds")


def _check_unlimited(column: ColumnType) -> None:
    """Only the server parses such text, and it would round the value to the column's limits."""
    if column.limit is not None or column.name.startswith("interval "):
        raise ValueError(f"text may not fit {column.declared}: cast it to a time or a duration")


def _bytea(values: Any, column: ColumnType) -> Any:
    if _kind(values) == "uuid":
        values = values.storage
    data = portable(values, _kind(values)).cast(pa.large_binary())
    return each_as_text(data, lambda item: f"\\x{item.hex()}")


def _limited_text(values: Any, column: ColumnType) -> Any:
    """The server would cut off spaces, or any characters of its own two types."""
    text = _as_text(values)
    if column.name in _BYTES_MAX:
        limit, lengths = _BYTES_MAX[column.name], pc.binary_length(text)
    elif column.limit is not None and pc.max(pc.binary_length(text)).as_py() > column.limit:
        limit, lengths = column.limit, pc.utf8_length(text)
    else:
        return text
    if pc.max(lengths).as_py() > limit:
        raise ValueError(f"the value is too long for {column.declared}")
    return text


def _parsed_by_the_server(values: Any, column: ColumnType) -> Any:
    """Such as an enum, a UUID or JSON."""
    return values


_ANY_DATE: Final = partial(_or_infinity, _date)
_ANY_TIMESTAMP: Final = partial(_or_infinity, _timestamp)
_CONVERSIONS: Final[dict[str, Callable[[Any, ColumnType], Any]]] = {
    **dict.fromkeys(("smallint", "integer", "bigint"), _integer),
    **dict.fromkeys(("real", "double precision"), _float),
    **dict.fromkeys(("timestamp with time zone", "timestamp without time zone"), _ANY_TIMESTAMP),
    **dict.fromkeys(("time with time zone", "time without time zone"), _time),
    **dict.fromkeys(("character", "character varying", *_BYTES_MAX), _limited_text),
    "numeric": _numeric,
    "money": _money,
    "date": _ANY_DATE,
    "interval": _interval,
    "bytea": _bytea,
}


def _array_literals(lists: Any, column: ColumnType) -> Any:
    items = decoded_array(lists.flatten())
    if is_list(storage(items.type)):
        texts = encoded(items, column)
    else:
        texts = encoded(items, column._replace(declared=column.declared.rstrip("[]")))
        escaped = pc.replace_substring_regex(texts.cast(pa.large_string()), r'["\\]', r"\\\0")
        texts = concat_text('"', escaped, '"')
    lengths = lists.value_lengths().fill_null(0).to_numpy()
    offsets = pa.array(np.append(0, np.cumsum(lengths, dtype=np.int64)))
    build: Any = pa.LargeListArray.from_arrays
    elements = build(offsets, texts.fill_null("NULL"), mask=lists.is_null())
    return concat_text("{", pc.binary_join(elements, pa.scalar(",", pa.large_string())), "}")


def _as_text(values: Any) -> Any:
    kind = _kind(values)
    values = portable(values, kind)
    if kind == "duration":
        return concat_text(values.cast(pa.int64()), " microseconds")
    return values.cast(pa.large_string())


def _kind(values: Any) -> str:
    return kind_of(pa.field("item", values.type))


def _require(values: Any, column: ColumnType, *kinds: str) -> str:
    """The kind of ``values``. The server would take 20250131 for a date, or 5 for five seconds."""
    if (kind := _kind(values)) not in kinds:
        raise ValueError(f"{values.type} does not fit {column.declared}")
    return kind


def _step_us(column: ColumnType) -> int:
    return 1 if column.limit is None else int(10 ** (6 - column.limit))


def _check_multiples(times: Any, column: ColumnType, step_us: int) -> None:
    if step_us > 1 and (times.cast(pa.int64()).fill_null(0).to_numpy() % step_us).any():
        raise ValueError(f"the value is finer than {column.declared}")
