"""Values that are equal by the hash contract are found equal, and no others."""

import numpy as np
import pyarrow as pa
import pytest
from hypothesis import given

from laminar.errors import UnsupportedKeyError
from laminar.partition.equality import equal_values
from laminar.partition.gather import gather, null_row
from laminar.partition.hashing import check_key_type, hash_array
from tests.strategies import SEEDS, TYPES, array_of


def is_key(kind):
    try:
        check_key_type(kind)
    except UnsupportedKeyError:
        return False
    return True


@pytest.mark.slow
@given(TYPES.filter(is_key), SEEDS)
def test_equality_agrees_with_the_hash(kind, rng):
    """Values are few, so that many are equal; different ones have different hashes."""
    values = array_of(kind, 40, rng)
    other = gather(values, np.array([rng.randrange(40) for _ in range(40)]))
    assert (equal_values(values, other) == (hash_array(values) == hash_array(other))).all()
    assert equal_values(values, values).all()


def test_a_dictionary_of_lists_of_a_dictionary_with_nulls():
    items = pa.DictionaryArray.from_arrays(pa.array([0, 1], pa.int8()), pa.array([7, None]))
    lists = pa.ListArray.from_arrays([0, 1, 2], items)
    one, other = (
        pa.DictionaryArray.from_arrays(pa.array(indices, pa.int8()), lists)
        for indices in ([0, 1, None, None, 1], [0, 1, None, 0, 0])
    )
    assert equal_values(one, other).tolist() == [True, True, True, False, False]


def is_null(array):
    """Of a single row. ``to_pylist`` aborts on some extension types within dictionaries."""
    if isinstance(array, pa.ExtensionArray):
        return is_null(array.storage)
    if isinstance(array, pa.RunEndEncodedArray):
        return is_null(array.values)
    return is_null(array.field(0)) if isinstance(array, pa.UnionArray) else array.null_count == 1


@given(TYPES)
def test_a_null_row_is_one_null_of_its_type(kind):
    null = null_row(kind)
    null.validate(full=True)
    assert null.type == kind
    assert len(null) == 1
    assert is_null(null)


@pytest.mark.parametrize("kind", [pa.float16(), pa.float32(), pa.float64()])
def test_nan_is_equal_to_nan_and_zero_to_zero(kind):
    one = pa.array(np.array([np.nan, 0.0, 1.0, np.nan], kind.to_pandas_dtype()))
    other = pa.array(np.array([-np.nan, -0.0, 2.0, 1.0], kind.to_pandas_dtype()))
    assert equal_values(one, other).tolist() == [True, True, False, False]
    lists = pa.array([[1.0, float("nan")], None, [], [2.0]], pa.list_(pa.float64()))
    others = pa.array([[1.0, float("nan")], None, None, [2.0, 3.0]], pa.list_(pa.float64()))
    assert equal_values(lists, others).tolist() == [True, True, False, False]
