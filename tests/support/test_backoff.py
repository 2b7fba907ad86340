"""Backoff delays grow, stay within their limits, and differ between nodes."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from laminar.support.backoff import backoff_s


@given(st.integers(0, 10**9), st.integers(), st.floats(1e-6, 10.0), st.floats(1.0, 1000.0))
def test_delay_is_between_half_and_all_of_the_exponential_ceiling(attempt, seed, initial, factor):
    maximum = initial * factor
    ceiling = min(maximum, initial * 2.0 ** min(attempt, 60))
    delay = backoff_s(attempt, initial, maximum, random.Random(seed))
    assert ceiling / 2 <= delay <= ceiling


def test_doubles_up_to_the_maximum():
    class MaxRandom(random.Random):
        def random(self):
            return 1.0

    delays = [backoff_s(attempt, 0.1, 2.0, MaxRandom()) for attempt in range(7)]
    assert delays == pytest.approx([0.1, 0.2, 0.4, 0.8, 1.6, 2.0, 2.0])


def test_jitter_spreads_the_retries_of_nodes():
    delays = {backoff_s(5, 0.1, 2.0, random.Random(seed)) for seed in range(20)}
    assert len(delays) == 20
    assert max(delays) - min(delays) > 0.5
