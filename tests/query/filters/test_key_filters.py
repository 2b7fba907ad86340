"""Invariant: the keys of a build side, and a Bloom filter of them, drop no row that matters."""

import random

import numpy as np
import pyarrow as pa
import pytest

from laminar.query.distribution.joins.planner import JoinPlanner
from laminar.query.memory import Memory
from laminar.query.plan import operators as ops
from laminar.query.plan import properties
from laminar.query.plan.fields import JoinType, Kind
from laminar.query.worker import bloom
from tests.query.keyed_tables import JOINS, condition, family, keyed_table, seeds, write
from tests.query.mechanisms import with_filters
from tests.query.workers import assert_same, duckdb_alone, run

PROBE_SIDES = [
    "b",
    "(select k, j, v + 1 v from b where v <> 5)",
    "(select k, j, sum(v)::bigint v from b group by k, j)",
    "(select k, min(j) j, count(*) v from b group by k)",
    "(select k, j, count(*) v from b group by rollup (k, j))",
    "(select k, j, row_number() over (partition by k order by v) v from b)",
    "(select k, j, row_number() over (partition by j order by v) v from b)",
    "(select * from b order by v limit 30)",
    "(select * from b union all select * from b where j = 1)",
    "(select * from b where j not in (select j from c where v < 2))",
    "(select * from b where not exists (select 1 from c where {on}))",
    "(select * from b where j = 1 or exists (select 1 from c where {on}))",
    *(
        f"(select {side}.k, {side}.j, b.v + c.v v from b {kind} join c on {{on}})"
        for kind in ("inner", "left", "right", "full")
        for side in "bc"
    ),
]


def run_and_compare(text, inputs, **options):
    outcome = run(text, inputs, workers=2, **options)
    assert_same(outcome.table, duckdb_alone(text, inputs), ordered=False)
    return outcome


def three_tables(rng, types, folder):
    sizes = {"a": rng.choice([0, 5, 5, 9, 9, 9]), "b": 60, "c": rng.choice([12, 12, 90])}
    inputs = {}
    for name, rows in sizes.items():
        inputs[name] = write(keyed_table(rng, types, rows), folder / name)
    return inputs


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(5, 200))
def test_a_filtered_join_equals_duckdb(seed, tmp_path, monkeypatch):
    rng = random.Random(seed)
    inputs = three_tables(rng, family(seed), tmp_path)
    with_filters(monkeypatch, bloom=seed % 2)
    # Long keys in a, or few distinct keys in b, would make b the build side, which cannot filter a.
    monkeypatch.setattr(JoinPlanner, "_runs_first", lambda *_: False)
    kind = rng.choice(["inner", "left", "semi", "anti"])
    text = JOINS[kind].format(a="a", b="b", on=condition(rng))
    assert ("Bloom filter" if seed % 2 else "key filter") in run_and_compare(
        text, inputs
    ).mechanisms


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(4, 900))
def test_a_filter_passes_only_the_operators_that_allow_it(seed, tmp_path, monkeypatch):
    rng = random.Random(seed)
    inputs = three_tables(rng, family(seed), tmp_path)
    with_filters(monkeypatch, bloom=seed % 3 == 0, broadcasts=seed % 3 == 1)
    probe = rng.choice(PROBE_SIDES).format(on=condition(rng, "b", "c"))
    run_and_compare(
        rng.choice(list(JOINS.values())).format(a="a", b=probe, on=condition(rng)), inputs
    )


def test_a_filter_stops_at_a_window_with_a_long_key(tmp_path, monkeypatch):
    """The encoded key is not UTF-8, and has the field number of an aggregation's column names."""
    with_filters(monkeypatch, bloom=False)
    inputs = {"t": write(pa.table({"k": range(30), "j" * 140: [0, 1] * 15}), tmp_path / "t")}
    ranks = f"select k, rank() over (partition by {'j' * 140} order by k) from t"
    run_and_compare(f"select * from (select k from t where k < 5) join ({ranks}) using (k)", inputs)


@pytest.fixture(scope="module")
def fact_tables(tmp_path_factory):
    folder = tmp_path_factory.mktemp("facts")
    rng = np.random.default_rng(3)
    facts = pa.table({"k": rng.integers(0, 9000, 60_000), "v": rng.integers(0, 100, 60_000)})
    keys = pa.table({"k": range(9000), "v": rng.integers(0, 100, 9000)})
    return {"facts": write(facts, folder / "facts"), "keys": write(keys, folder / "keys")}


@pytest.mark.slow
@pytest.mark.parametrize(("room", "name"), [(1 << 20, "key filter"), (20_000, "Bloom filter")])
def test_few_rows_without_a_match_are_shuffled(room, name, fact_tables, monkeypatch):
    monkeypatch.setattr(Memory, "broadcast_bytes", room)
    text = "select sum(f.v) from (select k from keys where v < 5) d left join facts f using (k)"
    outcome = run_and_compare(text, fact_tables)
    assert name in outcome.mechanisms
    assert max(size.rows for size in outcome.sizes) < 60_000 * 0.07


def test_the_keys_of_a_subquery_filter_the_build_side_of_an_earlier_join(fact_tables):
    text = """
    select count(*), sum(f.v) from keys d join facts f using (k)
    where d.v in (select v from keys where k < 900 and v = 7)
    """
    outcome = run_and_compare(text, fact_tables)
    assert "key filter" in outcome.mechanisms
    assert max(size.rows for size in outcome.sizes) < 9000 * 0.02


@pytest.mark.parametrize(
    "text",
    [
        "select count(*) from facts where v in (select k % 3 from keys)",
        (
            "select sum(n) from (select k % 3 v from keys where k < 9) left join "
            "(select v, count(*) n from facts group by v) using (v)"
        ),
    ],
)
def test_a_semi_join_gets_each_repeated_key_once(text, fact_tables, monkeypatch):
    """DataFusion visits all build rows with the key of a probe row."""
    with_filters(monkeypatch, bloom=False, broadcasts=True)
    stages = run_and_compare(text, fact_tables).stages
    operators = [operator for stage in stages for operator in ops.walk_operators(stage.plan)]
    joins = [each for each in operators if properties.join_type(each) is JoinType.RIGHT_SEMI]
    assert {join.inputs[0].kind for join in joins} == {Kind.AGGREGATE}


@pytest.mark.parametrize("keys", [0, 1, 3, 4, 5000])
def test_a_bloom_filter_keeps_its_keys_and_few_others(keys):
    numbers = np.random.default_rng(keys).permutation(20_000)
    rows = pa.record_batch({"n": numbers, "s": numbers.astype(str)})
    build_batches = [rows[: keys // 2], rows[keys // 2 : keys]]
    bloom_filter = bloom.build_filter(build_batches, (1, 0), bloom.word_count(keys))
    words = bloom.read_filter([bloom_filter[:1], bloom_filter[1:]])
    passed = set()
    for batch in bloom.filter_rows([rows], (1, 0), words):
        passed.update(batch["n"].to_pylist())
    assert passed >= set(numbers[:keys])
    assert len(passed) <= keys + 0.02 * len(rows)
