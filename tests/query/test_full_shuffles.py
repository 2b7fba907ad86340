"""Invariant: what makes a shuffle of all rows cheap changes no row, and lets no task spill."""

import math
import random
from fractions import Fraction

import numpy as np
import pyarrow as pa
import pytest

from laminar.query import planning
from laminar.query.distribution import stages
from laminar.query.job import SqlJob
from laminar.query.memory import BATCH_EXCESS_MAX, Memory
from laminar.query.plan import expressions, plain_text
from laminar.query.plan import operators as ops
from laminar.query.plan.fields import Kind
from laminar.query.plan.windows import window_functions
from laminar.query.tasks import builder, partition_count
from laminar.query.worker import feeds, tasks
from tests.query.keyed_tables import TEXTS, seeds, write
from tests.query.workers import assert_same, duckdb_alone, run, without_memory

VALUES = ["a", "b", "upper(a)", "a || b", "length(b)", "a = b", "coalesce(a, 'none')", "v"]
KEYS = ["a", "b", "a", "b", "lower(a)"]


def generated_query(rng):
    def some(choices, table=""):
        picked = rng.sample(choices, rng.randint(1, 3))
        return [value if not table else f"{table}.{value}" for value in picked]

    def selected(values):
        return ", ".join(f"{value} c{number}" for number, value in enumerate(values))

    keys = ", ".join(dict.fromkeys(some(KEYS)))
    pairs = [f"x.{rng.choice('ab')} = y.{rng.choice('ab')}" for _ in range(rng.randint(1, 2))]
    condition = " and ".join([*pairs, rng.choice(["true", "x.b < y.a", "x.v <> y.v"])])
    of_sides = [*some(["a", "b", "v"], "x"), *some(["a", "b", "v"], "y"), "upper(x.a)"]
    return rng.choice(
        [
            f"select {selected(some(VALUES))} from t order by {keys}, v",
            "select a, b, min(a), count(*) from t group by a, b order by 1, 2",
            "select a, b, max(b) from t group by a, b",
            "select a, b, sum(v) from t group by a, b having a > 'b' or sum(v) > 30",
            f"select distinct {selected(some(VALUES))} from t",
            (
                f"select {selected(rng.sample(of_sides, 3))} from t x "
                f"{rng.choice(['inner', 'left', 'right', 'full'])} join t y on {condition}"
            ),
            (
                f"select {selected(some(VALUES))}, rank() over (partition by {keys} order by b), "
                f"lag({rng.choice(VALUES)}) over (partition by {keys} order by v) from t"
            ),
            f"select {selected(some(VALUES))}, sum(v) over (order by v rows 2 preceding) from t",
        ]
    )


def text_table(rng, rows=60):
    texts = {name: pa.array(rng.choices([*TEXTS, None], k=rows), pa.string()) for name in "ab"}
    return pa.table({**texts, "v": range(rows)})


@pytest.mark.sampled
@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(36, 1000))
def test_stages_with_plain_text_equal_duckdb(seed, tmp_path, monkeypatch):
    rng = random.Random(seed)
    inputs = {"t": write(text_table(rng), tmp_path / "t")}
    text = generated_query(rng)
    monkeypatch.setattr(stages, "TINY_BYTES", -1)
    if rng.random() < 0.7:
        without_memory(monkeypatch)
    if seed % 2:
        monkeypatch.setattr(builder, "STRING_BYTES_MAX", -1)
    found = run(text, inputs, workers=2).table
    is_ordered = text.endswith((", v", "order by 1, 2"))
    assert_same(found, duckdb_alone(text, inputs), ordered=is_ordered)
    monkeypatch.setattr(builder, "with_plain_text", lambda plan, text: plan)
    assert found.schema == run(text, inputs, workers=2).table.schema


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "views"),
    [
        ("select * from t order by a", set()),
        ("select a, b, count(*) from t group by a, b", set()),
        ("select x.a, y.b from t x join t y on x.v = y.v", set()),
        ("select x.a, upper(y.b) from t x join t y on x.v = y.v", {"b"}),
        ("select b, lag(a) over (partition by b order by v) from t", {"a"}),
        ("select a, lag(v) over (order by v) from t", set()),
    ],
)
@pytest.mark.parametrize("kind", [pa.string(), pa.large_string()], ids=str)
def test_text_that_a_stage_only_moves_is_not_converted(text, views, kind, tmp_path, monkeypatch):
    fetched = []
    if kind == pa.large_string():
        monkeypatch.setattr(builder, "STRING_BYTES_MAX", -1)

    def with_plain_text(*arguments):
        plain = original(*arguments)
        fetched.extend(field for read in ops.reads(plain) for field in read.schema)
        return plain

    def cast(value, arrow_type):
        for column in expressions.columns_in(value).columns:
            fetched.append(pa.field(column.name, pa.string_view()))
        return expressions.cast(value, arrow_type)

    original = builder.with_plain_text
    monkeypatch.setattr(builder, "with_plain_text", with_plain_text)
    monkeypatch.setattr(plain_text, "cast", cast)
    without_memory(monkeypatch)
    run(text, {"t": write(text_table(random.Random(0)), tmp_path / "t")})
    assert kind in {field.type for field in fetched}
    assert {field.name for field in fetched if field.type == pa.string_view()} == views


@pytest.mark.slow
@pytest.mark.parametrize("bytes_max", [builder.STRING_BYTES_MAX, -1])
def test_binary_views_are_copied_unchanged_before_a_sort(bytes_max, tmp_path, monkeypatch):
    values = pa.array([b"\xff" * 20, None, b"", b"\0"] * 5)
    rows = pa.table({"v": range(len(values)), "b": values})
    monkeypatch.setattr(builder, "STRING_BYTES_MAX", bytes_max)
    without_memory(monkeypatch)
    text = "select v, arrow_cast(b, 'BinaryView') b from t order by 2, 1"
    found = run(text, {"t": write(rows, tmp_path / "t")}).table
    assert found.to_pylist() == rows.sort_by([("b", "ascending"), ("v", "ascending")]).to_pylist()


@pytest.mark.slow
def test_no_fetched_batch_is_longer_than_datafusions(tmp_path, monkeypatch):
    """DataFusion would slice it, and a sort would be charged the whole batch for each slice."""
    lengths = []

    def write_arrow(path, schema, batches):
        batches = list(batches)
        lengths.extend(map(len, batches))
        original(path, schema, batches)

    original = feeds.write_arrow
    monkeypatch.setattr(feeds, "write_arrow", write_arrow)
    monkeypatch.setattr(Memory, "batch_rows", lambda *_: 128)
    keys = np.random.default_rng(0).permutation(20_000)
    inputs = {"t": write(pa.table({"k": keys}), tmp_path / "t")}
    found = run("select k from t where k >= 0 order by k", inputs).table
    assert found["k"].to_pylist() == sorted(keys)
    assert sum(lengths) == len(keys)
    assert 256 < max(lengths) <= 4 * 128


@pytest.fixture
def batch_rows(monkeypatch):
    """The batch sizes of the tasks that scan, and of those that fetch. Plans have 128 rows."""
    scanning, fetching = set(), set()

    def run_task(work, attempt, task):
        (fetching if tasks._fetches(task.feeds) else scanning).add(work.batch_rows)
        return original(work, attempt, task)

    original = tasks.StageWork.run
    monkeypatch.setattr(tasks.StageWork, "run", run_task)
    monkeypatch.setattr(Memory, "has_room_for_views", True)
    monkeypatch.setattr(Memory, "batch_rows", lambda *_: 128)
    return scanning, fetching


COVARIANCE = "covar_pop(v, v % 7)"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("key", "call", "condition", "scan_factor", "final_factor"),
    [
        ("k", "corr(v, v % 7)", "true", 4, 4),
        ("s", "regr_slope(v % 7, v)", "v % 3 > 0", 4, 4),
        ("s", f"{COVARIANCE} filter (where v > 99)", "v % 3 > 0", 4, 4),
        ("k", "avg(v), max(v), count(*), stddev(v)", "true", 1, 4),
        ("k", f"{COVARIANCE}, approx_distinct((k % 1)::smallint)", "true", 1, 1),
        ("k", f"{COVARIANCE}, median(v::double)", "true", 1, 1),
        ("k", ", ".join(f"covar_pop(v, v % {n})" for n in range(2, 11)), "true", 1, 4),
        ("cube(k, s)", COVARIANCE, "true", 1, 4),
        ("upper(s)", COVARIANCE, "true", 1, 4),
        ("b", COVARIANCE, "true", 1, 4),
        ("k", COVARIANCE, "upper(s) like '%1%'", 1, 4),
        ("k", f"{COVARIANCE} filter (where upper(s) like '%1%')", "true", 1, 4),
        ("k", f"{COVARIANCE}, max(s)", "true", 1, 4),
        ("k", f"{COVARIANCE}, max(repeat('x', k))", "true", 1, 1),
        ("k", f"{COVARIANCE}, max('{'x' * 1100}' || k)", "true", 1, 1),
    ],
    ids=lambda value: str(value)[-30:],
)
def test_a_grouping_gets_long_batches_only_if_they_take_little_memory(
    key, call, condition, scan_factor, final_factor, batch_rows, tmp_path
):
    numbers = np.arange(5000)
    texts = pa.array(numbers % 30).cast(pa.string())
    table = pa.table({"v": numbers, "k": numbers % 50, "s": texts, "b": texts.cast(pa.binary())})
    inputs = {"t": write(table, tmp_path / "t")}
    text = f"select min(v) first_row, {call} from t where {condition} group by {key}"
    expected = duckdb_alone(text.replace("approx_distinct", "approx_count_distinct"), inputs)
    assert_same(run(text, inputs, workers=2).table, expected, ordered=False)
    assert batch_rows == ({scan_factor * 128}, {final_factor * 128})


@pytest.mark.slow
def test_a_window_keeps_the_planned_batch_size(batch_rows, tmp_path):
    """DataFusion holds an accumulator for each partition of a batch."""
    inputs = {"t": write(pa.table({"v": range(1000)}), tmp_path / "t")}
    found = run("select approx_distinct(v) over (partition by v order by v) n from t", inputs).table
    assert found["n"].to_pylist() == [1] * 1000
    assert batch_rows == ({128}, {128})


@pytest.mark.slow
def test_a_large_sort_and_a_large_grouping_do_not_spill(tmp_path):
    rng = np.random.default_rng(0)
    numbers = {name: pa.array(rng.integers(1 << 30, size=1_500_000)) for name in "abc"}
    texts = {name * 2: values.cast(pa.string()) for name, values in numbers.items()}
    inputs = {"t": write(pa.table(numbers | texts), tmp_path / "t")}
    for text in ("select * from t order by a", "select distinct * from t"):
        outcome = run(text, inputs, workers=2, partitions=16)
        assert (len(outcome.table), outcome.spilled_bytes) == (1_500_000, 0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "is_large"),
    [
        ("select v, count(*) from t group by v", True),
        ("select * from t a join t b using (v)", True),
        ("select j, sum(v) from t group by j", False),
        ("select * from t join (values (1), (2)) small(v) using (v)", False),
    ],
)
def test_the_partition_count_follows_the_rows_that_move(text, is_large, tmp_path, monkeypatch):
    table = pa.table({"v": np.arange(20_000), "j": np.arange(20_000) % 2})
    monkeypatch.setattr(partition_count, "CACHED_TASK_BYTES", 4000)
    monkeypatch.setattr(SqlJob, "partitions", None)  # as if the user had given none
    counts = []

    def recorded(*arguments):
        counts.append(partition_count.partition_count(*arguments))
        return counts[-1]

    monkeypatch.setattr(planning, "partition_count", recorded)
    run(text, {"t": write(table, tmp_path / "t")})
    count = counts[-1]
    assert count >= 40 if is_large else count == partition_count.PARTITIONS_MIN


def exact_correlation(pairs):
    pairs = [(Fraction(x), Fraction(y)) for x, y in pairs if x is not None and y is not None]
    means = [sum(values) / len(pairs) for values in zip(*pairs, strict=True)]
    deviations = [(x - means[0], y - means[1]) for x, y in pairs]
    squares = sum(x * x for x, _ in deviations) * sum(y * y for _, y in deviations)
    return float(sum(x * y for x, y in deviations)) / math.sqrt(squares) if squares else None


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(4, 100))
def test_a_grouped_correlation_equals_exact_arithmetic(seed, tmp_path):
    """The groups have constants whose merged mean is rounded, large offsets, and single nulls."""
    rng = random.Random(seed)

    def values(count):
        offset, spread = rng.choice([(0, 1), (1e9, 100), (0, 1e-9), (0.1, 0), (1e9 / 3, 0)])
        return [rng.choice([offset + spread * rng.random()] * 9 + [None]) for _ in range(count)]

    counts = [rng.choice([1, 2, 7, 50]) for _ in range(40)]
    pairs = [list(zip(values(count), values(count), strict=True)) for count in counts]
    rows = [{"k": k, "x": x, "y": y} for k, group in enumerate(pairs) for x, y in group]
    rng.shuffle(rows)
    inputs = {"t": write(pa.Table.from_pylist(rows), tmp_path / "t", files=6)}
    found = run("select corr(x, y) r from t group by k order by k", inputs, workers=6).table
    expected = list(map(exact_correlation, pairs))
    assert found["r"].to_pylist() == [it and pytest.approx(it, abs=1e-6) for it in expected]
    assert all(abs(it) <= 1 for it in found["r"].drop_null().to_pylist())


@pytest.mark.parametrize(
    ("value", "sums"), [("v::double", [0, 1, 3]), ("null::double", [None] * 3)]
)
def test_a_sliding_sum_and_average_share_one_window_function(value, sums, tmp_path):
    inputs = {"t": write(pa.table({"v": range(3)}), tmp_path / "t")}
    calls = f"sum({value}) over w as s, avg({value}) over w"
    outcome = run(f"select {calls} from t window w as (order by v rows 1 preceding)", inputs)
    assert outcome.table["s"].to_pylist() == sums
    operators = (it for stage in outcome.stages for it in ops.walk_operators(stage.plan))
    assert [len(window_functions(it)) for it in operators if it.kind is Kind.WINDOW] == [1]


@pytest.mark.slow
@pytest.mark.parametrize("value_bytes", [2000, 7000])
def test_a_join_that_repeats_a_value_has_bounded_batches(value_bytes, tmp_path, monkeypatch):
    sizes = []

    def write_result(attempt, destination, schema, memory, batches):
        batches = list(batches)
        sizes.extend(batch.nbytes / memory.batch_bytes for batch in batches)
        return original(attempt, destination, schema, memory, iter(batches))

    original = tasks.write_result
    monkeypatch.setattr(tasks, "write_result", write_result)
    monkeypatch.setattr(Memory, "batch_bytes", 512 << 10)
    monkeypatch.setattr(Memory, "broadcast_bytes", 0)
    texts = pa.table({"k": range(20_000), "s": ["x" * value_bytes, *"y" * 19_999]})
    keys = pa.table({"k": [0] * 20_000 + [19_999]})
    inputs = {"d": write(texts, tmp_path / "d"), "f": write(keys, tmp_path / "f")}
    assert len(run("select s from f join d using (k)", inputs).table) == len(keys)
    assert max(sizes) <= 2 * BATCH_EXCESS_MAX
