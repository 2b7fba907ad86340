"""External sort in bounded memory, compared with DuckDB's in-memory sort."""

import datetime
import decimal
import math
import weakref

import duckdb
import numpy as np
import pyarrow as pa
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from laminar.errors import ConfigError, InputError
from laminar.io.sort_key import SortKey
from laminar.io.write import external_sort
from laminar.io.write.external_sort import check_sortable, in_order, merged
from tests.arrow_memory import reachable_bytes


@pytest.mark.parametrize(
    ("text", "key"),
    [
        ("ts", SortKey("ts")),
        ("ts ASC", SortKey("ts")),
        ("ts desc", SortKey("ts", descending=True)),
        ("order day desc nulls first", SortKey("order day", descending=True, nulls_first=True)),
        ("a desc asc", SortKey("a desc")),
        ("ts NULLS last", SortKey("ts")),
    ],
)
def test_sort_keys_are_parsed_as_in_sql(text, key):
    assert SortKey.parse(text) == key


def test_an_empty_sort_key_is_refused():
    with pytest.raises(ConfigError, match="`sort_by` must name one or more columns"):
        SortKey.parse(" ")


VALUES = {
    "int": st.integers(-3, 3),
    "float": st.sampled_from([math.nan, math.inf, -math.inf, -0.0, 0.0, 1.5, -1.5]),
    "text": st.text("aZé€ ", max_size=2),
    "day": st.dates(datetime.date(2024, 1, 1), datetime.date(2024, 1, 4)),
    "price": st.integers(-3, 3).map(lambda cents: decimal.Decimal(cents).scaleb(-2)),
    "flag": st.booleans(),
}
TYPES = {
    "int": pa.int64(),
    "float": pa.float64(),
    "text": pa.string(),
    "day": pa.date32(),
    "price": pa.decimal128(9, 2),
    "flag": pa.bool_(),
}
KEYS = st.builds(
    SortKey, st.sampled_from(sorted(VALUES)), st.booleans(), st.booleans(), st.just(())
)


@pytest.mark.slow
@settings(max_examples=100, deadline=None)
@given(
    rows=st.lists(
        st.fixed_dictionaries({name: st.none() | of for name, of in VALUES.items()}), min_size=1
    ),
    keys=st.lists(KEYS, min_size=1, max_size=3, unique_by=lambda key: key.column),
    runs=st.integers(1, 5),
    memory_bytes=st.sampled_from([1, 300, 1 << 20]),
)
def test_runs_are_merged_in_the_order_of_duckdb(rows, keys, runs, memory_bytes):
    table = pa.Table.from_pylist(rows, pa.schema(list(TYPES.items())))
    table = table.append_column("row", pa.array(range(len(rows))))
    batch = table.combine_chunks().to_batches()[0]
    step = -(-len(rows) // runs)
    parts = [
        pa.Table.from_batches(in_order(batch.slice(start, step), keys, 150))
        for start in range(0, len(rows), step)
    ]
    found = pa.Table.from_batches(merged(parts, keys, memory_bytes, lambda: None))
    by = ", ".join(
        f"{key.column} {'desc' if key.descending else 'asc'} "
        f"nulls {'first' if key.nulls_first else 'last'}"
        for key in keys
    )
    names = [key.column for key in keys]
    expected = duckdb.from_arrow(table).order(by)
    expected_rows = expected.select(*names).fetchall()
    assert repr(found.select(names).to_pylist()).replace("-0.0", "0.0") == repr(
        [dict(zip(names, row, strict=True)) for row in expected_rows]
    ).replace("-0.0", "0.0")
    assert sorted(found["row"].to_pylist()) == list(range(len(rows)))


def test_merged_batches_are_bounded_for_disjoint_and_overlapping_runs():
    rows = 20_000
    for values in (np.arange(rows), np.random.default_rng(1).permutation(rows)):
        runs = [
            pa.Table.from_batches(in_order(pa.record_batch({"x": part}), [SortKey("x")], 800))
            for part in np.split(values, 10)
        ]
        batches = list(merged(runs, [SortKey("x")], 8 * 2_000, lambda: None))
        assert max(batch.num_rows for batch in batches) <= 2_000
        assert sum(batch.num_rows for batch in batches) / len(batches) > 500
        assert pa.Table.from_batches(batches)["x"].to_pylist() == list(range(rows))


def test_a_merge_of_many_runs_keeps_few_of_them_open(monkeypatch):
    class Runs:
        def __len__(self):
            return len(parts)

        def __getitem__(self, number):
            run = pa.table({"x": np.sort(parts[number])})
            opened.append(weakref.ref(run))
            assert sum(table() is not None for table in opened) <= 6
            return run

    monkeypatch.setattr(external_sort, "ARRAYS_MAX", 4)
    parts, opened = np.split(np.random.default_rng(1).permutation(3000), 30), []
    batches = merged(Runs(), [SortKey("x")], 8 * 600, lambda: None)
    assert pa.Table.from_batches(batches)["x"].to_pylist() == list(range(3000))


def test_types_without_an_order_are_refused():
    schema = pa.schema({"xs": pa.list_(pa.int64()), "s": pa.dictionary(pa.int8(), pa.string())})
    check_sortable(schema, [SortKey("s", descending=True)])
    with pytest.raises(InputError, match=r"'xs' is list<item: int64>: rows cannot be sorted"):
        check_sortable(schema, [SortKey("xs")])


def test_a_merge_by_long_keys_does_not_copy_all_of_them():
    rng, memory_bytes = np.random.default_rng(0), 200_000
    runs = [pa.table({"key": sorted(rng.bytes(10_000) for _ in range(20))}) for _ in range(10)]
    before, allocated, found = reachable_bytes(), [], []

    def release():
        allocated.append(pa.total_allocated_bytes() - before)

    for batch in merged(runs, [SortKey("key")], memory_bytes, release):
        found += batch["key"].to_pylist()
    assert found == sorted(pa.concat_tables(runs)["key"].to_pylist())
    assert max(allocated) <= 3 * memory_bytes
