"""Converts CSV values in their standard form, if none of them changes."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

from laminar.io.conversion.exact import SAFE_DIGITS, doubles, plain_digits
from laminar.partition.hashing import raw_values

PLACES_MAX: Final = 6
"""Arrow prints a decimal with more places in scientific notation."""

PLAIN_MIN: Final = 1e-4
PLAIN_MAX: Final = 1e15
"""Between these all tools print a float without an exponent."""

TYPED_BYTES_MAX: Final = 48
"""Longer values are text. Arrow takes seconds to reject a number of many megabytes."""

_SCIENTIFIC: Final = r"^-?\d(\.\d{1,16})?[eE][-+][012]?\d?\d$"
_CODE: Final = r"^\d+E\d+$|^\d\d+e\d+$|^-?(n|NA|Nan)|^-N"
"""Codes like ``12E3``, and words like ``Nan``, which Arrow would read as numbers."""

compute: Final[Any] = pc  # the stubs reject many valid calls


def longest(text: Any) -> int:
    """The number of bytes of the longest value."""
    return int(pc.max(pc.binary_length(text)).as_py() or 0)


def bytes_of(text: Any) -> npt.NDArray[np.uint8]:
    """The bytes of all values. Searching them is far cheaper than matching each value."""
    _, offsets, data = text.buffers()
    bounds = np.frombuffer(offsets, np.int32, len(text) + 1, 4 * text.offset)
    return np.frombuffer(data or b"", np.uint8)[bounds[0] : bounds[-1]]


def has_only_digits(text: Any) -> bool:
    """Whether the values consist of digits, points, minus signs and slashes."""
    codes = bytes_of(text)
    return not len(codes) or bool(codes.min() >= ord("-") and codes.max() <= ord("9"))


def usual_numbers(text: Any, kind: Any) -> Any | None:
    """A fast path of :func:`printed_numbers` that prints nothing. None if it is not certain."""
    with suppress(pa.ArrowInvalid):
        if kind == pa.int64():
            return _integers(text)
        if pa.types.is_decimal(kind):
            return _decimals(text, kind)
    return None


def printed_numbers(text: Any, kind: Any) -> Any | None:
    """``text`` as ``kind`` if each value prints as its text, or is a float like ``1.5E+03``."""
    values = usual_numbers(text, kind)
    if values is None:
        values = printing_alike(text, kind)
    if values is None and kind == pa.float64() and not has_only_digits(text):
        others = text.filter(compute.invert(compute.match_substring_regex(text, _SCIENTIFIC)))
        return None if printing_alike(others, kind) is None else text.cast(kind)
    return values


def printing_alike(text: Any, kind: Any) -> Any | None:
    """``text`` as ``kind`` if each value prints as its text, in the way that all tools agree on."""
    try:
        values: Any = text.cast(kind)
    except pa.ArrowInvalid:
        return None
    printed = values.cast(pa.string())
    if pa.types.is_floating(kind):
        size = compute.abs(values)
        plain = compute.or_(
            compute.and_(compute.greater_equal(size, PLAIN_MIN), compute.less(size, PLAIN_MAX)),
            compute.equal(size, 0.0),
        )
        whole = compute.equal(compute.trunc(values), values)
        with_point = compute.binary_join_element_wise(printed, ".0", "")
        printed = compute.if_else(plain, compute.if_else(whole, with_point, printed), None)
    return values if printed.equals(text) else None


def any_numbers(text: Any) -> Any | None:
    """Numbers in any notation as floats, if none loses a digit or looks like a code."""
    if longest(text) > TYPED_BYTES_MAX:
        return None
    if not has_only_digits(text) and pc.match_substring_regex(text, _CODE).true_count:
        return None
    try:
        return doubles(text)
    except pa.ArrowInvalid:
        return None


def booleans(text: Any) -> Any | None:
    """``true`` and ``false`` in any letter case."""
    lower = pc.ascii_lower(text)
    values = compute.starts_with(lower, "t")
    known = compute.index_in(lower, pa.array(["true", "false"], pa.string()))
    return values if known.null_count == text.null_count else None


def iso_moments(text: Any, kind: Any) -> Any | None:
    """Dates or timestamps in ISO 8601. There is no year 0 for Python and SQL."""
    try:
        values = text.cast(kind)
    except pa.ArrowInvalid:
        return None
    return None if compute.starts_with(text, "0000").true_count else values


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
