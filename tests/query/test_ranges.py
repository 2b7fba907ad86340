"""Invariant: a result that is sorted in ranges has the order of one sort."""

import random
from itertools import pairwise

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.query.distribution import stages
from laminar.query.plan.operators import SortKey
from laminar.query.worker.ranges import SAMPLE_ROWS, Ranges, Sampler
from tests.query.keyed_tables import family, keyed_table, seeds, write
from tests.query.workers import assert_same, duckdb_alone, run, without_memory

DIRECTIONS = ("", " desc", " nulls first", " desc nulls last")
SOURCES = [
    *["t"] * 3,
    "(select k, j, min(v) v from t group by k, j)",
    "(select * from t union all select k, j, -v - 1 from t)",
    "(select k, j, v + rank() over (partition by j order by v) * 1000 v from t)",
    "(select * from t order by v desc limit 50)",
]


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(4, 400))
def test_a_sort_in_ranges_equals_duckdb(seed, tmp_path, monkeypatch):
    rng = random.Random(seed)
    table = keyed_table(rng, family(seed), rng.choice([1, 90, 90, 3000]), hot=rng.choice([0, 0.7]))
    inputs = {"t": write(table, tmp_path / "t")}
    keys = [*rng.choice([["k"], ["k", "j"], ["j", "k"], ["v % 2", "k"], ["k", "j + 1"]]), "v"]
    order = ", ".join(key + rng.choice(DIRECTIONS) for key in keys)
    source = rng.choice(SOURCES)
    text = f"select {rng.choice(['v', 'j, v + 1'])} from {source} t order by {order}"
    without_memory(monkeypatch)
    outcome = run(text, inputs, workers=2)
    assert_same(outcome.table, duckdb_alone(text, inputs), ordered=True)
    assert "ranges" in outcome.mechanisms or "limit" in source or len(table) == 1


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(4, 200))
def test_a_sorted_table_is_shuffled_only_once(seed, tmp_path, monkeypatch):
    rng = random.Random(seed)
    table = keyed_table(rng, family(seed), rng.choice([90, 3000]), hot=rng.choice([0, 0.7]))
    inputs = {"t": write(table, tmp_path / "t")}
    keys = [*rng.sample(["j", "w"], rng.choice([0, 1, 2])), "v"]
    order = ", ".join(key + rng.choice(DIRECTIONS) for key in keys)
    text = f"select {', '.join(rng.sample(['j', 'v', 'v % 3 w'], 3))} from t order by {order}"
    without_memory(monkeypatch)
    outcome = run(text, inputs, workers=2)
    assert_same(outcome.table, duckdb_alone(text, inputs), ordered=True)
    assert "scanned sample" in outcome.mechanisms
    assert [stage.size_bytes > 0 for stage in outcome.sizes[:-1]] == [False, True]


@pytest.mark.parametrize(
    "key",
    [
        "k > 99",
        "null, k",
        "[j, k]",
        "j, [k]",
        "(k || ' days')::interval",
        "arrow_cast(k, 'Float16')",
        "arrow_cast(k, 'Decimal32(5, 1)')",
        "arrow_cast(k, 'Decimal256(50, 1)')",
        "arrow_cast(k, 'Duration(Second)')",
        "arrow_cast(k + 3, 'UInt64')",
    ],
)
@pytest.mark.nightly
def test_any_type_of_key_is_sorted_as_in_one_task(key, tmp_path, monkeypatch):
    inputs = {"t": write(keyed_table(random.Random(1), family(0)[:1], 90), tmp_path / "t")}
    text = f"select v from t order by {key}, v"
    whole = run(text, inputs).table
    without_memory(monkeypatch)
    assert run(text, inputs).table.equals(whole)


@pytest.mark.slow
def test_only_a_large_result_is_sorted_in_ranges_of_even_size(tmp_path, monkeypatch):
    table = pa.table({"k": np.random.default_rng(1).permutation(60_000)})
    inputs, text = {"t": write(table, tmp_path / "t")}, "select k from t order by k desc"
    assert "ranges" not in run(text, inputs).mechanisms
    monkeypatch.setattr(stages, "SINGLE_SORT_BYTES", table.nbytes // 2)
    outcome = run(text, inputs)
    assert "ranges" in outcome.mechanisms
    assert outcome.sizes[-1].tasks == 3
    assert outcome.table["k"].to_pylist() == list(reversed(range(60_000)))


@pytest.mark.slow
@pytest.mark.parametrize(
    "text", ["select random() r from t order by r", "select k from t where k < 0 order by k"]
)
def test_random_keys_and_no_rows_are_sorted(text, tmp_path, monkeypatch):
    without_memory(monkeypatch)
    table = pa.table({"k": [0, 1, 2] * 100})
    [values] = run(text, {"t": write(table, tmp_path / "t")}).table.to_pydict().values()
    assert values == sorted(values)
    assert len(values) == (300 if "random" in text else 0)


@pytest.mark.nightly
def test_the_names_of_output_files_are_in_the_order_of_their_ranges(tmp_path, monkeypatch):
    without_memory(monkeypatch)
    inputs = {"t": write(pa.table({"k": range(5000)}), tmp_path / "t")}
    laminar.sql("select k from t order by k desc", inputs, out=tmp_path / "out", workers=3)
    files = sorted((tmp_path / "out").iterdir())
    assert len(files) > 10
    assert pa.concat_tables(map(pq.read_table, files))["k"].to_pylist() == [*range(4999, -1, -1)]


def test_further_keys_divide_the_rows_of_a_hot_first_key():
    order = [SortKey(0, False, False), SortKey(1, True, True)]
    rows = pa.record_batch({"k": [7] * 400 + list(range(600)), "v": range(1000)})
    sampler = Sampler(order)
    list(sampler.observe([rows]))
    assert np.bincount(Ranges.from_samples(order, [sampler.value], 10).numbers(rows)).max() == 100


def test_samples_of_tasks_of_any_size_give_even_ranges():
    order, rng, samples = [SortKey(0, False, False)], np.random.default_rng(2), []
    ends = [0, 0, 300, 20_000, 100_000]
    for start, stop in pairwise(ends):
        sampler = Sampler(order)
        parts = np.array_split(rng.permutation(np.arange(start, stop)), 7)
        list(sampler.observe(pa.record_batch({"k": part}) for part in parts if len(part)))
        samples.append(sampler.value)
        assert len(sampler.value[1]) < 8 * 2 * SAMPLE_ROWS + 500
    places = Ranges.from_samples(order, samples, 5).numbers(pa.record_batch({"k": range(100_000)}))
    assert (np.diff(places) >= 0).all()
    assert np.bincount(places) == pytest.approx([20_000] * 5, rel=0.2)


@pytest.mark.slow
@pytest.mark.parametrize("period", [2, 3, 8, 64, 1024])
@pytest.mark.parametrize("batch_rows", [1000, 8192])
def test_ranges_are_even_whatever_the_period_of_the_keys(period, batch_rows):
    order = [SortKey(0, False, False), SortKey(1, False, False)]
    ids = np.arange(400_000)
    rows = pa.record_batch({"k": ids % period, "id": ids})
    samples = []
    for task, (start, stop) in enumerate(pairwise([0, 1024, 65_536, 131_072, 400_000])):
        sampler = Sampler(order, seed=task)
        list(sampler.observe(pa.table(rows[start:stop]).to_batches(batch_rows)))
        samples.append(sampler.value)
    range_rows = np.bincount(Ranges.from_samples(order, samples, 8).numbers(rows))
    assert range_rows.max() <= 2 * len(rows) / 8
