"""Casts that do not use Arrow's kernels."""

from decimal import Decimal

import pyarrow as pa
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
