"""Stages become tasks by their measured sizes, and run as soon as their inputs exist."""

import random
from threading import Event

import numpy as np
import pyarrow as pa
import pytest

from laminar.batch import protocol
from laminar.batch.scheduling import task_sizes
from laminar.query.distribution import stages
from laminar.query.memory import Memory
from laminar.query.tasks import builder
from tests.batch.thread_host import ThreadHost
from tests.query.keyed_tables import JOINS, condition, family, keyed_table, seeds, write
from tests.query.mechanisms import with_filters, write_partitioned
from tests.query.workers import assert_same, duckdb_alone, run, without_memory

GROUPS = "select k, sum(v) from t group by k"


def run_and_compare(text, inputs, workers=2, **options):
    outcome = run(text, inputs, workers, **options)
    assert_same(outcome.table, duckdb_alone(text, inputs), ordered=False)
    return outcome


@pytest.fixture(scope="module")
def inputs(tmp_path_factory):
    table = pa.table({"k": range(2400), "v": np.arange(2400) % 7})
    return {"t": write(table, tmp_path_factory.mktemp("tasks") / "t", files=12)}


@pytest.mark.slow
@pytest.mark.parametrize("workers", [1, 3])
def test_tasks_are_sized_by_bytes_and_not_by_workers(workers, inputs, monkeypatch):
    monkeypatch.setattr(task_sizes, "task_bytes_min", lambda _: 1 << 20)
    outcome = run_and_compare(GROUPS, inputs, workers, partitions=64)
    assert [size.tasks for size in outcome.sizes] == [1, 1]
    monkeypatch.setattr(task_sizes, "SCAN_TASK_BYTES", 2400 * 16 // 5.5)
    monkeypatch.setattr(builder, "SCAN_GROWTH_MAX", 1)
    monkeypatch.setattr(Memory, "task_bytes", outcome.sizes[0].size_bytes // 3.5)
    outcome = run_and_compare(GROUPS, inputs, workers, partitions=64)
    assert [size.tasks for size in outcome.sizes] == [6, 4]
    assert "merge" in outcome.mechanisms


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        f"{GROUPS} union all select v, sum(k) from t group by v",
        "select k from t where k < (select max(v) from t) and v > (select min(k) from t)",
    ],
)
def test_independent_stages_overlap(text, inputs, monkeypatch):
    """The only task of the first stage cannot start until that of the second has."""
    monkeypatch.setattr(task_sizes, "task_bytes_min", lambda _: 1 << 20)
    other_started = Event()
    overlapped = []

    def on_command(_, command):
        if isinstance(command, protocol.RunTask) and command.task.stage == 1:
            overlapped.append(other_started.wait(60))
        elif isinstance(command, protocol.RunTask):
            other_started.set()

    run_and_compare(text, inputs, host=ThreadHost(2, on_command))
    assert set(overlapped) == {True}


# -- hot keys ------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def skewed(tmp_path_factory):
    """Two tables, each with a hot key that is rare in the other: neither is a good build side."""
    folder = tmp_path_factory.mktemp("skewed")
    rng = np.random.default_rng(4)

    def table(hot, start):
        keys = rng.permutation([hot] * 20_000 + [*range(start, start + 300), *[-1] * 9])
        return pa.table({"k": pa.array(keys, mask=keys < 0), "v": range(len(keys))})

    return {"a": write(table(100, 0), folder / "a", 8), "b": write(table(201, 99), folder / "b", 8)}


@pytest.mark.parametrize("kind", JOINS)
@pytest.mark.slow
def test_no_task_builds_a_hot_key_of_either_side(kind, skewed, monkeypatch):
    """A hash table of the hot key's rows alone would exhaust DataFusion's memory pool."""
    monkeypatch.setattr(Memory, "engine_bytes", 300_000)
    monkeypatch.setattr(task_sizes, "SCAN_TASK_BYTES", 1)
    rows = JOINS[kind].format(a="a", b="b", on="a.k = b.k and a.v <> b.v")
    outcome = run_and_compare(f"select count(*), count(v), sum(v) from ({rows})", skewed)
    assert outcome.mechanisms & {"swap", "split"}


@pytest.mark.slow
@pytest.mark.parametrize("other", ["(select k, count(*) v from b group by k)", "stored"])
def test_a_hot_build_side_is_swapped_with_one_that_is_not_shuffled(
    other, skewed, tmp_path, monkeypatch
):
    rows = pa.table({"k": range(30_000), "v": range(30_000)})
    inputs = {"a": skewed["a"], "b": write(rows, tmp_path / "b")}
    inputs["stored"] = write_partitioned(rows, tmp_path / "stored", ["k"], 16)
    monkeypatch.setattr(Memory, "engine_bytes", 500_000)
    text = f"select sum(a.v), sum(b.v) from a left join {other} b using (k)"
    assert "swap" in run_and_compare(text, inputs, partitions=16).mechanisms


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(3, 400))
def test_a_join_whose_partitions_are_swapped_and_split_equals_duckdb(seed, tmp_path, monkeypatch):
    rng = random.Random(seed)
    tables = {name: keyed_table(rng, family(seed), 40, hot=rng.choice([0, 0.6])) for name in "ab"}
    inputs = {name: write(table, tmp_path / name) for name, table in tables.items()}
    without_memory(monkeypatch)
    monkeypatch.setattr(stages, "TINY_BYTES", -1)
    text = rng.choice(list(JOINS.values())).format(a="a", b="b", on=condition(rng))
    used = run_and_compare(rng.choice([text, f"{text} union all {text}"]), inputs).mechanisms
    assert used & {"swap", "split"} or "full" in text or "distinct" in text


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        f"{GROUPS} order by k desc",
        f"{GROUPS} having sum(v) > 2 order by 2, 1 limit 9",
        f"select max(k), count(*) from ({GROUPS})",
    ],
)
def test_few_groups_are_finished_by_the_task_that_returns_them(text, inputs, monkeypatch):
    outcomes = [run(text, inputs, 2)]
    monkeypatch.setattr(stages, "TINY_BYTES", outcomes[0].sizes[0].size_bytes // 2)
    outcomes.append(run(text, inputs, 2))
    assert [len(outcome.stages) for outcome in outcomes] == [2, 3]
    for outcome in outcomes:
        assert_same(outcome.table, duckdb_alone(text, inputs), ordered=True)


# -- repeated exchanges --------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        "select * from s a full join s b on a.k = b.k",
        "select * from s union all select * from s",
        "select * from s where n = (select max(n) from s)",
    ],
)
def test_a_repeated_exchange_runs_once(text, inputs):
    outcome = run_and_compare(f"with s as (select v k, sum(k) n from t group by v) {text}", inputs)
    assert "reuse" in outcome.mechanisms
    assert sum(size.description.startswith("t ") for size in outcome.sizes) == 1


@pytest.mark.slow
@pytest.mark.parametrize("value", ["rand()", "uuid()"])
def test_equal_subqueries_have_their_own_random_values(value, inputs):
    rows = f"select distinct {value} r from t where k < 50"
    outcome = run(f"select count(distinct r) from ({rows} union all {rows})", inputs)
    assert outcome.table[0].to_pylist() == [100]


def test_equal_exchanges_with_other_subqueries_are_not_shared(inputs):
    rows = "select v, count(*) n from t where k < (select {}(v) + 9 from t) group by v"
    first, second = (f"(select sum(n) from ({rows.format(name)}))" for name in ("min", "max"))
    run_and_compare(f"select {first} a, {second} b", inputs)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "rows"),
    [
        ("select a.k from t a join t b on a.k = (b.k + floor(random() * 99)::int) % 2400", 2400),
        ("select distinct count(*) over (partition by floor(random() * 2)) > 999 from t", 1),
    ],
)
def test_a_random_key_has_one_value_for_each_row(text, rows, inputs, monkeypatch):
    with_filters(monkeypatch, bloom=False)
    assert len(run(text, inputs).table) == rows
