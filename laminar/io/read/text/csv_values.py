"""Converts CSV values in their usual form, without printing them again to compare the text."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from laminar.io.conversion.exact import SAFE_DIGITS, plain_digits
from laminar.partition.hashing import raw_values

PLACES_MAX: Final = 6
"""Arrow prints a decimal with more places in scientific notation."""

_TIMESTAMP_LENGTHS: Final = (19, 23, 26)
"""The text lengths of timestamps with seconds, milliseconds and microseconds."""


def usual_values(text: Any, kind: Any) -> Any | None:
    """``text`` as ``kind`` if each value prints as its text. None if that is not certain."""
    with suppress(pa.ArrowInvalid):
        if kind == pa.int64():
            return _integers(text)
        if pa.types.is_decimal(kind):
            return _decimals(text, kind)
        if kind == pa.date32() or pa.types.is_timestamp(kind):
            return _moments(text, kind)
    return None


def _integers(text: Any) -> Any | None:
    if (digits := plain_digits(text)) is None:
        return None
    values = text.cast(pa.int64())
    numbers = raw_values(values, np.int64)
    return values if _has_negatives(values, numbers, digits.negatives) else None


def _decimals(text: Any, kind: Any) -> Any | None:
    """Through doubles, which Arrow parses several times faster."""
    digits = plain_digits(text)
    if digits is None or not 0 < kind.scale <= PLACES_MAX:
        return None
    if digits.longest > min(SAFE_DIGITS, kind.precision):
        return None
    points = digits.ends - (kind.scale + 1)
    first_start = raw_values(text, np.int32)[0]
    if (points[1:] <= digits.ends[:-1]).any() or points[0] <= first_start:
        return None
    if (digits.codes.take(points) != ord(".")).any():
        return None
    values = text.cast(pa.float64())
    with np.errstate(invalid="ignore", over="ignore"):  # the slot of a null may hold anything
        unscaled = np.rint(raw_values(values, np.float64) * 10**kind.scale).astype(np.int64)
    if not _has_negatives(values, unscaled, digits.negatives):
        return None
    validity = values.is_valid().buffers()[1] if values.null_count else None
    buffers = [validity, pa.py_buffer(unscaled)]
    short = pa.decimal64(min(18, kind.precision), kind.scale)
    return pa.Array.from_buffers(short, len(values), buffers, values.null_count).cast(kind)


def _has_negatives(values: Any, numbers: Any, signs: int) -> bool:
    """Whether each minus sign is that of a number below zero, unlike in ``-0``."""
    return not signs or (not values.null_count and np.count_nonzero(numbers < 0) == signs)


def _moments(text: Any, kind: Any) -> Any | None:
    compute: Any = pc
    values = text.cast(kind)
    if pa.types.is_timestamp(kind):
        lengths = compute.binary_length(text).unique().drop_null().to_pylist()
        if not {length - bool(kind.tz) for length in lengths} <= {*_TIMESTAMP_LENGTHS}:
            return None
        if kind.tz and compute.ends_with(text, "Z").false_count:
            return None
    return None if compute.starts_with(text, "0000").true_count else values
