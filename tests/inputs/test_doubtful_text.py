"""Invariant: a job does not order text that looks like dates, nor round text to match a number."""

from dataclasses import replace
from decimal import Decimal
from random import Random

import duckdb
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest

import laminar
from laminar import flow
from laminar.batch.planner.planning import make_plan
from laminar.batch.planner.request import PlanRequest
from laminar.batch.request.spec import JobSpec
from laminar.compute.function import Query
from laminar.errors import ConfigError, LaminarError
from laminar.io.input_options import CsvOptions, InputOptions
from laminar.io.read import footers
from laminar.io.read.plan import Rules, TextFacts
from laminar.io.read.where.sql import SqlError, connect
from laminar.io.read.where.text_checks import check_texts
from tests.io.read.generated import query, read_as_job
from tests.seeds import seeds

pytestmark = pytest.mark.slow

DAYS = ["12/12/2025", "02/03/2026", "05/01/2026"]
ROWS = pa.table({"id": [0, 1, 2], "d": DAYS, "s": ["a", "b", "c"]})
REFUSAL = r"column 'd' is text that looks like.*declare it as text"

SOURCES = [
    "t",
    "(select id, s, e as d from (select id, s, d as e from t) u) t",
    "(with w as (select * from t) select * from w) t",
    "(select id, s, s as d from t union all select id, s, d from t) t",
    "(select id, s, d from t union select id, s, s from t) t",
    "(select id, s, coalesce(d, '') as d from t) t",
    "(select id, s, nullif(d, '') as d from t) t",
    "(select id, s, case when id > 0 then d end as d from t) t",
    "(select id, s, (select d from t limit 1) as d from t) t",
    "(select id, s, arg_min(d, id) as d from t group by id, s) t",
    "(select id, s, lag(d) over (order by id) as d from t) t",
    "(select id, s, unnest([d]) as d from t) t",
    "(select id, s, (array_agg(d))[1] as d from t group by id, s) t",
    "(select id, s, x.v as d from (select id, s, {'v': d} as x from t) u) t",
    "(select distinct * from t) t",
    "(select id, s, lower(trim(d)) as d from t) t",
    "(select id, s, upper(rtrim(ltrim(d), ' ')) as d from t) t",
]
MISUSES = [
    "select id from {} order by d",
    "select d from {} order by 1 desc limit 1",
    "select d as e from {} order by e",
    "select rank() over (order by d) from {}",
    "select max(d) over () from {}",
    "select array_agg(id order by d) from {}",
    "select min(d) from {}",
    "select median(d) from {}",
    "select arg_max(id, d) from {}",
    "select greatest(d, s) from {}",
    "select id from {} where d >= '2026-01-01'",
    "select id from {} where s < d",
    "select id from {} where d not between 'a' and 'b'",
    "select id from {} where (d, id) > ('a', 1)",
    "select id from {} where d > all (select 'a')",
    "select id from {} where d = 1",
    "select id from {} where d <> '2026-01-05'",
    "select id from {} where d = date '2026-01-05'",
    "select id from {} where d in ('a', '2026-01-05')",
    "select id from {} where d in (select 1)",
    "select case d when '2026-01-05' then 1 end from {}",
    "select id from {} join (select date '2026-01-05' as d) v using (d)",
    "select sum(d) from {}",
    "select avg(d) from {}",
    "select d * 2 from {}",
    "select round(d) from {}",
    "select year(d) from {}",
    "select date_trunc('month', d) from {}",
]
USES = [
    "select * from {} order by id",
    "select d, count(*), count(distinct d) from {} group by d",
    "select distinct d from {}",
    "select count(*) over (partition by d) from {}",
    "select arg_max(d, id) from {}",
    "select id from {} where d = '05/01/2026' or d in ('a', s) or d is null",
    "select id from {} where d like '05%' and length(d) > 3",
    "select max(substr(d, 7, 4)::int), min(try_cast(d as int)) from {}",
    "select t.id from {} join (select d, id from t) v on t.d = v.d and t.id < v.id",
    "select d from {} intersect select d from t",
]


@pytest.fixture
def path(tmp_path):
    lines = (",".join(map(str, row.values())) for row in ROWS.to_pylist())
    (tmp_path / "t.csv").write_text("\n".join(["id,d,s", *lines]))
    return tmp_path / "t.csv"


def check_for_duckdb(sql):
    check_texts(connect, sql, {"t": (ROWS.schema, TextFacts({"d": "the remedy"}))})


@pytest.mark.parametrize(
    ("misuse", "source"),
    [(misuse, Random(misuse).choice(SOURCES)) for misuse in MISUSES]
    + [("select max(d) from {}", source) for source in SOURCES],
)
def test_a_query_that_needs_the_values_is_refused(path, misuse, source):
    with pytest.raises(LaminarError, match=REFUSAL):
        query(misuse.format(source), path)
    with pytest.raises(SqlError, match=REFUSAL):
        check_for_duckdb(misuse.format(source))


@pytest.mark.parametrize("use", USES)
def test_a_query_that_needs_only_the_text_runs(path, use):
    sql = use.format(Random(use).choice(SOURCES[:3]))
    check_for_duckdb(sql)
    expected = duckdb.connect().register("t", ROWS).sql(sql).fetchall()
    found = zip(*(column.to_pylist() for column in query(sql, path).columns), strict=True)
    assert sorted(found) == sorted(expected)


def test_a_column_is_followed_through_a_recursive_query(path):
    rows = "select 'a' as x, 1 as n union all select d, n + 1 from r, t where n < 3 and x {}"
    for end in ("<> '') select max(x) from r", "> '') select n from r"):
        with pytest.raises(LaminarError, match=REFUSAL):
            query(f"with recursive r as ({rows.format(end)}", path)


def test_a_stored_copy_keeps_the_doubt(path):
    with laminar.Context({"t": path}, workers=1) as context:
        context.sql("create table a as select s, d as e from t")
        context.sql("create materialized view b as select e as d, s from a")
        with pytest.raises(LaminarError, match=REFUSAL):
            context.sql("select max(d) from b")
        found = context.sql("select d from b order by s").read_all()
        assert found["d"].to_pylist() == DAYS


ORDERING_STEPS = {
    "max": lambda rows, name: rows.key_by("id").at_end().aggregate(x=(name, "max")),
    "top": lambda rows, name: rows.key_by("id").at_end().top(1, name),
    "top of last": lambda rows, name: (
        (rows.key_by("id").at_end().aggregate(x=(name, "last"))).key_by("id").at_end().top(1, "x")
    ),
    "greater": lambda rows, name: rows.filter(pc.field(name) >= "0"),
    "less": lambda rows, name: rows.filter(~(pc.scalar("z") < pc.field(name))),
}


def run_stream(stream, folder):
    job = stream.write(flow.parquet(folder / "out"))
    flow.run(job, store=folder / "store", workers=1, available_now=True)


@pytest.mark.parametrize("source", [flow.files, flow.folder])
@pytest.mark.parametrize("step", ORDERING_STEPS.values(), ids=ORDERING_STEPS)
def test_a_stream_does_not_order_a_doubtful_column(path, tmp_path_factory, source, step):
    with pytest.raises(LaminarError, match=REFUSAL):
        run_stream(step(flow.read(source(path.parent)), "d"), tmp_path_factory.mktemp("job"))


@pytest.mark.parametrize("source", [flow.files, flow.folder])
def test_a_stream_copies_a_doubtful_column_and_orders_declared_text(path, tmp_path_factory, source):
    rows, folder = flow.read(source(path.parent)), tmp_path_factory.mktemp("job")
    declared = flow.read(source(path.parent, csv=CsvOptions(types={"d": "text"})))
    greater = ORDERING_STEPS["greater"]
    run_stream(greater(rows.filter(pc.field("d") != ""), "s"), folder / "copied")
    run_stream(greater(declared, "d"), folder / "declared")
    for job in folder.iterdir():
        assert pq.read_table(job / "out").sort_by("id")["d"].to_pylist() == DAYS


def test_a_column_that_is_declared_as_text_is_ordered_so(path):
    csv = CsvOptions(types={"d": "text"})
    assert query("select max(d) from t", path, csv=csv)[0].to_pylist() == [max(DAYS)]
    assert [row["id"] for row in read_as_job(path, where="d > '1'", csv=csv)[1]] == [0]


@pytest.mark.parametrize("where", ["d > '2026'", "d = '2026-01-05'", "d > 1", "d + 1 = 2"])
def test_a_filter_that_needs_the_values_is_refused(path, where):
    with pytest.raises(ConfigError, match=REFUSAL):
        read_as_job(path, where=where)


def test_no_job_sorts_its_output_by_such_a_column(path, tmp_path):
    inputs, options = {"t": path}, {"out": tmp_path / "out", "sort_by": "d"}
    with laminar.Context(workers=1) as context:
        for job in (
            lambda: laminar.run_shuffle(path, by="id", workers=1, **options),
            lambda: context.sql("select d from t; -- all", inputs, **options),
            lambda: context.map_partitions(lambda t: t, inputs, by="id", **options),
            lambda: context.map_partitions(Query("from t;"), inputs, by="id", **options),
        ):
            with pytest.raises(LaminarError, match=REFUSAL):
                job()
        context.sql("select length(d) as d from t", inputs, **options)


def test_dates_that_later_rows_decide_are_ordered(tmp_path, monkeypatch):
    monkeypatch.setattr(footers, "SAMPLE_BYTES", 300)
    (tmp_path / "t.csv").write_text("id,d\n" + "1,05/01/2026\n" * 9000 + "2,25/12/2025\n")
    assert str(query("select min(d) from t", tmp_path)[0][0]) == "2025-12-25"
    assert [row["id"] for row in read_as_job(tmp_path, where="d < '2026-01-01'")[1]] == [2]


def test_a_script_is_checked_through_its_views():
    check_for_duckdb("create view v as select s::int as n from t; select n = 1 from v")
    with pytest.raises(SqlError, match=REFUSAL):
        check_for_duckdb("create view v as select d as e from t; select e from v order by all")


def test_a_query_for_duckdb_rounds_no_text_and_can_be_checked(path):
    for sql in ("from t join t u on t.s = u.id", "from t join (select 1 as s) using (s)"):
        with pytest.raises(SqlError, match="would be rounded"):
            check_for_duckdb(sql)
    for sql in (f"from t, '{path}' u", "pivot t on s using count(*)"):
        with pytest.raises(SqlError, match="cannot be checked"):
            check_texts(duckdb.connect, sql, {"t": (ROWS.schema, TextFacts())})


@pytest.mark.parametrize(
    "where",
    [
        *("x = 1", "1 <> x", "x = 1.0", "x = id", "x in (1, 2)", "x is not distinct from 1"),
        *("case x when 1 then true end", "nullif(x, 1) is null", "x between 1 and 2"),
        *("trim(x) = 1", "x::varchar = 1", "cast(x as text) = 1", "cast(x as text) || '' = 1"),
        *("id = '1.4'", "id in ('1.4')", "id between '1.4' and '2'", "id > '0.6'"),
    ],
)
def test_a_filter_that_would_round_text_is_refused(tmp_path, where):
    pq.write_table(pa.table({"id": [1], "x": ["1.4"]}), tmp_path / "t.parquet")
    with pytest.raises(ConfigError, match="cast"):
        read_as_job(tmp_path, where=where)


@seeds(3, 30)
def test_a_filter_compares_text_and_numbers_exactly(tmp_path, seed):
    random = Random(seed)
    texts = [str(Decimal(random.randint(5, 25)) / 10) for _ in range(30)]
    pq.write_table(pa.table({"id": range(30), "x": texts}), tmp_path / "t.parquet", 4)
    value = random.choice(texts)
    matching = [number for number, text in enumerate(texts) if text == value]
    for where in (f"x = '{value}'", f"'é' <> x and x::double = {value}"):
        assert [row["id"] for row in read_as_job(tmp_path, where=where)[1]] == matching
    assert [row["id"] for row in read_as_job(tmp_path, where="id = '2.0'")[1]] == [2]


def test_a_column_without_values_may_be_compared_with_a_number(tmp_path):
    (tmp_path / "t.csv").write_text("id,x\n")
    assert read_as_job(tmp_path, where="x = 1")[1] == []


def test_a_job_of_0_7_resumes_with_its_filter(path, tmp_path):
    spec = JobSpec(inputs=(str(path),), by=("id",), out=tmp_path / "out")
    spec = replace(spec, reading=InputOptions(where="d > '1' or s = 1"))
    assert make_plan(spec, resumed=PlanRequest(spec, rules=Rules.RELEASE_0_4)).splits
