"""Invariant: the plans for large windows give DuckDB's rows, with the types of the plain plan."""

import random

import pyarrow as pa
import pytest

from laminar.query.corrections.faults import Fault
from laminar.query.corrections.rules.windows import large
from laminar.query.distribution import stages
from laminar.query.memory import Memory
from laminar.query.plan import operators as ops
from laminar.query.plan.fields import Kind
from tests.query.keyed_tables import family, keyed_table, seeds, write
from tests.query.mechanisms import with_merged_outputs
from tests.query.test_ranges import DIRECTIONS
from tests.query.test_reruns import host_with_kill
from tests.query.workers import assert_same, duckdb_alone, run, without_memory

SOURCES = [
    *["t"] * 3,
    "(select * from t where j = 1)",
    "(select * from t where v + j < 0)",
    "(select * from t where v >= (select avg(j) from t))",
    "(select k, j, min(v) v from t group by k, j)",
    "(select * from t union all select k, j, -v - 1 from t)",
    "(select a.k, b.j, a.v from t a left join t b on a.v = b.v + 1)",
    "(select * from t order by v desc limit 50)",
    "(select k, j, row_number() over (order by v desc) v from t)",
]
"""In each, ``v`` is unique."""
READERS = [
    *["select * from ({})"] * 3,
    "select * from ({}) where j = 1",
    "select * from ({}) where v % 2 = 0 and j is null",
    "select * from ({}) order by v desc limit 7",
    "select j, max(c0), count(*) from ({}) group by j having j > 0",
    "with w as ({}) select a.c0, b.v from w a left join w b on a.v = b.v + 1 where a.j = 2",
    "select v from t where j + 1 in (select c0 from ({}))",
]
AGGREGATES = [
    *("sum(v)", "count(*)", "count(k)", "avg(v)", "min(j)", "max(v::double)", "var_pop(v)"),
    *("count(distinct j)", "median(v::double)", "sum(v) filter (where j = 1)", "bit_xor(v)"),
]


def order_by(rng, *last):
    keys = [*rng.choice([["k"], ["k", "j"], ["j", "k"], ["v % 2"], ["j"]]), *last]
    return "order by " + ", ".join(key + rng.choice(DIRECTIONS) for key in keys)


def total(rng):
    keys = rng.choice(["", "", "partition by k", "partition by j", "partition by j, k"])
    frame = "order by v rows between unbounded preceding and unbounded following"
    return f"{rng.choice(AGGREGATES)} over ({keys} {frame * (rng.random() < 0.2)})"


def rank(rng):
    if rng.random() < 0.5:
        function = rng.choice(["row_number()", f"ntile({rng.choice([1, 4, 7, 60, 1000])})"])
        return f"{function} over ({order_by(rng, 'v')})"
    function = rng.choice(["rank", "dense_rank", "percent_rank", "cume_dist"])
    return f"{function}() over ({order_by(rng)})"


def other(rng):
    return f"lag(v) over (partition by j {order_by(rng, 'v')})"


@pytest.fixture(scope="module")
def numbers(tmp_path_factory):
    table = pa.table({"v": range(300), "j": [0, 1, 1] * 100})
    return {"t": write(table, tmp_path_factory.mktemp("numbers") / "t")}


@pytest.mark.sampled
@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(8, 600))
def test_totals_and_ranks_equal_duckdb(seed, tmp_path, monkeypatch):
    rng = random.Random(seed)
    table = keyed_table(rng, family(seed), rng.choice([1, 90, 90, 500]), hot=rng.choice([0, 0.7]))
    inputs = {"t": write(table, tmp_path / "t", files=rng.choice([1, 3, 3]))}
    kinds = [rng.choice([total, rank]), *rng.choices([total, rank, other], k=rng.randrange(3))]
    calls = ", ".join(f"{kind(rng)} c{number}" for number, kind in enumerate(kinds))
    text = rng.choice(READERS).format(f"select j, v, {calls} from {rng.choice(SOURCES)} t")
    plain = run(text, inputs, workers=1)
    monkeypatch.setattr(large, "is_large", lambda *_: True)
    if seed % 3 == 0:
        without_memory(monkeypatch)
    elif seed % 3 == 1:
        monkeypatch.setattr(stages, "SINGLE_SORT_BYTES", 0)
    forced = run(text, inputs, workers=2)
    assert_same(forced.table, duckdb_alone(text, inputs), ordered=False)
    assert_same(forced.table, plain.table, ordered=False)
    assert forced.table.schema == plain.table.schema
    assert Fault.ONE_TASK in forced.faults - (plain.faults or set())
    assert forced.notes == ()


def ranking_stage(outcome):
    return next(stage.number for stage in outcome.stages if ops.contains(stage.plan, Kind.WINDOW))


@pytest.mark.slow
@pytest.mark.parametrize("order", ["", "order by v < 0"])
def test_several_tasks_number_the_rows_of_one_key(order, numbers, monkeypatch):
    monkeypatch.setattr(large, "is_large", lambda *_: True)
    monkeypatch.setattr(stages, "SINGLE_SORT_BYTES", 0)
    outcome = run(f"select v, row_number() over ({order}) n from t", numbers)
    assert sorted(outcome.table["n"].to_pylist()) == list(range(1, 301))
    assert {size.tasks for size in outcome.sizes[: ranking_stage(outcome)]} == {3}


@pytest.mark.slow
@pytest.mark.parametrize("function", ["row_number", "rank"])
@pytest.mark.parametrize("reader", ["select * from ({})", "select j, max(n) from ({}) group by j"])
def test_a_global_rank_stores_each_row_once(function, reader, numbers, monkeypatch):
    monkeypatch.setattr(large, "is_large", lambda *_: True)
    monkeypatch.setattr(stages, "SINGLE_SORT_BYTES", 0)
    text = reader.format(f"select j, v, {function}() over (order by -v) n from t")
    outcome = run(text, numbers)
    assert_same(outcome.table, duckdb_alone(text, numbers), ordered=False)
    assert [stage.output for stage in outcome.stages[:2]] == ["sample", "range"]
    later_stages = zip(outcome.stages[2:], outcome.sizes[2:], strict=True)
    assert all(stage.output is None or size.rows < 20 for stage, size in later_stages)


@pytest.mark.slow
@pytest.mark.parametrize("is_merged", [False, True])
@pytest.mark.parametrize("function", ["row_number", "dense_rank"])
@pytest.mark.parametrize("is_last_stage", [False, True])
def test_ranks_follow_the_other_rows_of_a_rerun(
    is_last_stage, function, is_merged, numbers, monkeypatch
):
    without_memory(monkeypatch)
    if is_merged:
        with_merged_outputs(monkeypatch)
    source = "select random() r from t where random() < 0.8"
    text = f"select r, {function}() over (order by r) n from ({source})"
    first = run(text, numbers, workers=2)
    host, tasks = host_with_kill(first.stages[-1].number if is_last_stage else ranking_stage(first))
    table = run(text, numbers, workers=2, host=host).table
    assert table.sort_by("r")["n"].to_pylist() == list(range(1, len(table) + 1))
    assert len(tasks) > len(set(tasks))


def test_a_condition_on_the_partition_key_precedes_the_total(numbers, monkeypatch):
    monkeypatch.setattr(large, "is_large", lambda *_: True)
    view = "select j, sum(1 / j) over (partition by j) s from t"
    assert run(f"select s from ({view}) where j > 0", numbers).table["s"].to_pylist() == [200] * 200


def test_an_unused_total_is_not_computed(numbers, monkeypatch):
    monkeypatch.setattr(large, "is_large", lambda *_: True)
    outcome = run("select v from (select v, 1 + sum(1 / j) over () from t)", numbers)
    assert len(outcome.stages) == 1


@pytest.mark.slow
@pytest.mark.parametrize(("key", "keeps_window"), [("name", True), ("v", False)])
def test_groups_by_a_small_table_keep_their_window(key, keeps_window, numbers, monkeypatch):
    monkeypatch.setattr(Memory, "task_bytes", 1000)
    joined = "t join (values (0, 'a'), (1, 'b')) d(j, name) using (j)"
    outcome = run(f"select sum(count(*)) over () from {joined} group by {key}", numbers)
    assert any(ops.contains(stage.plan, Kind.WINDOW) for stage in outcome.stages) == keeps_window
