"""Invariant: the conversions of 256-bit integers agree with Python's integers."""

import random

import pyarrow as pa
import pytest

from laminar.query.int256 import LOW_BITS, low_field, to_double, to_int256

TYPE = pa.decimal256(76, 0)


def whole_doubles(rng, bits_max):
    numbers = [0, 1, -1, 2**63, -(2**63), 2**64, -(2**128), 2**53 - 1, None]
    for _ in range(500):
        mantissa = rng.getrandbits(rng.randint(1, 53)) * rng.choice([1, -1])
        numbers.append(mantissa << rng.randint(0, bits_max - 53))
    return numbers


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("rows", [slice(None), slice(3, 200), slice(0)])
def test_whole_doubles_convert_exactly_in_both_directions(seed, rows):
    numbers = whole_doubles(random.Random(seed), 250)
    doubles = pa.array([number and float(number) for number in numbers], pa.float64())
    integers = pa.array(numbers, TYPE)
    assert to_int256(doubles[rows]).to_pylist() == numbers[rows]
    assert to_double(integers[rows]) == doubles[rows]


@pytest.mark.parametrize("seed", range(3))
def test_other_integers_are_rounded_to_a_neighbouring_double(seed):
    rng = random.Random(seed)
    numbers = [rng.getrandbits(rng.randint(1, 250)) * rng.choice([1, -1]) for _ in range(500)]
    expected = pytest.approx(list(map(float, numbers)), rel=2**-51)
    assert to_double(pa.array(numbers, TYPE)).to_pylist() == expected


@pytest.mark.parametrize("seed", range(3))
def test_the_low_field_ignores_the_upper_ones(seed):
    rng = random.Random(seed)
    numbers = [number for number in whole_doubles(rng, LOW_BITS - 1) if number is not None]
    packed = [number + (rng.randrange(2**31) << LOW_BITS) for number in numbers]
    assert low_field(pa.array(packed, TYPE)).to_pylist() == numbers
