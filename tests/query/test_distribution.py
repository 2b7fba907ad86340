"""Operators that a careless division into stages gets wrong, and how stages follow from sizes."""

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.query.distribution import stages
from laminar.query.plan import operators
from laminar.query.plan.fields import Kind
from laminar.query.plan.protobuf import Message
from tests.query.small_tables import write_tables
from tests.query.workers import assert_same, datafusion_alone, duckdb_alone, run

DISTRIBUTED = [
    "select a.k, b.v from small a full join uniform b on a.k = b.k",
    "select a.k, count(b.k) from small a left join uniform b on b.v > a.k group by 1",
    "select a.k, b.v from small a left join (select * from uniform where v > 99) b using (k)",
    "select count(*) from uniform where k not in (select k from sparse)",
    "select count(*) from uniform where k not in (select k from void)",
    "select count(*) from uniform u where v > 15 or exists (select * from small where k = u.k)",
    "select count(*) from uniform a, small b where a.s = 'a'",
    "select count(*), sum(a.v) from uniform a join void using (k)",
    "select count(*) from uniform a join skewed b on a.k + 1 = b.k::int",
    "select k, v, sum(v) over (order by k) from uniform",
    "select k, v, rank() over (partition by k, s order by v) from uniform where s = 'a'",
    "select k, count(*) from (select k from uniform union all select k from small) group by 1",
    "select s, k % 2, count(distinct v), median(v::double) from uniform group by cube(s, k % 2)",
    "select k, sum(v) from uniform group by k having sum(v) > (select avg(v) from skewed)",
    "select count(*) from (select k from uniform limit 17)",
    "select x, count(*) from (select unnest([k, v]) x from uniform) group by 1",
    "select x, count(*) from (values (1), (2)) t(x) join uniform on k = x group by 1",
    "select a.k, b.k from small a join small b on a.k = b.k",
    "select k, sum(v) filter (where v > 0) over (partition by k) from uniform",
    "select k, row_number() over (order by k desc), lag(k) over (order by k) from keys",
    "select count(*) from uniform group by (k || ' days')::interval",
    "select k % 3, array_agg(k order by k desc) from keys group by 1",
    "select s, string_agg(v::text, '' order by v), min(k) from uniform group by 1",
]
RECURSIVE = """
with recursive t(n) as (select count(*) from small union all select n + 1 from t where n < 9)
select sum(n) from t
"""
IN_ONE_TASK = {
    RECURSIVE: "the operator WorkTableExec",
    "select k, array_agg(distinct k) filter (where k = 9) over (order by k) from keys": "FILTER",
}


@pytest.fixture(scope="module")
def tables(tmp_path_factory):
    folder = tmp_path_factory.mktemp("tables")
    (folder / "keys").mkdir()
    pq.write_table(pa.table({"k": range(40)}), folder / "keys" / "0.parquet")
    return {**write_tables(folder), "keys": folder / "keys"}


@pytest.mark.sampled
@pytest.mark.parametrize("text", DISTRIBUTED)
@pytest.mark.slow
def test_a_distributed_query_equals_duckdb(text, tables, spilling):
    outcome = run(text, tables)
    assert_same(outcome.table, duckdb_alone(text, tables), ordered=False)
    assert outcome.notes == ()


@pytest.mark.parametrize(("text", "reason"), IN_ONE_TASK.items())
def test_a_plan_that_serialization_would_change_runs_in_one_task(text, reason, tables):
    outcome = run(text, tables)
    assert_same(outcome.table, datafusion_alone(text, tables), ordered=False)
    [note] = outcome.notes
    assert "runs in one task" in note
    assert reason in note


def test_a_key_type_that_cannot_be_shuffled_runs_in_one_task(tables):
    text = "select count(*) from uniform group by [(k || ' days')::interval]"
    outcome = run(text, tables)
    assert_same(outcome.table, datafusion_alone(text, tables), ordered=False)
    assert "a key of type list" in outcome.notes[0]


def test_an_operator_outside_the_allow_list_is_not_decoded():
    sort_merge_join = Message.of((34, b"")).encode()
    plan = Message.of((Kind.FILTER, Message.of((1, sort_merge_join)))).encode()
    with pytest.raises(operators.NotDistributableError):
        operators.decode(plan)


@pytest.fixture(scope="module")
def fact_tables(tmp_path_factory):
    folder = tmp_path_factory.mktemp("facts")
    rng = np.random.default_rng(3)
    for name, rows in (("facts", 60_000), ("dimension", 1000)):
        (folder / name).mkdir()
        for part in range(3):
            keys = rng.integers(0, 3000, rows) if name == "facts" else np.arange(part, 3000, 3)
            table = pa.table({"k": keys, "v": rng.integers(0, 100, rows)})
            pq.write_table(table, folder / name / f"{part}.parquet")
    return {name: folder / name for name in ("facts", "dimension")}


def shuffled_rows(text, inputs):
    outcome = run(text, inputs)
    assert_same(outcome.table, duckdb_alone(text, inputs), ordered=False)
    return max(size.rows for size in outcome.sizes)


@pytest.mark.parametrize(
    "text",
    [
        "select sum(f.v) from facts f join dimension d using (k)",
        "select sum(f.v) from (select k from dimension where v < 5) d left join facts f using (k)",
        "select k, sum(f.v) from facts f join dimension d using (k) where d.v < 5 group by k",
    ],
)
@pytest.mark.slow
def test_a_small_build_side_avoids_the_shuffle_of_the_probe_side(text, fact_tables, monkeypatch):
    monkeypatch.setattr(stages, "TINY_BYTES", -1)
    assert shuffled_rows(text, fact_tables) < 12_000
    monkeypatch.setattr("laminar.query.memory.Memory.broadcast_bytes", 1000)
    assert shuffled_rows(text, fact_tables) == 180_000


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["inner", "left", "right", "full"])
def test_the_side_that_turns_out_smaller_becomes_the_build_side(kind, fact_tables):
    facts = "(select * from facts where abs(v) + k = 7)"  # overestimated
    on = "d.k = f.k and d.v > f.v"
    text = f"select d.v, f.k, f.v from dimension d {kind} join {facts} f on {on}"
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("laminar.query.memory.Memory.broadcast_bytes", 0)
        outcome = run(text, fact_tables)
    assert_same(outcome.table, duckdb_alone(text, fact_tables), ordered=False)
    nodes = operators.walk_operators(outcome.stages[-1].plan)
    [join] = [node for node in nodes if node.kind is Kind.HASH_JOIN]
    build, probe = (outcome.sizes[read.stage - 1].rows for read in join.inputs)
    assert build < probe == 3000
