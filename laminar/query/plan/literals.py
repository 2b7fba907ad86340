"""Converts simple types and values between Arrow and serialized plans.

The driver holds a value as a plain Python object that sorts as DataFusion sorts the value: text as
``str``, and a date, a timestamp or a decimal as the integer that Arrow stores.
"""

from __future__ import annotations

import struct
from typing import Any, Final, TypeAlias

import pyarrow as pa
import pyarrow.types as pat

from laminar.query.plan.fields import (
    ArrowType,
    Decimal128,
    Decimal128Type,
    Node,
    ScalarTimestampValue,
    ScalarValue,
    Timestamp,
)
from laminar.query.plan.operators import Expression
from laminar.query.plan.protobuf import Message, signed

Value: TypeAlias = Any

OTHER_TYPE: Final = pa.null()
"""Stands for any type that this module does not know."""

_SIMPLE_TYPES: Final[list[tuple[pa.DataType, int, int]]] = [
    (pa.bool_(), ArrowType.BOOL, ScalarValue.BOOL_VALUE),
    (pa.int8(), ArrowType.INT8, ScalarValue.INT8_VALUE),
    (pa.int16(), ArrowType.INT16, ScalarValue.INT16_VALUE),
    (pa.int32(), ArrowType.INT32, ScalarValue.INT32_VALUE),
    (pa.int64(), ArrowType.INT64, ScalarValue.INT64_VALUE),
    (pa.uint8(), ArrowType.UINT8, ScalarValue.UINT8_VALUE),
    (pa.uint16(), ArrowType.UINT16, ScalarValue.UINT16_VALUE),
    (pa.uint32(), ArrowType.UINT32, ScalarValue.UINT32_VALUE),
    (pa.uint64(), ArrowType.UINT64, ScalarValue.UINT64_VALUE),
    (pa.float32(), ArrowType.FLOAT32, ScalarValue.FLOAT32_VALUE),
    (pa.float64(), ArrowType.FLOAT64, ScalarValue.FLOAT64_VALUE),
    (pa.date32(), ArrowType.DATE32, ScalarValue.DATE_32_VALUE),
    (pa.string(), ArrowType.UTF8, ScalarValue.UTF8_VALUE),
    (pa.large_string(), ArrowType.LARGE_UTF8, ScalarValue.LARGE_UTF8_VALUE),
    (pa.string_view(), ArrowType.UTF8_VIEW, ScalarValue.UTF8_VIEW_VALUE),
]
_TYPES: Final = {type_field: data_type for data_type, type_field, _ in _SIMPLE_TYPES}
_VALUE_FIELDS: Final = {data_type: value_field for data_type, _, value_field in _SIMPLE_TYPES}
_TIMESTAMP_FIELDS: Final[dict[Any, int]] = {
    "s": ScalarTimestampValue.TIME_SECOND_VALUE,
    "ms": ScalarTimestampValue.TIME_MILLISECOND_VALUE,
    "us": ScalarTimestampValue.TIME_MICROSECOND_VALUE,
    "ns": ScalarTimestampValue.TIME_NANOSECOND_VALUE,
}
"""In the order of the enum ``TimeUnit``."""

# Message has no floats. These are their tags, with the wire types for 32 and 64 bits.
_FLOAT32_TAG: Final = bytes([ScalarValue.FLOAT32_VALUE << 3 | 5])
_FLOAT64_TAG: Final = bytes([ScalarValue.FLOAT64_VALUE << 3 | 1])
_DECIMAL_BYTES: Final = 16


def decode_type(arrow_type: Message) -> pa.DataType:
    """Convert a serialized ``ArrowType``; :data:`OTHER_TYPE` unless it :func:`has_literals`."""
    if arrow_type.has(ArrowType.TIMESTAMP):
        timestamp = arrow_type.message(ArrowType.TIMESTAMP)
        unit = list(_TIMESTAMP_FIELDS)[timestamp.integer(Timestamp.TIME_UNIT)]
        zone: Any = timestamp.text(Timestamp.TIMEZONE) or None
        return pa.timestamp(unit, zone)
    if arrow_type.has(ArrowType.DECIMAL128):
        decimal = arrow_type.message(ArrowType.DECIMAL128)
        scale = signed(decimal.integer(Decimal128Type.SCALE))
        return pa.decimal128(decimal.integer(Decimal128Type.PRECISION), scale)
    [(number, _)] = arrow_type.fields
    return _TYPES.get(number, OTHER_TYPE)


def has_literals(data_type: pa.DataType) -> bool:
    """Whether this module converts the values of a type."""
    if isinstance(data_type, pa.BaseExtensionType):
        return False
    return pat.is_timestamp(data_type) or pat.is_decimal128(data_type) or data_type in _VALUE_FIELDS


def values_of(array: Any) -> list[Value]:
    """Convert an Arrow array whose type :func:`has_literals`. A null becomes None."""
    if pat.is_decimal128(array.type):
        stored = array.view(pa.binary(_DECIMAL_BYTES)).to_pylist()
        return [data and int.from_bytes(data, "little", signed=True) for data in stored]
    if pat.is_timestamp(array.type):
        array = array.view(pa.int64())
    elif pat.is_date32(array.type):
        array = array.view(pa.int32())
    values: list[Value] = array.to_pylist()
    return values


def literal(value: Value, data_type: pa.DataType) -> Expression:
    """Build the literal for one of :func:`values_of`, other than None."""
    scalar: Message | bytes
    if pat.is_float32(data_type):
        scalar = _FLOAT32_TAG + struct.pack("<f", value)
    elif pat.is_float64(data_type):
        scalar = _FLOAT64_TAG + struct.pack("<d", value)
    elif pat.is_timestamp(data_type):
        timestamp = Message.of(
            (_TIMESTAMP_FIELDS[data_type.unit], value),
            (ScalarTimestampValue.TIMEZONE, data_type.tz or ""),
        )
        scalar = Message.of((ScalarValue.TIMESTAMP_VALUE, timestamp))
    elif pat.is_decimal128(data_type):
        decimal = Message.of(
            (Decimal128.VALUE, value.to_bytes(_DECIMAL_BYTES, signed=True)),
            (Decimal128.P, data_type.precision),
            (Decimal128.S, data_type.scale),
        )
        scalar = Message.of((ScalarValue.DECIMAL128_VALUE, decimal))
    else:
        scalar = Message.of((_VALUE_FIELDS[data_type], value))
    return Message.of((Node.LITERAL, scalar)).encode()


def text_of(expression: Expression) -> tuple[str, pa.DataType] | None:
    """Return the value and the type of a text literal; None for other expressions."""
    encoded = b"".join(Message.decode(expression).repeated(Node.LITERAL))
    if encoded.startswith((_FLOAT32_TAG, _FLOAT64_TAG)):
        return None
    scalar = Message.decode(encoded)
    for data_type in pa.string(), pa.large_string(), pa.string_view():
        if scalar.has(_VALUE_FIELDS[data_type]):
            return scalar.text(_VALUE_FIELDS[data_type]), data_type
    return None


def number_of(expression: Expression) -> float | None:
    """Return the value of a literal that Arrow stores as a number; None for other expressions."""
    encoded = b"".join(Message.decode(expression).repeated(Node.LITERAL))
    for tag, layout in (_FLOAT32_TAG, "<f"), (_FLOAT64_TAG, "<d"):
        if encoded.startswith(tag):
            return float(struct.unpack(layout, encoded[1:])[0])
    scalar = Message.decode(encoded)
    if scalar.has(ScalarValue.DECIMAL128_VALUE):
        [digits] = scalar.message(ScalarValue.DECIMAL128_VALUE).repeated(Decimal128.VALUE)
        return int.from_bytes(digits, signed=True)
    if scalar.has(ScalarValue.TIMESTAMP_VALUE):
        scalar = scalar.message(ScalarValue.TIMESTAMP_VALUE)
    for number, value in scalar.fields:
        if isinstance(value, int):
            return value if number == ScalarValue.UINT64_VALUE else signed(value)
    return None
