"""INT96 timestamps, as Spark, Hive and Impala write them.

They have nanosecond precision and the range of a date; 64 bits hold only one of the two. Arrow
decodes them unchecked: as nanoseconds they wrap around, as microseconds they are truncated. So they
are decoded both ways and compared, except in files of Spark, which has only microseconds.
"""

from __future__ import annotations

from itertools import islice
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from laminar.io.nested import (
    Field,
    leaf_arrays,
    leaf_count,
    leaf_owners,
    leaves,
    map_leaves,
    tag,
    with_tag,
)

KEY: Final = b"laminar:int96"
"""Marks a leaf whose time zone is assumed, so that other files or a table may overrule it."""


def leaf_numbers(footer: Any) -> frozenset[int]:
    """The INT96 columns of a file's ``FileMetaData``."""
    columns = map(footer.schema.column, range(footer.num_columns))
    return frozenset(
        number for number, column in enumerate(columns) if column.physical_type == "INT96"
    )


def columns_with(schema: pa.Schema, numbers: frozenset[int]) -> list[str]:
    """The top-level columns that contain any of the leaves ``numbers``."""
    relevant = enumerate(islice(leaf_owners(schema), max(numbers, default=-1) + 1))
    return list(dict.fromkeys(name for number, name in relevant if number in numbers))


def as_instants(schema: pa.Schema, numbers: frozenset[int], stored: pa.Schema | None) -> pa.Schema:
    """``schema`` with the leaves ``numbers`` in UTC, or in the zone that Arrow has ``stored``."""
    originals: list[Any] = list(leaves(stored or ()))
    is_stated = len(originals) == leaf_count(schema)

    def zoned(number: int, field: Field) -> Field:
        if number not in numbers or not pa.types.is_timestamp(field.type):
            return field
        zone = getattr(originals[number].type, "tz", None) if is_stated else "UTC"
        return with_tag(field.with_type(pa.timestamp(field.type.unit, zone)), KEY, b"1")

    return map_leaves(schema, zoned)


def in_zone_of(field: Field, other: Any) -> Field:
    """An INT96 leaf with the time zone of the timestamp type ``other``; other leaves unchanged."""
    if tag(field, KEY) and pa.types.is_timestamp(field.type) and pa.types.is_timestamp(other):
        return field.with_type(pa.timestamp(field.type.unit, other.tz))
    return field


def has_nanoseconds(micros: Any, nanos: Any) -> bool:
    """Whether a column lost digits when it was decoded as ``micros`` instead of ``nanos``."""
    for coarse, fine in zip(leaf_arrays([micros]), leaf_arrays([nanos]), strict=True):
        if coarse.type != fine.type:
            wrapped = pc.multiply(coarse.cast(pa.int64()), 1000)  # overflows as the decoder does
            if not wrapped.equals(fine.cast(pa.int64())):
                return True
    return False
