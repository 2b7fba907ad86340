"""Invariant: the summary of a column covers each of its values, however tasks divide them."""

import random
from functools import reduce

import pyarrow as pa
import pytest

from laminar.query.plan.literals import has_literals, values_of
from laminar.query.worker.key_values import KeyObserver, KeyValues
from tests.query.keyed_tables import FAMILIES

COLUMNS = [pair for family in FAMILIES.values() for pair in family if has_literals(pair[0])]


@pytest.mark.parametrize(("key_type", "choices"), COLUMNS, ids=[str(kind) for kind, _ in COLUMNS])
def test_a_summary_covers_all_values(key_type, choices):
    rng = random.Random(0)
    for _ in range(30):
        values, summaries = [], []
        for _ in range(rng.randint(1, 3)):
            observer = KeyObserver([0], values_max=rng.choice([0, 2, 99]))
            arrays = [pa.array(rng.choices([*choices, None], k=rows), key_type) for rows in (1, 2)]
            for batch in observer.observe(pa.record_batch([array], ["k"]) for array in arrays):
                values += values_of(batch[0])
            summaries.append(observer.values[0])
        summary = reduce(KeyValues.union, summaries)
        assert all(summary.has_nulls if it is None else summary.overlaps(it, it) for it in values)
        assert summary.listed is None or set(summary.listed) == set(values) - {None}
