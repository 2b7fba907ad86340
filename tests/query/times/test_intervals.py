"""Intervals keep the fractions of their seconds."""

import random

import pytest

from tests.query.workers import rows_of, run


def test_intervals_compare_sort_and_split_like_their_nanoseconds():
    rng = random.Random(0)
    bases = [sign * rng.randrange(10**digits) for digits in range(3, 19) for sign in (1, -1)]
    lengths = sorted({base + step for base in bases for step in (0, 1, 1000, 10**8)})
    values = ", ".join(f"({length})" for length in rng.sample(lengths, len(lengths)))
    rows = f"select n, (n || ' nanoseconds')::interval i from (values {values}) v(n)"
    fields = "extract(nanosecond from i), extract(millisecond from i)"
    tests = "dense_rank() over (order by i), i = arrow_cast(n, 'Duration(ns)')"
    found = rows_of(run(f"select n, {fields}, {tests} from ({rows}) order by i", {}).table)
    expected = []
    for rank, length in enumerate(lengths, 1):
        sign, rest = (-1 if length < 0 else 1), abs(length) % (60 * 10**9)
        expected.append((length, sign * rest, sign * (rest // 10**6), rank, True))
    assert found == expected


@pytest.mark.slow
def test_nested_bounds_of_an_interval_compare_by_length():
    bounded = "greatest(least(v::interval, interval '1 day'), interval '2.5 seconds')"
    tests = f"{bounded} > interval '2.6 seconds', {bounded} = interval '24 hours'"
    rows = "(values (0, '1 second'), (1, '2.7 seconds'), (2, '25 hours'), (3, null)) t(n, v)"
    found = rows_of(run(f"select {tests} from {rows} order by n", {}).table)
    assert found == [(False, False), (True, False), (True, True), (True, True)]
