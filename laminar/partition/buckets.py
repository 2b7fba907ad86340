"""The bucket functions of Spark and Iceberg.

An Arrow type hashes like the type that the engine reads it as. Unlike with the default hash, the
type matters: Spark hashes ``int32`` and ``int64`` differently, and both hash decimals unscaled.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.types as pat

from laminar.errors import UnsupportedKeyError
from laminar.partition.gather import buffer_of, decoded, gather, value_type
from laminar.partition.hashing import (
    NANOSECONDS_PER_UNIT,
    VNodes,
    holds_bytes,
    null_mask,
    raw_values,
)
from laminar.partition.murmur3 import Words, hash_bytes, hash_bytes_spark, hash_int, hash_long

SPARK_SEED: Final = 42
DECIMAL_DIGITS_MAX: Final = 38

_LONG_DIGITS: Final = 18
_DAY_MS: Final = 86_400_000


def spark_hashes(columns: Sequence[pa.Array[Any]]) -> npt.NDArray[np.int32]:
    """Spark's ``hash(columns…)`` of each row. Raises :class:`UnsupportedKeyError`."""
    hashes = np.full(len(columns[0]), SPARK_SEED, np.uint32)
    for column in columns:
        check_spark_key(column.type)
        hashes = _spark(column, hashes)
    return hashes.view(np.int32)


def spark_buckets(columns: Sequence[pa.Array[Any]], buckets: int) -> VNodes:
    """Spark's ``pmod(hash(columns…), buckets)``. Raises :class:`UnsupportedKeyError`."""
    return _modulo(spark_hashes(columns), buckets)


def iceberg_buckets(column: pa.Array[Any], buckets: int) -> VNodes:
    """Iceberg's ``bucket[buckets]`` transform, with 0 for null.

    Raises :class:`UnsupportedKeyError`.
    """
    check_iceberg_key(column.type)
    array = _decoded(column)
    zeros = np.zeros(len(array), np.uint32)
    if array.null_count == len(array):
        return zeros
    if pat.is_decimal(array.type):
        hashes = hash_bytes(_shortest_bytes(array))
    elif holds_bytes(array.type):
        hashes = hash_bytes(array.cast(pa.large_binary()))
    else:
        hashes = hash_long(_integers(array), zeros)
    if array.null_count:
        hashes[null_mask(array)] = 0
    return _modulo(hashes & 0x7FFFFFFF, buckets)


def check_spark_key(key_type: pa.DataType, name: str = "") -> None:
    """Raise :class:`UnsupportedKeyError` unless Spark can bucket by this type."""
    _check("Spark", _spark_allows, key_type, name)


def check_iceberg_key(key_type: pa.DataType, name: str = "") -> None:
    """Raise :class:`UnsupportedKeyError` unless Iceberg can bucket by this type."""
    _check("Iceberg", _iceberg_allows, key_type, name)


def _check(engine: str, allows: Callable[[Any], bool], kind: pa.DataType, name: str) -> None:
    if not allows(value_type(kind)):
        column = f"column {name!r}: " if name else ""
        raise UnsupportedKeyError(
            f"{column}{engine} cannot bucket by {kind}: cast the key or use the default hash"
        )


def _iceberg_allows(kind: Any) -> bool:
    if pat.is_decimal(kind):
        return bool(0 <= kind.scale <= kind.precision <= DECIMAL_DIGITS_MAX)
    families = (pat.is_integer, pat.is_date, pat.is_time, pat.is_timestamp, holds_bytes)
    return kind != pa.uint64() and any(matches(kind) for matches in families)


def _spark_allows(kind: Any) -> bool:
    if pat.is_map(kind) or pat.is_union(kind):
        return False
    if pat.is_nested(kind):
        return all(_spark_allows(value_type(kind.field(i).type)) for i in range(kind.num_fields))
    others = (pa.null(), pa.bool_(), pa.uint64(), pa.float32(), pa.float64())
    return _iceberg_allows(kind) or kind in others or pat.is_duration(kind)


def _decoded(array: Any) -> Any:
    if isinstance(array.type, pa.BaseExtensionType):
        return _decoded(array.storage)
    if pat.is_dictionary(array.type):
        values = _decoded(array.dictionary)
        if holds_bytes(values.type):  # views have no take kernel
            values = values.cast(pa.large_binary())
        return values.take(array.indices)
    if pat.is_run_end_encoded(array.type):
        return _decoded(decoded(array))
    return array


def _modulo(hashes: Any, buckets: int) -> VNodes:
    # numpy vectorises floor division by a scalar, but not the remainder.
    remainders: VNodes = (hashes - hashes // buckets * buckets).view(np.uint32)
    return remainders


def _integers(array: Any, unit: str = "us") -> npt.NDArray[Any]:
    """Integers unchanged, dates as days, and times rounded down to ``unit``."""
    kind = array.type
    values = raw_values(array, f"{'u' if pat.is_unsigned_integer(kind) else 'i'}{kind.byte_width}")
    if pat.is_date64(kind):
        days: npt.NDArray[Any] = values // _DAY_MS
        return days
    have, want = NANOSECONDS_PER_UNIT[getattr(kind, "unit", unit)], NANOSECONDS_PER_UNIT[unit]
    if have > want:
        return values.astype(np.int64) * (have // want)
    return values // (want // have) if have < want else values


def _as_decimal128(array: Any) -> Any:
    return array.cast(pa.decimal128(array.type.precision, array.type.scale))


def _shortest_bytes(decimals: Any) -> Any:
    """Unscaled values in the shortest big-endian two's complement, as ``large_binary``."""
    words = raw_values(_as_decimal128(decimals), np.int64, 2).reshape(-1, 2)
    low, high = words[:, 0], words[:, 1]
    low, high = (low ^ high >> 63).view(np.uint64), (high ^ high >> 63).view(np.uint64)
    width = (int(high.max()) << 64 | int(low.max())).bit_length() // 8 + 1
    needed = np.ones((len(words), width), np.bool_)
    digits = np.empty((len(words), width), np.uint8)
    lengths = np.zeros(len(words), np.uint8)
    for byte in range(width):
        if byte:
            upper, lower = divmod(1 << 8 * byte - 1, 2**64)
            needed[:, ~byte] = high >= upper if upper else (low >= lower) | (high != 0)
        digits[:, ~byte] = words.view(np.uint8)[:, byte]
        lengths += needed[:, ~byte]
    data = np.compress(needed.ravel(), digits.ravel())
    buffers: Any = [
        None,
        buffer_of(np.append(0, np.cumsum(lengths, dtype=np.int64))),
        buffer_of(data),
    ]
    return pa.Array.from_buffers(pa.large_binary(), len(lengths), buffers)


def _spark(column: Any, seeds: Words) -> Words:
    """A null leaves its seed unchanged."""
    array = _decoded(column)
    if array.null_count == len(array):
        return seeds
    hashes = _spark_values(array, seeds)
    return np.where(null_mask(array), seeds, hashes) if array.null_count else hashes


def _spark_values(array: Any, seeds: Words) -> Words:
    kind = array.type
    if pat.is_struct(kind):
        for index in range(kind.num_fields):
            seeds = _spark(array.field(index), seeds)
        return seeds
    if kind.num_fields:
        return _spark_list(array, seeds)
    if holds_bytes(kind):
        return hash_bytes_spark(array.cast(pa.large_binary()), seeds)
    if kind == pa.uint64():
        return _spark_values(array.cast(pa.decimal128(20, 0)), seeds)
    if pat.is_decimal(kind):
        if kind.precision > _LONG_DIGITS:
            return hash_bytes_spark(_shortest_bytes(array), seeds)
        return hash_long(raw_values(_as_decimal128(array), np.int64, 2)[::2], seeds)
    if pat.is_boolean(kind):
        values = _integers(array.cast(pa.int8()))
    elif pat.is_floating(kind):
        floats = raw_values(array, f"f{kind.byte_width}").copy()
        floats[np.isnan(floats)] = np.nan
        floats += 0.0  # turns -0.0 into 0.0
        values = floats.view(f"i{kind.byte_width}")
    else:
        values = _integers(array, "ns" if pat.is_time(kind) else "us")
    is_int = pat.is_date(kind) or np.can_cast(values.dtype, np.int32)
    return hash_int(values, seeds) if is_int else hash_long(values, seeds)


def _spark_list(array: Any, seeds: Words) -> Words:
    """Each item's hash seeds the next, so all rows advance by one item at a time."""
    lengths = _integers(pc.list_value_length(array)).astype(np.int64)
    if array.null_count:
        lengths[null_mask(array)] = 0
    items, starts = array.flatten(), np.cumsum(lengths) - lengths
    hashes, rows = seeds.copy(), np.arange(len(array))
    for place in range(int(lengths.max())):
        rows = rows[lengths[rows] > place]
        hashes[rows] = _spark(gather(items, starts[rows] + place), hashes[rows])
    return hashes
