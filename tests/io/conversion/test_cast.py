"""Casts that do not use Arrow's kernels."""

from decimal import Decimal

import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

from laminar.io.conversion.cast import cast

LARGEST = 10**18 - 1


@given(st.lists(st.none() | st.integers(-LARGEST, LARGEST)), st.integers(0, 9))
def test_widened_decimals_keep_their_values(cents, offset):
    values = [None if value is None else Decimal(value).scaleb(-2) for value in cents]
    narrow = pa.array(values, pa.decimal64(18, 2)).slice(offset)
    wide = cast(narrow, pa.decimal128(18, 2))
    wide.validate(full=True)
    assert wide.type == pa.decimal128(18, 2)
    assert wide.to_pylist() == values[offset:]


WITHOUT_BITMAP = {
    "sparse union": pa.UnionArray.from_sparse(pa.array([0] * 4, pa.int8()), [pa.array(range(4))]),
    "dense union": pa.UnionArray.from_dense(
        pa.array([0] * 4, pa.int8()), pa.array(range(4), pa.int32()), [pa.array(range(4))]
    ),
    "run ends": pa.RunEndEncodedArray.from_arrays([2, 4], [7, 8]),
}


@pytest.mark.parametrize("offset", [0, 1])
@pytest.mark.parametrize("values", WITHOUT_BITMAP.values(), ids=WITHOUT_BITMAP)
def test_a_null_struct_with_a_field_that_has_no_bitmap_is_cast(values, offset):
    def structs(numbers):
        fields = [values, pa.array(numbers, pa.int32())]
        mask = pa.array([False, True, False, False])
        return pa.StructArray.from_arrays(fields, ["x", "n"], mask=mask).slice(offset)

    wanted = pa.struct([("x", values.type), pa.field("n", pa.int64(), nullable=False)])
    array = structs([1, 2, 3, 4])
    result = cast(array, wanted)
    assert (result.type, result.to_pylist()) == (wanted, array.to_pylist())
    with pytest.raises(pa.ArrowInvalid, match="the required field 'n' contains nulls"):
        cast(structs([1, 2, None, 4]), wanted)
