"""Iceberg's partition transforms as derived columns whose values are folder names.

The commit reads each partition value back from its folder, so the text is lossless: dates and
times are Iceberg's integers, bytes are hexadecimal, and ``~`` tells an empty value from null.
"""

from __future__ import annotations

import json
import re
from decimal import Decimal
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from laminar.errors import OutputError
from laminar.io.conversion.arrays import is_binary
from laminar.io.nested import FieldPath, is_bytes, is_text, storage
from laminar.io.output_options import ICEBERG, Derived
from laminar.partition.buckets import iceberg_buckets
from laminar.partition.hashing import raw_values

TIME_UNITS: Final = {"hour": "h", "day": "D", "month": "M", "year": "Y"}
"""NumPy's unit for each time transform, finest first."""

_TRANSFORM: Final = re.compile(r"identity|year|month|day|hour|(bucket|truncate)\[\d+\]")


def column(transform: str, source: FieldPath, name: str) -> Derived:
    """The derived column for a partition field; ``source`` may be inside structs."""
    if not _TRANSFORM.fullmatch(transform):
        raise OutputError(f"partition field {name!r} has the unsupported transform {transform}")
    inner = f":{json.dumps(source[1:])}" if source[1:] else ""
    return Derived(f"{ICEBERG}{transform}{inner}", source[0], name)


def evaluate(function: str, array: Any) -> Any:
    """The values of a :func:`column` for ``array``, which has the table's type.

    Raises ``pyarrow.ArrowInvalid`` if one overflows. Iceberg's Java library wraps around instead,
    and range queries then skip the row.
    """
    transform, _, inner = function.removeprefix(ICEBERG).partition(":")
    name, _, width = transform.removesuffix("]").partition("[")
    is_number = name == "bucket" or name in TIME_UNITS
    if not len(array):  # planning asks for the type before the source has that of the table
        return pa.nulls(0, pa.int32() if is_number else pa.string())
    for step in json.loads(inner or "[]"):
        array = array.flatten()[array.type.get_field_index(step)]
    if isinstance(array, pa.ExtensionArray):
        array = array.storage
    if is_number:
        numbers = (
            iceberg_buckets(array, int(width)) if width else _ordinals(array, TIME_UNITS[name])
        )
        return _with_nulls(numbers, array).cast(pa.int32())
    encoded = (_truncated(array, int(width)) if width else array).dictionary_encode()
    return _texts(encoded.dictionary).take(encoded.indices)


def _numpy(array: Any) -> Any:
    """The integers of an array; those of nulls are arbitrary."""
    return raw_values(array, f"i{array.type.byte_width}")


def _ordinals(array: Any, unit: str) -> Any:
    """Whole units since 1970 in UTC, rounded down."""
    times = _numpy(array).astype(f"datetime64[{getattr(array.type, 'unit', 'D')}]")
    return times.astype(f"datetime64[{unit}]").view(np.int64)


def _truncated(array: Any, width: int) -> Any:
    kind = array.type
    if is_text(kind):
        return pc.utf8_slice_codeunits(array, 0, width)
    if is_bytes(kind):
        return pc.binary_slice(array, 0, width)
    if pa.types.is_decimal(kind):
        wide = pa.decimal256(50, kind.scale)
        step: Any = pa.scalar(Decimal(width).scaleb(-kind.scale), wide)
        return pc.round_to_multiple(array.cast(wide), step, "down").cast(kind)
    numbers = _numpy(array)
    return pc.subtract_checked(array, _with_nulls(numbers % width, array))


def _with_nulls(numbers: Any, source: Any) -> Any:
    valid = pa.concat_arrays([source.is_valid()]).buffers()[1]  # a bitmap without an offset
    buffers: Any = [valid, pa.py_buffer(numbers)]
    return pa.Array.from_buffers(pa.from_numpy_dtype(numbers.dtype), len(source), buffers)


def _texts(values: Any) -> Any:
    if is_binary(values.type):
        values = pa.array([value.hex() for value in values.to_pylist()], pa.string())
    elif pa.types.is_temporal(values.type):
        values = values.view(pa.int32() if values.type.bit_width == 32 else pa.int64())
    return pc.replace_substring_regex(values.cast(pa.string()), r"^($|[~_])", r"~\1")


def parse(text: str | None, kind: Any) -> Any:
    """The partition value of a folder, as Iceberg's manifests store the Arrow type ``kind``."""
    if text is None:
        return None
    text, kind = text.removeprefix("~"), storage(kind)
    if is_binary(kind):
        return bytes.fromhex(text)
    return int(text) if pa.types.is_temporal(kind) else pa.scalar(text).cast(kind).as_py()
