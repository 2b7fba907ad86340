"""Every operator handles embeddings, tensors, blobs and images."""

import random

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.query.worker import tasks
from tests.query.wide.values import EMBEDDING, KINDS, STEPS, check, write_tables
from tests.query.workers import assert_same, duckdb_alone, run, without_memory

SEEDS = [
    *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(7)),
    *(pytest.param(seed, marks=pytest.mark.nightly) for seed in range(7, 100)),
]


@pytest.mark.sampled
@pytest.mark.parametrize("seed", SEEDS)
def test_a_generated_chain_of_operators_equals_duckdb(seed, tmp_path, monkeypatch):
    rng = random.Random(seed)
    kind = list(KINDS)[seed % len(KINDS)]
    formats = rng.choices(["parquet", "arrow"], k=2)
    tables = write_tables(tmp_path, kind, seed, formats, null_share=rng.choice([0, 0.3]))
    if rng.random() < 0.3:
        without_memory(monkeypatch)
    check(rng.choices(STEPS, k=2), kind, *tables)


@pytest.mark.nightly
@pytest.mark.parametrize("kind", KINDS)
def test_each_operator_equals_duckdb(kind, tmp_path):
    tables = write_tables(tmp_path, kind, 1, ["parquet", "arrow"], null_share=0.2)
    for step in STEPS:
        check([step], kind, *tables)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["embedding", "tensor"])
def test_distinct_keeps_the_type(kind, tmp_path):
    tables = write_tables(tmp_path, kind, 1, ["parquet"] * 2, null_share=0.2)
    assert check(["select distinct * from {t}"], kind, *tables)["v"].type == KINDS[kind].type


def test_the_maximum_of_structs_compares_their_lists(tmp_path):
    tables = write_tables(tmp_path, "record", 1, ["parquet"] * 2, null_share=0.2)
    check(["select min(id) id, k, max(v) v from {t} group by k"], "record", *tables)


@pytest.mark.parametrize("kind", ["half", "tensor"])
def test_zeros_of_both_signs_are_equal(kind, tmp_path):
    zeros = pa.array([[0.0] * 4, [-0.0] * 4], EMBEDDING).cast(KINDS[kind].type)
    pq.write_table(pa.table({"v": zeros}), tmp_path / "t.parquet")
    assert len(run("select distinct v from t", {"t": tmp_path}, workers=1).table) == 1


@pytest.mark.parametrize(
    "kind",
    [
        pytest.param(
            kind, marks=pytest.mark.slow if kind in ("tensor", "image") else pytest.mark.nightly
        )
        for kind in KINDS
    ],
)
def test_values_pass_unnest_as_views(kind, tmp_path, monkeypatch):
    monkeypatch.setattr(tasks, "WIDE_ROW_BYTES", 0)
    paths, oracle_tables = write_tables(tmp_path, kind, 1, ["parquet"] * 2, null_share=0.2)
    text = "select id, 1 + unnest(range(k)) k, v from t"
    found = check([text], kind, paths, oracle_tables)
    assert found["v"].type == (EMBEDDING if kind == "required" else KINDS[kind].type)


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        "select v, count(*) from t group by v",
        "select count(distinct v) from t",
        "select a.id, b.id other from t a join t b using (v)",
        "select id, v = [[0.0, 1.0]], v is distinct from null from t",
    ],
)
def test_zeros_are_equal_in_lists_of_lists(text, tmp_path):
    values = [[[0.0, 1]], [[-0.0, 1]], [[0.0], [1]], [[-0.0, 1], None], [[]], [], [None], None]
    column = pa.array(values, KINDS["array2d"].type)
    pq.write_table(pa.table({"id": range(8), "v": column}), tmp_path / "t.parquet")
    inputs = {"t": tmp_path}
    assert_same(run(text, inputs, workers=1).table, duckdb_alone(text, inputs), ordered=False)
