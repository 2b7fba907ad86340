"""SQL functions that convert between doubles and 256-bit integers, for exact sliding sums.

They take a third of the time of DataFusion's casts. An integer has four limbs of 64 bits, the
lowest first, in two's complement.
"""

from __future__ import annotations

from functools import cache
from typing import Any, Final

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from laminar.partition.gather import bitmap_of, buffer_of, valid_rows

INT256: Final = "Decimal256(76, 0)"
TO_INT256: Final = "laminar_to_int256"
TO_DOUBLE: Final = "laminar_to_double"
LOW_FIELD: Final = "laminar_low_field"
LOW_BITS: Final = 221
"""The width of the signed number at the low end of an integer that holds several."""

_TYPE: Final = pa.decimal256(76, 0)
_LIMBS: Final = 4
_MANTISSA_BITS: Final = 53


@cache
def functions() -> list[Any]:
    """The functions, for DataFusion to register."""
    from datafusion import udf

    return [
        udf(to_int256, [pa.float64()], _TYPE, "immutable", TO_INT256),
        udf(to_double, [_TYPE], pa.float64(), "immutable", TO_DOUBLE),
        udf(low_field, [_TYPE], pa.float64(), "immutable", LOW_FIELD),
    ]


def to_int256(doubles: Any) -> Any:
    """Convert whole numbers below ``2**252``, exactly."""
    fractions, exponents = np.frexp(_values(doubles, np.float64, 1)[:, 0])
    with np.errstate(invalid="ignore"):  # a null may hide a NaN
        mantissas = (fractions * 2.0**_MANTISSA_BITS).astype(np.int64)
    limbs = np.empty((len(doubles), _LIMBS), np.int64)
    for limb in range(_LIMBS):
        shifts = exponents - (_MANTISSA_BITS + 64 * limb)
        # numpy defines shifts by 64 bits or more: they leave only the sign, or zero.
        limbs[:, limb] = mantissas << np.maximum(shifts, 0) >> np.maximum(-shifts, 0)
    return _with_nulls_of(doubles, _TYPE, limbs)


def to_double(integers: Any, bits: int = 256) -> Any:
    """Convert the signed number in the lowest ``bits``; exactly, if a double can hold it."""
    limbs = list(_values(integers, np.int64, _LIMBS).T)
    limbs[-1] = limbs[-1] << 256 - bits >> 256 - bits
    total = limbs[0].astype(np.float64)
    for limb in range(1, _LIMBS):
        # Each limb is read as signed and carries into the next, so a negative number cancels none.
        total += (limbs[limb].astype(np.float64) + (limbs[limb - 1] < 0)) * 2.0 ** (64 * limb)
    return _with_nulls_of(integers, pa.float64(), total)


def low_field(integers: Any) -> Any:
    """The signed number in the :data:`LOW_BITS`, as a double."""
    return to_double(integers, LOW_BITS)


def _values(array: Any, dtype: type, width: int) -> npt.NDArray[Any]:
    values: npt.NDArray[Any] = np.frombuffer(
        array.buffers()[1] or b"", dtype, len(array) * width, array.offset * width * 8
    )
    return values.reshape(-1, width)


def _with_nulls_of(model: Any, kind: pa.DataType, values: npt.NDArray[Any]) -> Any:
    bitmap = bitmap_of(valid_rows(model)) if model.null_count else None
    return pa.Array.from_buffers(kind, len(model), [bitmap, buffer_of(values.ravel())])
