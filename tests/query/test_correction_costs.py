"""Corrections keep the order of a query's cost, and their cheap forms are exact."""

import math
import random

import datafusion
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest

from laminar.query.engine_errors import UNPACKED_VALUE
from tests.query.generated.binder import bound_script, engine_with
from tests.query.workers import assert_same, duckdb_alone, rows_of, run

AGGREGATES = [
    *(f"count(distinct {column})" for column in ("k", "v", "m", "f", "s", "b", "d", "tz", "l")),
    *("sum(distinct v)", "avg(distinct k) filter (where b)", "count(distinct s) filter (where b)"),
    *("count(*)", "sum(v)", "max(f)", "min(s) filter (where k > 3)", "var_pop(k)", "median(k)"),
    *("string_agg(s, '' order by s)", "string_agg(s, '' order by k, s)"),
]


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(8))
@pytest.mark.slow
def test_distinct_aggregates_scan_each_table_once(seed, typed_tables):
    rng = random.Random(seed)
    groups = rng.choice(["", "group by a", "group by k, b", "group by rollup (a, s)"])
    text = f"""select {", ".join(rng.sample(AGGREGATES, rng.choice([3, 5, 12])))}
        from wide join (select a from lookup) on k = a {groups}"""
    outcome = run(text, typed_tables, workers=2)
    assert_same(outcome.table, duckdb_alone(text, typed_tables), ordered=False)
    stages = " ".join(stage.description for stage in outcome.sizes)
    assert (stages.count("wide"), stages.count("lookup"), outcome.notes) == (1, 1, ())


def test_a_corrected_query_names_only_the_columns_that_it_uses(typed_tables, tmp_path):
    text = "select sum(k) from (select * from wide union all select * from wide where b)"
    assert '"ts"' not in bound_script([text], *engine_with(tmp_path, typed_tables)).text


def exact_sum(values):
    return math.fsum(values) if all(map(math.isfinite, values)) else sum(values)


@pytest.mark.sampled
@pytest.mark.parametrize("unit", ["rows", "range"])
@pytest.mark.parametrize(("before", "after"), [(0, 0), (2, 1), (5, -2), (89, 0), (1000, 0)])
@pytest.mark.slow
def test_a_sliding_sum_is_that_of_its_own_frame(unit, before, after, tmp_path):
    rng = random.Random(before)
    values = []
    special_values = [None, 0.0, math.nan, math.inf, -math.inf, 1e21, -1e21, 1e-26]
    # Whole frames of each special value fill the counters.
    for value in rng.sample(special_values, len(special_values)):
        values += [value] * (before + 2)
        values += [rng.uniform(-1, 1) * 10 ** rng.randint(-20, 20) for _ in range(before + 9)][:150]
    values += rng.choices(special_values, k=50)
    pq.write_table(pa.table({"id": range(len(values)), "x": values}), tmp_path / "t.parquet")
    end = f"{abs(after)} {'following' if after > 0 else 'preceding'}"
    text = f"""select sum(x) over w, avg(x) over w from t
        window w as (order by id {unit} between {before} preceding and {end}) order by id"""
    outcome = run(text, {"t": tmp_path}, workers=1)
    notes = (f"read twice: {UNPACKED_VALUE}",) if unit == "range" else ()
    assert (len(outcome.table), outcome.notes) == (len(values), notes)
    for row, actual in enumerate(rows_of(outcome.table)):
        frame = values[max(0, row - before) : max(0, row + after + 1)]
        frame = [value for value in frame if value is not None]
        if frame:
            expected = exact_sum(frame), exact_sum(frame) / len(frame)
            assert actual == pytest.approx(expected, rel=1e-15, abs=0, nan_ok=True)
        else:
            assert actual == (None, None)


@pytest.mark.parametrize(("unit", "outlier"), [("rows", 1e12), ("range", 1e12), ("rows", 1e40)])
@pytest.mark.slow
def test_sliding_statistics_are_those_of_their_own_frames(unit, outlier, tmp_path):
    rng = random.Random(4)
    ys = [10.1, 250.7, *[3.3] * 4, outlier, *[None] * 3]
    ys += [rng.choice([None, *[rng.uniform(-9, 9)] * 5]) for _ in range(30)]
    xs = [None if row == 20 else row * row for row in range(len(ys))]
    pq.write_table(pa.table({"id": range(len(ys)), "y": ys, "x": xs}), tmp_path / "t.parquet")
    calls = ["stddev(y)", "var_pop(y)", "stddev_pop(x)", "covar_samp(y, x)", "covar_pop(y, x)"]
    calls += [f"regr_{name}(y, x)" for name in ("slope", "intercept", "avgx", "avgy", "sxx", "syy")]
    items = [f"nullif({call} over w, 'NaN')" for call in calls]  # DuckDB's slope without a spread
    items += [f"if(id > 9, nullif({name}(y, x) over w, 'NaN'), 0)" for name in ("corr", "regr_r2")]
    text = f"select id, {', '.join(items)} from t window w as (order by id {unit} 2 preceding)"
    outcome = run(text, {"t": tmp_path}, workers=1)
    assert_same(outcome.table, duckdb_alone(text, {"t": tmp_path}), ordered=False)
    expected_restarts = 1 if outlier > 1e13 else 0
    assert len(outcome.notes) == expected_restarts


@pytest.mark.slow
@pytest.mark.parametrize("extreme", [1e300, -2e21, 1e-27, 5e-324])
def test_an_extreme_value_restarts_the_query(extreme, tmp_path):
    pq.write_table(pa.table({"id": range(4), "x": [extreme, 0, 1, 2]}), tmp_path / "t.parquet")
    text = "select sum(x) over (order by id rows 1 preceding) from t order by id"
    outcome = run(text, {"t": tmp_path}, workers=1)
    assert rows_of(outcome.table) == [(extreme,), (extreme,), (1,), (3,)]
    assert "too large or too small" in outcome.notes[0]


@pytest.mark.slow
@pytest.mark.parametrize("value", ["cast(code as int)", "code", "parsed(code)"])
def test_a_guarded_condition_on_a_folder(value, tmp_path):
    for code in ("1", "2", "3", "x"):
        (tmp_path / f"code={code}").mkdir()
        pq.write_table(pa.table({"is_valid": [code != "x"]}), tmp_path / f"code={code}/0.parquet")
    parsed = datafusion.udf(
        lambda text: pc.cast(text, "int64"), [pa.string()], pa.int64(), "immutable", "parsed"
    )
    text = f"select code from (select * from t where is_valid) where {value} = 1"
    assert rows_of(run(text, {"t": tmp_path}, workers=1, udfs=[parsed]).table) == [("1",)]


def test_a_guarded_condition_still_skips_files(tmp_path):
    for day in range(1, 6):
        (tmp_path / f"day={day}").mkdir()
        pq.write_table(pa.table({"n": [0, day]}), tmp_path / f"day={day}/0.parquet")
    (tmp_path / "day=3/0.parquet").write_text("opening this file is an error")
    text = "select n from (select * from t where n > 0) where 10 / day = 10"
    assert rows_of(run(text, {"t": tmp_path}, workers=1).table) == [(1,)]


@pytest.mark.parametrize("partition", ["", "partition by k"])
@pytest.mark.parametrize("seed", range(2))
def test_a_long_frame_of_ordinary_values_is_exact_in_one_pass(seed, partition, tmp_path):
    rng = random.Random(seed)
    values = [
        rng.choice([None, 0.0, rng.uniform(-1, 1) * 10 ** rng.randint(-9, 14)]) for _ in range(400)
    ]
    rows = {"id": range(400), "k": rng.choices("abc", k=400), "at": rng.choices(range(90), k=400)}
    pq.write_table(pa.table(rows | {"x": values}), tmp_path / "0.parquet")
    text = f"""select sum(x) over w, avg(x) over w from t
        window w as ({partition} order by "at" range between 3 preceding and 1 following)
        order by id"""
    outcome = run(text, {"t": tmp_path})
    assert outcome.notes == ()
    for row, found in enumerate(rows_of(outcome.table)):
        frame = [
            value
            for key, at, value in zip(rows["k"], rows["at"], values, strict=True)
            if -3 <= at - rows["at"][row] <= 1 and value is not None
            if not partition or key == rows["k"][row]
        ]
        if frame:
            expected = math.fsum(frame), math.fsum(frame) / len(frame)
            assert found == pytest.approx(expected, rel=1e-15, abs=0)
        else:
            assert found == (None, None)
