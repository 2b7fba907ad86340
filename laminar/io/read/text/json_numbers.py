"""JSON numbers that a double would change.

Invariant: such a number is read as a decimal, or a note names its field, or it is refused.
"""

from __future__ import annotations

import math
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from enum import IntEnum
from typing import Any, Final, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from laminar.io.conversion.exact import FLOAT_INTEGER_MAX, double_keeps, significant_digits
from laminar.io.nested import FieldPath, walk, walk_arrays
from laminar.io.read.text.json_parser import Number, values_in

DECIMAL_DIGITS: Final = 38
DOUBLE_DIGITS: Final = 17
"""This many digits identify any double. It keeps every number of up to 15."""

AMOUNT_PLACES_MAX: Final = 9
"""A number with at most this many decimal places is taken to be an amount, not a measurement."""

_NUMBER: Final = r"^\d+(\.\d+)?([eE][-+]?\d+)?$"
_TINY: Final = re.compile(rb"-\d{3,}[\s,\]}]")


class Loss(IntEnum):
    """How much of a number a double loses."""

    NONE = 0
    LAST_DIGIT = 1
    """The number looks like a double whose last digit is off, as some JSON libraries print."""
    DIGITS = 2


class Lost(NamedTuple):
    """The worst loss in a field, and a number that suffers it."""

    loss: Loss
    number: str


class Digits(NamedTuple):
    """The most digits before and after the point; infinite if a value is no decimal."""

    whole: float
    places: float


@dataclass(frozen=True, slots=True)
class Precision:
    """What is known of the numbers in some rows, by field."""

    lost: dict[FieldPath, Lost] = field(default_factory=dict)
    digits: dict[FieldPath, Digits] = field(default_factory=dict)
    """Empty unless all rows were measured."""

    @property
    def needs_digits(self) -> bool:
        """Whether a field should be a decimal."""
        return any(rounding.loss is Loss.DIGITS for rounding in self.lost.values())

    def observe(self, text: bytes, table: pa.Table, *, measure: bool) -> None:
        """Add the lines ``text``, which were parsed as ``table``."""
        for path, lost in (*losses(text, table), *_large_integers(table)):
            self.add_loss(path, lost)
        for path, number in values_in(text, Number) if measure else ():
            self.add_digits(path, _digits(number))

    def add_loss(self, path: FieldPath, lost: Lost) -> None:
        """Keep the first example of the worst loss."""
        if path not in self.lost or self.lost[path].loss < lost.loss:
            self.lost[path] = lost

    def add_digits(self, path: FieldPath, digits: Digits) -> None:
        """Keep the maxima."""
        self.digits[path] = Digits(*map(max, digits, self.digits.get(path, digits)))


def merged(files: Sequence[tuple[Precision, pa.Schema]]) -> Precision:
    """The precision of several files. Only fields that are floats in some file lose anything."""
    total = Precision()
    if not any(precision.lost for precision, _ in files):
        return total
    floats = {path for _, schema in files for path in float_paths(schema)}
    for precision, _ in files:
        for path in filter(floats.__contains__, precision.lost):
            total.add_loss(path, precision.lost[path])
        for path, digits in precision.digits.items():
            total.add_digits(path, digits)
    return total


def decimal_types(
    precision: Precision, excluded: Collection[FieldPath]
) -> tuple[dict[FieldPath, pa.DataType], list[str]]:
    """The fields that are read as decimals, and a note on each field that a double would change."""
    kinds: dict[FieldPath, pa.DataType] = {}
    notes = []
    for path, (loss, number) in precision.lost.items():
        name, digits = ".".join(path), precision.digits.get(path)
        needs_decimal = loss is Loss.DIGITS and path not in excluded
        if needs_decimal and digits and sum(digits) <= DECIMAL_DIGITS:
            kinds[path] = pa.decimal128(DECIMAL_DIGITS, int(digits.places))
            notes.append(f"column {name!r} is {kinds[path]}: a double would round {number:.60}")
        else:
            notes.append(
                f"column {name!r} is double, which rounds {number:.60} to {float(number)}: "
                "write such numbers as strings to keep them"
            )
    return kinds, notes


def float_paths(schema: pa.Schema) -> set[FieldPath]:
    """The floating-point fields, at any depth."""
    return {path for path, column in walk(schema) if pa.types.is_floating(column.type)}


def losses(
    text: bytes, table: pa.Table, accepted: Mapping[FieldPath, int] | None = None
) -> Iterator[tuple[FieldPath, Lost]]:
    """The numbers of the lines ``text`` that changed in ``table``, by more than is ``accepted``.

    The loss of an integer is never accepted: it may be an identifier.
    """
    floats, accepted = float_paths(table.schema), accepted or {}
    if not floats:
        return
    if any(_is_large(array) for _, array in _arrays(table, floats)):
        lines = [text]
    elif any(accepted.get(path) != Loss.DIGITS for path in floats):
        lines = _suspect_lines(text)
    else:
        return
    for path, number in values_in(b"\n".join(lines), Number):
        if path in floats and _loss(number) > (0 if is_integer(number) else accepted.get(path, 0)):
            yield path, Lost(_loss(number), str(number))


def is_integer(number: str) -> bool:
    """Whether a number is written without a point or an exponent."""
    return number.removeprefix("-").isdigit()


def _loss(number: str) -> Loss:
    double = float(number)
    if repr(double) == number or number in ("NaN", "Infinity", "-Infinity"):
        return Loss.NONE
    if is_integer(number):
        return Loss.NONE if Decimal(number) == double else Loss.DIGITS
    if double_keeps(number):
        return Loss.NONE
    if not double or math.isinf(double):
        return Loss.DIGITS
    count = significant_digits(number)
    is_printed = "e" in number.lower() or _digits(number).places > AMOUNT_PLACES_MAX
    return Loss.LAST_DIGIT if count <= DOUBLE_DIGITS and is_printed else Loss.DIGITS


def _digits(number: str) -> Digits:
    mantissa, _, exponent = number.lower().partition("e")
    whole, _, fraction = mantissa.lstrip("-0").partition(".")
    if whole and not whole.isdigit():  # NaN or Infinity
        return Digits(math.inf, math.inf)
    shift = float(exponent or 0)
    return Digits(max(0, len(whole) + shift), max(0, len(fraction) - shift))


def _arrays(table: pa.Table, paths: Collection[FieldPath]) -> Iterator[tuple[FieldPath, Any]]:
    """The values of some fields. Others are not touched: Arrow's lists of nulls are corrupt."""
    parents = {path[:end] for path in paths for end in range(1, len(path))}
    for path, _, array in walk_arrays(table, lambda path, _: path in parents):
        if path in paths:
            yield path, array


def _is_large(array: Any) -> bool:
    """Whether a double may have rounded an integer of this magnitude."""
    extremes: Any = pc.min_max(array)
    return any(abs(extreme.as_py() or 0) >= FLOAT_INTEGER_MAX for extreme in extremes.values())


def _large_integers(table: pa.Table) -> Iterator[tuple[FieldPath, Lost]]:
    """Integers that would be rounded if other rows made their field a float."""
    integers = {path for path, column in walk(table.schema) if pa.types.is_int64(column.type)}
    for path, array in _arrays(table, integers):
        if _is_large(array):
            doubles = array.cast(pa.float64(), safe=False)
            changed = array.filter(pc.not_equal(doubles.cast(array.type, safe=False), array))
            if len(changed):
                yield path, Lost(Loss.DIGITS, str(changed[0]))


def _suspect_lines(text: bytes) -> list[bytes]:
    """The lines with a fraction or exponent that a double changes, perhaps within a string."""
    codes = np.frombuffer(text, np.uint8)
    positions = [*_changed_long_numbers(text, codes), *_tiny_numbers(text, codes)]
    lines, end = [], 0
    for position in sorted(positions):
        if position >= end:
            end = text.find(b"\n", position) + 1 or len(text)
            lines.append(text[text.rfind(b"\n", 0, position) + 1 : end])
    return lines


def _changed_long_numbers(text: bytes, codes: Any) -> Iterator[int]:
    runs = codes - np.uint8(ord(".")) <= ord("9") - ord(".")
    for step in (1, 2, 4, 8):  # afterwards, whether 16 digits or points start here
        runs = runs[:-step] & runs[step:]
    if not runs.any():
        return
    edges = np.flatnonzero(runs[1:] != runs[:-1]) + 1  # lines start and end with a brace
    starts, ends = edges[::2], edges[1::2] + 15
    bare = codes[starts - 1] != ord('"')
    starts, ends = starts[bare], ends[bare]
    growing = np.flatnonzero(codes[ends] | 32 == ord("e"))
    while len(growing):
        ends[growing] += 1
        following = codes[ends[growing]]
        growing = growing[np.isin(following, np.frombuffer(b"+-0123456789", np.uint8))]
    ends[:-1] = np.minimum(ends[:-1], starts[1:])  # in a string, an "exponent" may be the next run
    if not len(starts):
        return
    compute: Any = pc
    offsets: Any = np.stack([starts, ends], axis=1).ravel().astype(np.int64)
    buffers: Any = [None, pa.py_buffer(offsets), pa.py_buffer(text)]
    spans = pa.Array.from_buffers(pa.large_string(), 2 * len(starts) - 1, buffers)
    numbers = spans.take(np.arange(0, len(spans), 2))
    numbers = compute.if_else(compute.ascii_is_decimal(numbers), None, numbers)
    try:
        doubles = numbers.cast(pa.float64())
    except pa.ArrowInvalid:
        numbers = compute.if_else(compute.match_substring_regex(numbers, _NUMBER), numbers, None)
        doubles = numbers.cast(pa.float64())
    differing = compute.indices_nonzero(compute.not_equal(doubles.cast(numbers.type), numbers))
    suspects = numbers.take(differing).to_pylist()
    for index, number in zip(differing.to_pylist(), suspects, strict=True):
        if f"{float(number):.17g}" != number and _loss(number):
            yield int(starts[index])


def _tiny_numbers(text: bytes, codes: Any) -> Iterator[int]:
    """Exponents that may underflow."""
    signs = np.flatnonzero(codes[:-4] == ord("-"))
    signs = signs[codes[signs - 1] | 32 == ord("e")]
    for step in (-2, 1, 2, 3):
        signs = signs[codes[signs + step] - np.uint8(ord("0")) < 10]
    return (position for position in signs.tolist() if _TINY.match(text, position))
