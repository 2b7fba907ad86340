"""Conversions of text and numbers that change no value. Arrow's own casts would round in silence.

A double keeps a number if it prints as that number: in its shortest form, or with as many digits.
Text with a leading zero or a plus sign, such as ``00123``, is not a number.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from decimal import Context, Decimal, DecimalException, Inexact, InvalidOperation
from typing import Any, Final, NamedTuple

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

from laminar.io.nested import is_text

FLOAT_INTEGER_MAX: Final = 2**53
SAFE_DIGITS: Final = 15
"""A double keeps every number of so many digits."""

NUMBER: Final = r"-?((0|[1-9]\d*)(\.\d*)?|\.\d+)([eE][-+]?\d{1,3})?"
_FLOAT: Final = rf"^({NUMBER}|(?i:-?(nan|inf|infinity)))$"
_A_NUMBER: Final = "a plain number, which has no leading zero or plus sign"
_SHORT_DECIMAL: Final = r"^-?(0|[1-9]\d{0,17})(\.\d{1,18})?$"
_TEXT_BYTES_MAX: Final = 400


class Digits(NamedTuple):
    """The bytes of a column of plain numbers."""

    codes: npt.NDArray[np.uint8]
    ends: npt.NDArray[np.int32]
    longest: int
    negatives: int


def is_number(kind: pa.DataType) -> bool:
    """Whether ``kind`` is an integer, floating-point or decimal type."""
    return pa.types.is_integer(kind) or pa.types.is_floating(kind) or pa.types.is_decimal(kind)


def is_moment(kind: pa.DataType) -> bool:
    """Whether ``kind`` is a date, a time or a timestamp."""
    return pa.types.is_date(kind) or pa.types.is_time(kind) or pa.types.is_timestamp(kind)


def is_parsed(kind: pa.DataType) -> bool:
    """Whether :func:`text_as` supports ``kind``."""
    return (is_number(kind) and kind != pa.float16()) or is_moment(kind) or kind == pa.bool_()


def may_fit(ours: pa.DataType, wanted: pa.DataType) -> bool:
    """Whether values decide if a conversion is exact. JSON has dates and decimals only as text."""
    if is_text(ours):
        return is_moment(wanted) or pa.types.is_decimal(wanted)
    return is_number(ours) and is_number(wanted) and pa.float16() not in (ours, wanted)


def exactly(array: Any, kind: Any) -> Any:
    """Convert between types that :func:`may_fit`. Raises ``pyarrow.ArrowInvalid``."""
    types, ours = pa.types, array.type
    if not is_number(ours):
        return text_as(array.cast(pa.string()), kind)
    if types.is_integer(ours) and types.is_decimal(kind):  # Arrow would judge by the type's range
        return array.cast(pa.decimal128(38, 0)).cast(kind)
    if ours == pa.float64() and kind == pa.float32():
        return _narrowed(array)
    is_checked = types.is_integer(ours) or types.is_integer(kind)
    if is_checked or types.is_floating(ours) == types.is_floating(kind):
        return array.cast(kind)
    return text_as(array.cast(pa.string()), kind)


def text_as(text: Any, kind: Any) -> Any:
    """Parse a column of type ``string``. Raises ``pyarrow.ArrowInvalid``."""
    if (pc.max(pc.binary_length(text)).as_py() or 0) > _TEXT_BYTES_MAX:  # Arrow would take seconds
        raise pa.ArrowInvalid(f"a value is too long for {kind}")
    if pa.types.is_floating(kind):
        values = doubles(text)
        return values if kind == pa.float64() else _narrowed(values)
    if pa.types.is_time(kind):
        return times_of_day(text, kind)
    if not is_number(kind):
        return text.cast(pa.date32()).cast(kind) if pa.types.is_date(kind) else text.cast(kind)
    if pa.types.is_integer(kind):
        digits = plain_digits(text)
        if digits is not None and not (digits.codes == ord(".")).any():
            return text.cast(kind)
        return text_as(text, pa.decimal128(38, 0)).cast(kind)
    if not pc.match_substring_regex(text, _SHORT_DECIMAL).false_count:
        return text.cast(pa.decimal128(38, 18)).cast(kind)
    _require(text, pc.match_substring_regex(text, f"^{NUMBER}$"), _A_NUMBER)
    return decimal_array(text.to_pylist(), kind)


def times_of_day(text: Any, kind: Any) -> Any:
    """Parse a ``string`` column as the time type ``kind``; Arrow parses only timestamps."""
    compute: Any = pc
    timestamps = compute.utf8_replace_slice(text, 0, 0, "1970-01-01 ").cast(pa.timestamp("ns"))
    return timestamps.cast(pa.time64("ns")).cast(kind)


def decimal_array(values: Iterable[Decimal | str | None], kind: Any) -> Any:
    """Build an array of the decimal type ``kind``. Raises ``pyarrow.ArrowInvalid``."""
    context = Context(prec=kind.precision, traps=[Inexact, InvalidOperation])
    unit = Decimal((0, (1,), -kind.scale))
    scaled: list[Decimal | None] = []
    for value in values:
        if value is None:
            scaled.append(None)
            continue
        try:
            number = Decimal(value)
            if not number.is_finite():
                raise InvalidOperation
            scaled.append(context.quantize(number, unit))
        except DecimalException:
            raise pa.ArrowInvalid(f"{value} does not fit {kind}") from None
    return pa.array(scaled, kind)


def doubles(text: Any) -> Any:
    """Parse numbers that a double keeps. Raises ``pyarrow.ArrowInvalid``."""
    compute: Any = pc
    digits = plain_digits(text)
    if digits is not None and digits.longest <= SAFE_DIGITS:
        return text.cast(pa.float64())
    check_numbers(text)
    values = text.cast(pa.float64())
    doubtful = compute.match_substring_regex(text, rf"[\d.]{{{SAFE_DIGITS + 1}}}|[eE][-+]?\d{{3}}")
    doubtful = compute.and_(doubtful, compute.not_equal(values.cast(pa.string()), text))
    for number in text.filter(doubtful).to_pylist():
        is_large = number.lstrip("-").isdigit() and abs(int(number)) > FLOAT_INTEGER_MAX
        if is_large or not double_keeps(number):
            raise pa.ArrowInvalid(f"a double would round {number}")
    return values


def check_numbers(text: Any) -> None:
    """Raise ``pyarrow.ArrowInvalid`` unless each value is a plain number, NaN or infinite."""
    _require(text, pc.match_substring_regex(text, _FLOAT), _A_NUMBER)


def double_keeps(number: str) -> bool:
    """Whether a double keeps a finite number."""
    double = float(number)
    if repr(double) == number:
        return True
    count = significant_digits(number)
    if not count or not double or math.isinf(double):
        return not count
    return Decimal(number) in (Decimal(f"{double:.{count - 1}e}"), Decimal(repr(double)))


def significant_digits(number: str) -> int:
    """Count the digits from the first to the last that is not zero."""
    return len(number.lower().partition("e")[0].replace(".", "").strip("-0"))


def plain_digits(text: Any) -> Digits | None:
    """A fast test that each value, if it parses, has no exponent, plus sign or padding zero."""
    _, offsets, data = text.buffers()
    bounds = np.frombuffer(offsets, np.int32, len(text) + 1, 4 * text.offset)
    if bounds[-1] == bounds[0]:
        return None
    codes = np.frombuffer(data, np.uint8, bounds[-1])
    if codes[bounds[0] :].min() < ord("-") or codes[bounds[0] :].max() > ord("9"):
        return None
    starts, ends = bounds[:-1], bounds[1:]
    if text.null_count:
        starts, ends = starts[ends > starts], ends[ends > starts]
    longest, first = int((ends - starts).max()), codes.take(starts, mode="clip")
    signs = first == ord("-")
    negatives = int(np.count_nonzero(signs))
    if negatives:
        starts = starts + signs
        first = codes.take(starts, mode="clip")
    lowest = first.min()
    if lowest < ord("0"):
        return None
    if lowest == ord("0"):
        padded = (first == ord("0")) & (ends - starts > 1)
        if (padded & (codes.take(starts + 1, mode="clip") != ord("."))).any():
            return None
    return Digits(codes, ends, longest, negatives)


def _narrowed(values: Any) -> Any:
    """0.1 fits a 32-bit float, because that prints as 0.1."""
    compute: Any = pc
    narrow = values.cast(pa.float32(), safe=False)
    if not compute.equal(narrow.cast(pa.float64()), values).false_count:
        return narrow
    same = compute.or_(compute.equal(narrow.cast(pa.float64()), values), compute.is_nan(values))
    printed = compute.equal(narrow.cast(pa.string()).cast(pa.float64()), values)
    _require(values, compute.or_(same, printed), "a 32-bit float")
    return narrow


def _require(values: Any, holds: Any, what: str) -> None:
    if holds.false_count:
        raise pa.ArrowInvalid(f"{values.filter(pc.invert(holds))[0].as_py()!r:.60} is not {what}")
