"""Parameters, time zones, views, subqueries as stages, and large queries."""

import datetime
import decimal

import datafusion
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.errors import ConfigError, QueryError
from laminar.query.plan import operators
from laminar.query.plan.fields import AggregateExpr, Kind
from laminar.query.plan.properties import aggregate_functions
from tests.query.workers import assert_same, duckdb_alone, rows_of, run

HOSTILE = ["'; drop table wide; --", "a''b\\", "$2 {0} {", '" or 1=1', "\0", "é\n😀", ""]
RECURSIVE = "recursive once(n) as (select 1 union select n from once)"


@pytest.fixture(scope="module")
def keys(tmp_path_factory):
    folder = tmp_path_factory.mktemp("keys")
    for part in range(2):
        ids = np.arange(part * 50, part * 50 + 50)
        pq.write_table(pa.table({"k": ids, "v": (ids * 7 + 1) % 100}), folder / f"{part}.parquet")
    return {"t": folder}


def rows(text, inputs, **options):
    return rows_of(run(text, inputs, **{"workers": 2, **options}).table)


@pytest.mark.parametrize("corrected", ["", "where k * k = 0"])
def test_parameters_are_values(corrected, keys):
    moment = datetime.datetime(2024, 1, 2, 3, tzinfo=datetime.UTC)
    values = [*HOSTILE, 5, 2.5, None, True, b"\xff", decimal.Decimal("1.50"), moment, [1, 2]]
    listed = ", ".join(f"${number}" for number in range(1, len(values) + 1))
    result = run(f"select {listed} from t {corrected} limit 1", keys, params=values).table
    assert [column[0].as_py() for column in result] == values


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("select count(*) from t where k < $n and v >= $n - 3", 3),
        ("select sum(k * $n) from (select k from t order by k limit $n offset $n)", 36),
        ("with c as (select $n as x) select sum(x + k) from c, t where k < x", 12),
        ("select count(*) from t where k = any($ids) or k in (select $n)", 3),
        ("select count(*) from range($n)", 3),
        ("select count(*) over (order by k rows $n preceding) from t order by 1 desc limit 1", 4),
        ("select lag(k, $n) over (order by k) from t order by k desc limit 1", 96),
        ("create view few as select * from t where k < $n; select count(*) from few", 3),
        (f"with {RECURSIVE} select n + $n from once", 4),
    ],
)
def test_a_parameter_stands_wherever_a_value_does(text, expected, keys):
    assert rows(text, keys, params={"n": 3, "ids": [7, 8]}) == [(expected,)]


def test_invalid_parameters_and_zones_are_refused(keys):
    with pytest.raises(QueryError, match=r"line 2, column 7: \$m has no value"):
        run("select * from t\nlimit $m", keys, params={"n": 1})
    with pytest.raises(QueryError, match=r"write \$1"):
        run("select ?", keys, params=[1])
    with pytest.raises(ConfigError, match=r"parameter \$n has no SQL type"):
        laminar.sql("select $n", params={"n": object()})
    with pytest.raises(ConfigError, match="a mapping or a list"):
        laminar.sql("select $1", params=5)
    for zone in ("Mars/Olympus", "+25:00", "", "../UTC"):
        with pytest.raises(ConfigError, match="unknown time zone"):
            laminar.sql("select 1", time_zone=zone)


def test_a_query_needs_no_input():
    assert laminar.sql("select $1 + 1 as n", params=[1], workers=1).read_all().to_pylist() == [
        {"n": 2}
    ]
    with pytest.raises(ConfigError, match="input"):
        laminar.map_partitions(lambda: None, inputs={}, by={}, out="unused")


@pytest.mark.parametrize(("zone", "day", "hour"), [("Asia/Tokyo", 31, 8), ("-05:00", 30, 18)])
@pytest.mark.parametrize("suffix", ["parquet", "arrow"])
def test_the_time_zone_decides_days_and_literals(zone, day, hour, suffix, tmp_path):
    moment = datetime.datetime(2024, 3, 30, 23, tzinfo=datetime.UTC)
    table, path = pa.table({"at": [moment]}), tmp_path / f"t.{suffix}"
    if suffix == "parquet":
        pq.write_table(table, path)
    else:
        with pa.ipc.new_file(path, table.schema) as file:
            file.write(table)
    local = f"2024-03-{day} {hour:02}:00:00"
    text = f"""select "at", "at"::date, extract(hour from "at"), "at"::timestamp from t
        where "at" = '{local}' and "at" = timestamptz '{local}' and "at" = timestamp '{local}'"""
    result = run(text, {"t": path}, time_zone=zone).table
    assert result.schema.types[0].tz == zone
    expected = moment.isoformat(), datetime.date(2024, 3, day), hour, local.replace(" ", "T")
    assert rows_of(result) == [expected]


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        (
            "create view a(n) as select k from t where k < 9; -- a; comment\n"
            "create temporary view b as select n, ';' s from a; select count(*), max(s) from b;"
        ),
        "create view a as select 1 x; create or replace view a as select 2 x; select x + x from a",
        f"create view a as select k from t; with {RECURSIVE} select count(*) from a, once",
    ],
)
def test_views_precede_the_query(text, keys):
    assert_same(run(text, keys).table, duckdb_alone(text, keys), ordered=False)


def test_a_view_can_replace_the_input_that_it_reads(keys):
    text = "create or replace view t as select * from t where k < 3; select {} from t"
    assert [rows(text.format(total), keys) for total in ("count(*)", "sum(k)")] == [[(3,)]] * 2


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (
            "create view a as\n select nope from t; select 1",
            "line 2, column 9: No field named nope",
        ),
        (
            "create view a as select k from t;\nselect v from a",
            "line 2, column 8: No field named v",
        ),
        ("create view t as select 1; select 1", "t already exists"),
        ("drop table t; select 1", "only CREATE VIEW"),
        ("drop table t; select from where", "only CREATE VIEW"),
        ("create view a as select 1", "a query must follow CREATE VIEW"),
        ("select " + "(" * 60 + "1" + ")" * 60, "nested too deeply"),
        (
            "select k + k,\n sqr(k) from t left join t u using (k)",
            "line 2, column 2: Invalid function",
        ),
    ],
)
def test_an_error_refers_to_the_text_of_the_user(text, message, keys):
    with pytest.raises(QueryError, match=message):
        run(text, keys)


@pytest.fixture
def counting(tmp_path):
    """A function that gives every row a new number, and the number of rows that it has seen."""
    path = tmp_path / "rows"

    def numbers(values):
        with path.open("ab") as file:
            file.write(b"." * len(values))
        return pa.array(np.random.default_rng().random(len(values)))

    function = datafusion.udf(numbers, [pa.int64()], pa.float64(), "volatile", "draw")
    return [function], lambda: path.stat().st_size


@pytest.mark.slow
def test_a_scalar_subquery_runs_once_as_its_own_stage(keys, counting, spilling):
    functions, seen = counting
    text = "select count(distinct x) from (select (select max(draw(k)) from t) + 0 * k x from t)"
    outcome = run(text, keys, udfs=functions)
    assert (rows_of(outcome.table), seen(), outcome.notes) == ([(1,)], 100, ())


def test_a_volatile_function_runs_once_for_each_call(keys, counting):
    functions, seen = counting
    text = """select count(*) filter (where a = b), count(*) from (
        select draw(k) a, draw(k) b from t where draw(k) between 0 and 1 and k * k >= 0)"""
    assert (rows(text, keys, udfs=functions), seen()) == ([(0, 100)], 300)


@pytest.mark.slow
@pytest.mark.parametrize("one_task", [False, True])
def test_a_volatile_cte_runs_once(one_task, keys, counting, spilling):
    functions, seen = counting
    recursive_cte = f"{RECURSIVE}," if one_task else ""
    text = f"""with {recursive_cte} a as (select k, draw(k) r from t),
        b as (select * from a order by r limit 30)
        select count(*), (select count(*) from b join b c using (k, r))
        from (select k from a where r < 0.5 union all select k from a where r >= 0.5)
        {", once" if one_task else ""}"""
    outcome = run(text, keys, udfs=functions)
    assert (rows_of(outcome.table), seen(), outcome.notes) == ([(100, 30)], 100, ())


@pytest.mark.slow
@pytest.mark.parametrize("suffix", ["parquet", "csv"])
def test_input_file_name_is_the_path_of_the_user(suffix, tmp_path):
    paths = [tmp_path / f"part {number}.{suffix}" for number in range(3)]
    for number, path in enumerate(paths):
        if suffix == "csv":
            path.write_text(f"n\n{number}\n")
        else:
            pq.write_table(pa.table({"n": [number]}), path)
    text = "select *, input_file_name() as file from t where input_file_name() <> '' order by n"
    result = laminar.sql(text, {"t": tmp_path}, workers=2).read_all()
    assert result.to_pylist() == [{"n": n, "file": str(path)} for n, path in enumerate(paths)]


def test_the_empty_grouping_set_has_a_row(keys):
    assert rows("select 1 from t group by grouping sets (())", keys) == [(1,)]
    assert rows("select count(*) from t group by grouping sets ((), ())", keys) == [(100,)] * 2
    assert rows("select count(*) from t where k < 0 group by grouping sets (())", keys) == [(0,)]


@pytest.mark.sampled
@pytest.mark.parametrize(
    "join",
    [
        "join t t{n} on t0.k = t{n}.k",
        "left join t t{n} on t0.k = t{n}.k and t{n}.v > {n}",
        "join (select max(v) + {n} v from t) t{n} on t0.k < t{n}.v",
        pytest.param("join t t{n} on t{before}.v = t{n}.k", marks=pytest.mark.nightly),
    ],
)
@pytest.mark.slow
def test_fifty_joins_are_distributed(join, keys):
    joins = " ".join(join.format(n=n, before=n - 1) for n in range(1, 51))
    text = f"select {', '.join(f't{n}.v v{n}' for n in range(51))} from t t0 {joins}"
    outcome = run(text, keys, workers=2)
    assert_same(outcome.table, duckdb_alone(text, keys), ordered=False)
    assert outcome.notes == ()


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        "select count(*), count(distinct k), count(distinct v) filter (where k > 0) from t",
        "select count(v) from t where k not in (select v from t where k < 3)",
        "select count(*) filter (where k in (select v from t where k < 3)) from t",
    ],
)
def test_distinct_values_and_not_in_gather_only_totals(text, keys):
    outcome = run(text, keys)
    assert_same(outcome.table, duckdb_alone(text, keys), ordered=False)
    for stage, size in zip(outcome.stages, outcome.sizes, strict=True):
        assert stage.output != "gather" or size.rows <= 3
        assert not any(map(_keeps_values, operators.walk(stage.plan)))


def _keeps_values(node):
    is_aggregate = getattr(node, "kind", None) is Kind.AGGREGATE
    return is_aggregate and any(
        function.integer(AggregateExpr.DISTINCT) for function in aggregate_functions(node)
    )
