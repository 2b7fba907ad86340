"""Sums of decimals, whose overflow Arrow does not notice."""

from decimal import Decimal

import pyarrow as pa
import pytest

from laminar.errors import InputError
from laminar.flow.operators.aggregates import Aggregates


def total(value, kind):
    rows = pa.record_batch({"k": [1] * 12, "d": pa.array([Decimal(value)] * 12, kind)})
    return Aggregates(("k",), (("s", "d", "sum"),)).partial(rows)["s"][0].as_py()


@pytest.mark.parametrize("make", [pa.decimal32, pa.decimal64, pa.decimal128, pa.decimal256])
def test_a_sum_may_have_more_digits_than_its_column(make):
    assert total("9999999.99", make(9, 2)) == Decimal("119999999.88")


@pytest.mark.parametrize(
    ("value", "kind"),
    [
        ("9e37", pa.decimal128(38, 0)),
        ("-9e19", pa.decimal128(38, 18)),
        ("9e75", pa.decimal256(76, 0)),
    ],
)
def test_a_sum_with_too_many_digits_is_refused(value, kind):
    with pytest.raises(InputError, match=f"a sum of 'd' overflows {kind.precision} digits"):
        total(value, kind)
