"""What is known of some columns in files or row groups before they are read, as Arrow arrays."""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from typing import Any, AnyStr, Final, NamedTuple, TypeAlias

import pyarrow as pa
import pyarrow.compute as pc

from laminar.io import hive
from laminar.io.nested import is_text
from laminar.io.read.parquet.footer import chunks_of
from laminar.io.read.sources import Ranges

Known: TypeAlias = tuple[Ranges, hive.Keys]
"""The statistics and the partition values of a file or of a piece of one."""

ALL_NULL: Final = (pa.NA, pa.NA, True)
"""The range of a column that has no value."""

_UNKNOWN: Final = (None, None, True)
_UNITS: Final = {"milliseconds": "ms", "microseconds": "us", "nanoseconds": "ns"}


class Bounds(NamedTuple):
    """One column, with a row for each piece. A bound is null where it is unknown."""

    low: Any
    high: Any
    nulls: Any
    """Whether each piece may have nulls."""
    is_constant: bool
    """Whether each piece has only the value ``low``, which may be null."""


def bounds_of(field: pa.Field[Any], pieces: Sequence[Known]) -> Bounds:
    """The bounds of a column in each piece, in the column's type."""
    name, kind = field.name, field.type
    keys = [dict(folder_values) for _, folder_values in pieces]
    if all(name in folder_values for folder_values in keys):
        texts = [folder_values[name] for folder_values in keys]
        try:
            columns = {text: hive.column(text, kind, 1) for text in set(texts)}
        except pa.ArrowException:
            pass  # reading reports it
        else:
            values = pa.concat_arrays([columns[text] for text in texts])
            return Bounds(values, values, values.is_null(), True)
    ranges = []
    for (statistics, _), folder_values in zip(pieces, keys, strict=True):
        ranges.append(_UNKNOWN if name in folder_values else statistics.get(name, _UNKNOWN))
    nulls = pa.array([may_be_null for _, _, may_be_null in ranges], pa.bool_())
    if not is_ordered(kind):
        return Bounds(pa.nulls(len(pieces), kind), pa.nulls(len(pieces), kind), nulls, False)
    plain = pa.string() if is_text(kind) else kind
    low = _all_converted([least for least, _, _ in ranges], plain)
    high = _all_converted([most for _, most, _ in ranges], plain)
    with_one_value = pc.and_not(pc.equal(low, high), nulls).true_count
    without_value = sum(value_range is ALL_NULL for value_range in ranges)
    is_constant = with_one_value + without_value == len(pieces)
    return Bounds(low.cast(kind), high.cast(kind), nulls, is_constant)


def is_ordered(kind: pa.DataType) -> bool:
    """Whether bounds of this type are used. Not for floats: NaN exceeds the recorded maximum."""
    types = pa.types
    simple = is_text(kind) or kind in (pa.date32(), pa.bool_())
    return simple or types.is_integer(kind) or types.is_timestamp(kind) or types.is_decimal128(kind)


def after_prefix(prefix: AnyStr) -> AnyStr | None:
    """A value that is greater than all that start with ``prefix``; None if there is none."""
    if isinstance(prefix, bytes):
        stem = prefix.rstrip(b"\xff")
        return stem[:-1] + bytes([stem[-1] + 1]) if stem else None
    text = prefix.rstrip("\ud7ff\U0010ffff")  # no valid character follows these
    return text[:-1] + chr(ord(text[-1]) + 1) if text else None


def ranges_of(group: Any, columns: Collection[str]) -> Ranges:
    """The statistics of some columns in a Parquet row group."""
    return ranges_of_groups([group], columns)[0]


def ranges_of_groups(groups: Sequence[Any], columns: Collection[str]) -> list[Ranges]:
    """The statistics of some columns in each of several row groups of one file."""
    found: list[Any] = [{} for _ in groups]
    for index in range(groups[0].num_columns if groups and columns else 0):
        name = groups[0].column(index).path_in_schema
        # A name with a dot is indistinguishable from the path of a nested field.
        if name not in columns or "." in name:
            continue
        logical_type = None
        for group, ranges in zip(groups, found, strict=True):
            known = group.column(index).statistics
            if known is not None and known.has_null_count and known.null_count == group.num_rows:
                ranges[name] = ALL_NULL
                continue
            if known is None or not known.has_min_max:
                continue
            logical_type = logical_type or json.loads(known.logical_type.to_json())
            if bounds := _bounds(known, logical_type):
                ranges[name] = *bounds, not known.has_null_count or known.null_count > 0
    return found


def holds_only(group: Any, name: str, kind: pa.DataType, value: str | None) -> bool:
    """Whether the statistics of a row group show that a column has only a folder's value."""
    if value is None:
        chunks = (chunk for chunk in chunks_of(group) if chunk.path_in_schema == name)
        known = [chunk.statistics for chunk in chunks if chunk.is_stats_set]
        return any(stats.has_null_count and stats.null_count == group.num_rows for stats in known)
    low, high, nulls = ranges_of(group, [name]).get(name, _UNKNOWN)
    try:
        wanted = hive.column(value, kind, 1)[0]
    except pa.ArrowException:
        return False
    return not nulls and _converted(low, kind) == wanted == _converted(high, kind)


def _bounds(known: Any, logical: Mapping[str, Any]) -> tuple[Any, Any] | None:
    """Decode bounds from the raw values: Python's dates have a smaller range than Parquet's."""
    raw = known.min_raw, known.max_raw
    kind: Any = {"Date": pa.date32(), "String": pa.binary()}.get(logical["Type"])
    if logical["Type"] == "Timestamp":
        unit: Any = _UNITS[logical["timeUnit"]]
        kind = pa.timestamp(unit)
    if kind is not None:
        return pa.scalar(raw[0], kind), pa.scalar(raw[1], kind)
    if logical["Type"] == "Decimal":
        return decoded_decimal(raw[0], logical["scale"]), decoded_decimal(raw[1], logical["scale"])
    exact = known.physical_type in ("INT32", "INT64", "BOOLEAN")
    return (known.min, known.max) if exact and logical["Type"] in ("Int", "None") else None


def decoded_decimal(raw: bytes | int, scale: int) -> Decimal:
    """A raw minimum or maximum of a decimal column."""
    unscaled = int.from_bytes(raw, signed=True) if isinstance(raw, bytes) else raw
    return Decimal(f"{unscaled}E{-scale}")


def _all_converted(bounds: Sequence[Any], kind: pa.DataType) -> Any:
    """An array of :func:`_converted` bounds. The usual cases take a single call of Arrow."""
    types = {bound.type if isinstance(bound, pa.Scalar) else type(bound) for bound in bounds}
    with suppress(pa.ArrowException, OverflowError):  # the bounds are then converted one by one
        if types in ({int}, {kind}):
            return pa.array(bounds, kind)
        if types == {pa.binary()} and is_text(kind):
            return pa.array(bounds, pa.binary()).cast(kind)
    return pa.array([_converted(bound, kind) for bound in bounds], kind)


def _converted(bound: Any, kind: pa.DataType) -> Any:
    """Null if the type would change the bound, or its order."""
    try:
        if isinstance(bound, Decimal) and pa.types.is_integer(kind):
            return pa.scalar(bound).cast(kind)
        if not isinstance(bound, pa.Scalar):
            return pa.scalar(bound, kind)
        if bound.is_valid and is_text(kind) == (bound.type in (pa.binary(), pa.string())):
            return bound.cast(kind)
    except (pa.ArrowException, OverflowError):  # as for text truncated within a character
        pass
    return pa.scalar(None, kind)
