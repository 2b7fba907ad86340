"""Corrections on tables of several files, refusals, and queries that must stay as they are.

The smallest query for each fault is in ``datafusion_faults.toml``. In a query, ``«a¦b»`` stands
for ``a`` in Laminar and for ``b`` in DuckDB.
"""

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from datafusion import SessionConfig, SessionContext

from laminar.errors import QueryError
from laminar.query.corrections.faults import Fault
from laminar.query.engine import SETTINGS
from laminar.query.engine_errors import reason_of
from laminar.query.plan import properties
from laminar.query.worker.feeds import Fetch
from tests.query.generated import dialect
from tests.query.workers import assert_same, duckdb_alone, rows_of, run

NON_FINITE = (
    "(values (1, 1e0), (2, 'NaN'::double), (3, 'inf'::double), (4, 2e0), (5, 4e0)) odd(i, x)"
)
MIDNIGHT = "(timestamp '2024-03-30' at time zone 'Asia/Tokyo')"

CASES = {
    Fault.USING: [
        "select k, count(*) from (select k from small) natural right join sparse group by k",
        "select count(*) from (select k from small) a «natural left join (select v from void) b¦»",
    ],
    Fault.SYNTAX: [
        "select count(*) from wide tablesample bernoulli (0 percent)",
        "select count(*) from wide tablesample (5 rows)",
        "select «(k, v) < (3, 0)¦k < 3 or k = 3 and v < 0» from sparse",
        "select any_value(b order by a desc) from lookup",
    ],
    Fault.INNER_ORDER: [
        "with best as (select * from lookup order by a desc) select c from best limit 2"
    ],
    Fault.FUNCTION: ["select year(d), count_if(b) from wide group by 1"],
    Fault.UNSIGNED: [
        "select (row_number() over (order by a) - 1) «/¦//» 2 from lookup",
        "select rank() over (order by a) - rank() over (order by a desc) from lookup",
        (
            "select u «/¦//» 2, (u - «9¦9::hugeint») «/¦//» 2 «/¦//» 2, coalesce(u, -1) «/¦//» c "
            "from (select a::«bigint unsigned¦ubigint» u, c from lookup)"
        ),
    ],
    Fault.CAST_ORDER: ["select count(*) from wide where cast(ts as time) = '23:00'"],
    Fault.GUARD: [
        "select id % 2, max(«¦try»(id % qty)) filter (where valid) from coded group by 1",
        "select id from (select * from coded where valid) where cast(code as int) > 1",
        "select qty, id % qty + length(code) from coded where qty <> 0",
    ],
    Fault.SET_DUPLICATES: [
        "select k from wide except all select k from small",
        "select k from wide intersect all select k from sparse",
    ],
    Fault.SUBQUERY: [
        "select k from wide where nullif(k, 0) not in (select 9 from small) or v = 1",
        "select k from wide w where k not in (select k from sparse s where s.v < w.v)",
        "select k, k in (select k from sparse), v > all (select v from small) from wide",
        "select k from small where v >= all (select v from small)",
        "select k from wide w where 0 in (select count(*) from small s where s.k = w.k)",
        "select k, (select s from sparse s where s.k < w.k order by v, s limit 1) from wide w",
        (
            "select k, n from small s, lateral (select rank() over (order by v) n from wide w "
            "where w.k = s.k) r"
        ),
        "select k, x from wide, unnest(l) u(x)",
    ],
    Fault.DISTINCT_AGGREGATE: [
        "select regr_count(distinct k, k), count(*) from wide",
        (
            "select b, string_agg(s, '' order by s), string_agg(s, '' order by k, s) from wide "
            "group by rollup (b)"
        ),
    ],
    Fault.AGGREGATE: [
        "select k is null, round(corr(k + 1e9, v + 1e9), 3) from wide where k > 0 group by 1",
    ],
    Fault.FLOATS: [
        "select max(f), min(f) from wide",
        "select k, max(f), min(f) from wide group by k",
        "select count(*) from wide where f > 100",
        "select count(*) from wide group by case when k > 2 then -f else f end",
        "select count(*) over (partition by f), rank() over (order by f) from wide",
        "select f in (0, 5, 6, 7, 8), nullif(f, 0) from wide",
        "select x = 0.1, x in (0.1, 0.7) from singles",
        "select count(*) from (select distinct {'x': f} from wide)",
        "select count(distinct [f]), 1 from wide",
        (
            f"select i, sum(x) over w, avg(x) over w from {NON_FINITE} "
            "window w as (order by i rows 1 preceding)"
        ),
        f"select i, sum(x) over (order by i range 1 preceding) from {NON_FINITE}",
    ],
    Fault.INTERVALS: [
        "select count(*) from wide where ts - timestamp '2024-03-30' > interval '3 days'",
        "select interval '1 day' = interval '24 hours', interval '1 month' < interval '40 days'",
    ],
    Fault.NULL_SAFE_JOIN: [
        (
            "select count(*) from sparse a join sparse b on (a.k is not distinct from b.k) "
            "where a.v = b.v"
        ),
    ],
    Fault.TIME: [
        (
            "select a - b > interval '4 hours' from "
            "(select d + interval '6 hours' a, d + interval '1 hour' b from small)"
        ),
        f"select «extract(epoch from {MIDNIGHT} - timestamp '2024-03-30')¦0»",
        f"select «extract(hour from coalesce({MIDNIGHT}, date '2024-01-01'))¦0»",
        "select ts < case when k > 1 then date '9999-12-31' else d end from small",
        "select extract(hour from ts - timestamp '2024-03-01') from wide",
        "select extract(epoch from ts - timestamp '1900-01-01 00:00:00.5') from small",
        "select try_cast(d + 200000 as timestamp) from small",
        (
            "select «cast(tz at time zone 'Asia/Tokyo' as timestamp)¦tz at time zone 'Asia/Tokyo'» "
            "from small"
        ),
        (
            "select count(*) from wide where ts «>= timestamp '2024-03-30 00:00:00.0000005'¦> "
            "'2024-03-30'»"
        ),
    ],
    Fault.EXACT_LITERALS: [
        "select 0.07 between 0.06 - 0.01 and 0.06 + 0.01",
        (
            "select p = 99999.99, p >= 99999.99, -p in (-99999.99, 1), p > 99999.9899 "
            "from (values ('99999.99'::decimal(18, 2))) t(p)"
        ),
    ],
    Fault.KEYS: [
        (
            "select count(*) from (select distinct k, v from (select a.k, v, count(*) "
            "from (select distinct k from small) a join wide w on a.k = w.k group by 1, 2))"
        ),
        (
            "select a.k, v, count(*) from (select distinct k from small) a, wide w "
            "group by 1, 2 order by 1, 2 desc"
        ),
        (
            "select a.k, b.k from wide a left join small b on a.k = b.k and b.k = (1 + 0) "
            "order by b.k nulls first, a.k"
        ),
        (
            "select * from (select max(d) m, c from holes group by c order by m limit 99) t "
            "order by m, c desc"
        ),
        (
            "select n, x from (select n, unnest([a, 9]) x from (select row_number() over "
            "(order by a) n, a from lookup) t) u order by n, x desc"
        ),
        "select v from wide where v «/¦//» 2 = 1 order by v desc",
        (
            "select distinct k from (select k, unnest(a) from (select k, array_agg(v) a from wide "
            "group by k))"
        ),
        (
            "select x.a, y.a from dense x join lookup y on x.a = y.a group by rollup (x.a, y.a) "
            "order by 1 desc, 2 desc"
        ),
        (
            "select one from (select 1 one, x.d from stepped x left join stepped y on x.a = y.a) z "
            "join lookup on z.d = lookup.d order by one"
        ),
        (
            "select n, a, rank() over (order by n) from (select count(*) n, a from lookup "
            "group by a) t order by n, a desc"
        ),
        "select distinct k, count(*) over (partition by k) from wide limit 9999",
    ],
    Fault.OFFSET: [
        "select distinct a, b, d from (select * from dense order by c, a, b, d offset 12) t"
    ],
    Fault.TOTAL: [
        "select count(*) from wide group by rollup (k) having (select max(k) from small) > 99",
    ],
    Fault.VOLATILE: [
        "select count(*) < 900 from range(5000) where random() between 0.45 and 0.55«¦ and false»",
    ],
    Fault.SHARED: [
        (
            "with a as (select «value¦range» as id, random() r from range(1000)) "
            "select count(*) from (select id from a where r < 0.5 "
            "union select id from a where r >= 0.5)"
        ),
    ],
}
QUERIES = [(fault, *dialect.texts(text)) for fault, texts in CASES.items() for text in texts]

OVERFLOWS = [
    "select k + 9223372036854775807 from wide",
    "select v * v * v * v * v * v * v * v * v * v * v * v * v * v from wide",
    "select sum(9223372036854775807 - k) from wide",
    "select sum(n) from (select cast(repeat('9', 38) as decimal(38, 0)) n from small)",
    "select k << 64 from wide",
]
REFUSED = {
    "select * from wide tablesample bernoulli (5) repeatable (1)": "filter by md5",
    "select * from wide prewhere k = 1": "column 29: PREWHERE is not supported: use WHERE",
    "select * from wide partition (p)": "use WHERE",
    "select * from range(3) with ordinality": "use row_number",
    "select * ilike 'k' from wide": "list the columns",
    "select k from wide group by k with totals": "use GROUPING SETS",
    "select abs(k) filter (where k > 1) from wide": "abs is no aggregate",
    "select count(*) from wide positional join small": "join on row_number",
    "select count(b.*) from wide a left join small b on a.k = b.k": "count its key",
    "select 1_000": "remove it",
    "select lag(k, 1, 0.5) over () from wide": "cast the first argument",
    "select s similar to s from wide": "use regexp_like",
    "with recursive r(n) as (select 1 union select n * 0.5 from r) select * from r": (
        "cast its start to double"
    ),
    "select (select v from wide w where w.k = s.k) from small s": "more than one row: aggregate it",
    "select (select v from wide)": "more than one row",
    "select input_file_name() from wide, small": "from one input",
    "select k from small |> limit 1": "write each step as a CTE",
    "select k + k from small union all by name select k + k from small": "give it an alias",
    "select * from unnest({'a': 1})": "cannot check its result: UNNEST of a struct",
    "select array_transform(l, x -> x + 1) from small": "a lambda function is not supported",
    "select to_timestamp(20260105, '%Y-%m-%d')": "applies no pattern to a number",
    "select regexp_replace(s, '(a)', '$1_' || s) from small": "has a bare",
    "select to_timestamp('2026-01-01 00:00:01.5', '%F %T.%f' || left(s, 0)) from small": "use %.f",
    "from small": "start it with SELECT",
}


@pytest.fixture(scope="module")
def tables(typed_tables, tmp_path_factory):
    folder = tmp_path_factory.mktemp("corrections")
    extra_tables = {
        "singles": pa.table({"x": pa.array([0.1, 0.7], pa.float32())}),
        "fours": pa.table({"x": [4.0, float("nan"), 4.0]}),
    }
    for name, table in extra_tables.items():
        (folder / name).mkdir()
        pq.write_table(table, folder / name / "0.parquet")
    return typed_tables | {name: folder / name for name in extra_tables}


def run_uncorrected(text, tables):
    """Run a query in plain DataFusion, with Laminar's settings."""
    chosen = SETTINGS | {"execution.target_partitions": "3"}
    context = SessionContext(SessionConfig({f"datafusion.{k}": v for k, v in chosen.items()}))
    for name, path in tables.items():
        context.register_parquet(name, str(path))
    return context.sql(text).to_arrow_table()


def is_ordered(text):
    """Whether the outermost query has an ORDER BY."""
    return " order by" in text.rpartition(")")[2]


@pytest.mark.parametrize(("fault", "text", "duckdb_text"), QUERIES)
@pytest.mark.slow
def test_the_correction_equals_duckdb(fault, text, duckdb_text, tables):
    outcome = run(text, tables, workers=2)
    assert_same(outcome.table, duckdb_alone(duckdb_text, tables), ordered=is_ordered(text))
    assert fault in outcome.faults


@pytest.mark.parametrize("text", OVERFLOWS)
def test_an_overflow_is_an_error(text, tables):
    with pytest.raises(QueryError, match=r"(?i)overflow|shift must be"):
        run(text, tables, workers=2)
    assert len(run_uncorrected(text, tables)) > 0


@pytest.mark.parametrize(("text", "message"), REFUSED.items())
def test_a_refusal_names_the_remedy(text, message, tables):
    with pytest.raises(QueryError, match=message):
        run(text, tables, workers=2)


def test_a_query_that_is_too_deep_to_check_is_refused(tables):
    with pytest.raises(QueryError, match="too many levels of nesting; divide a long expression"):
        run(f"select {' + '.join(['k'] * 400)} from small", tables)


def test_a_plan_that_datafusion_rejects_is_summarized_with_a_remedy(tables):
    [text] = [query for query in CASES[Fault.KEYS] if "select 1 one" in query]
    with pytest.raises(Exception, match="SortPreservingMergeExec") as raised:
        run_uncorrected(text, tables)
    assert reason_of(raised.value) == (
        "Internal error: a plan that does not satisfy order requirements; "
        "store the result of a subquery, and make it an input"
    )


def test_nan_beside_one_other_value_is_read_in_a_single_task(tables):
    text = "with recursive r(n) as (select 1 union select n from r) select x from fours, r"
    assert_same(run(text, tables).table, duckdb_alone(text, tables), ordered=False)


@pytest.mark.parametrize(
    "text",
    [
        "select k, count(*), max(s) from wide where v > 0 group by k order by 2 desc, 1 limit 3",
        "select a.k, b.s from wide a left join small b on a.k = b.k where a.m > 1",
        "select count(distinct k) from wide join sparse using (k)",
        "select k from wide w where exists (select * from small s where s.k = w.k and s.v < w.v)",
        "select k from wide w where m < (select 0.5 * sum(m) from sparse s where s.k = w.k)",
        "select k from wide where k in (select k from small) and v > (select min(v) from small)",
        "with c as (select k, sum(m) n from wide group by k) select * from c, c d where c.n = d.n",
        "select k, count(*) over (partition by b order by k) from wide",
    ],
)
@pytest.mark.slow
def test_a_query_that_needs_no_correction_is_not_changed(text, tables):
    outcome = run(text, tables, workers=2)
    assert_same(outcome.table, duckdb_alone(text, tables), ordered=is_ordered(text))
    assert (outcome.faults, outcome.notes) == (None, ())


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        (
            'select k + 1, a.v, b.v, count(*), sum(a.k) "Total" from small a '
            "join (select v from wide) b on a.v = b.v group by 1, 2, 3"
        ),
        "select * from (select a.k, b.k, a.k * 2, a.f from small a, small b) x order by f",
        "select r['x'], r.y, unnest(l), 'it''s {0}', [k, 1], -k from small",
        "select unnest(r), k * k from small",
        "select distinct arrow_cast([x], 'FixedSizeList(1, Float32)'), greatest(x, 0) from singles",
        "select arrow_cast(x, 'Float16') h, count(*) from singles group by 1 order by 1",
        (
            "select trim(both 'a' from s), position('b' in s), substring(s from 2 for 1), k * k, "
            "overlay(s placing 'x' from 1), ts at time zone 'UTC', l[1:2], struct(k as x), "
            "map {'a': k}, s not ilike 'A%', k = any(l), ceil(m), x'ab', $$'$$, 1e2 from small"
        ),
        "select * exclude (r, l) replace (k + k as k) from small",
        "select f, k from small union by name select k, s from small",
    ],
)
def test_a_correction_keeps_the_names_and_types_of_the_result(text, tables):
    outcome = run(text, tables)
    expected = run_uncorrected(text, tables)
    assert outcome.faults
    assert outcome.table.schema.names == expected.schema.names
    for ours, theirs in zip(outcome.table.schema.types, expected.schema.types, strict=True):
        assert ours == theirs or (ours, theirs) == (pa.string(), pa.string_view())
    assert_same(outcome.table, expected, ordered=False)


def test_percentile_cont_still_merges_only_the_first_state_of_a_batch(tables, monkeypatch):
    text = "select percentile_cont(0.5) within group (order by value) from "
    text += "(select * from range(250) union all select * from range(250, 1000))"
    fetch_batches = Fetch.batches  # divides the rows as they happen to arrive

    def fetch_one_batch(*arguments):
        return [pa.concat_batches(list(fetch_batches(*arguments)))]

    monkeypatch.setattr(Fetch, "batches", fetch_one_batch)
    assert rows_of(run(text, tables, workers=2).table) == [(499.5,)]
    monkeypatch.setattr(properties, "merges_totals", lambda _: False)
    assert rows_of(run(text, tables, workers=2).table) != [(499.5,)]


def test_input_file_name_is_the_path_of_the_input(tables):
    text = "select distinct input_file_name() from small"
    path = str(tables["small"] / "0.parquet")
    assert rows_of(run(text, tables).table) == [(path,)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "values"),
    [
        (pa.binary(2), [bytes(2), b"ab"]),
        (pa.uuid(), [bytes(16), b"x" * 16]),
        (pa.large_binary(), [b"", b"a"]),
        (pa.binary_view(), [b"", b"a"]),
        (pa.json_(), ["0", "1"]),
        (pa.decimal32(5, 2), [0, 1]),
        (pa.list_(pa.binary()), [[], [b""]]),
    ],
    ids=lambda parameter: str(parameter) if isinstance(parameter, pa.DataType) else "",
)
def test_null_safe_joins_accept_types_that_duckdb_does_not_write(kind, values, tmp_path):
    table = pa.table({"n": range(3), "k": pa.array([*values, None], kind)})
    with pa.ipc.new_file(tmp_path / "t.arrow", table.schema) as writer:
        writer.write(table)
    query = "select a.n, b.n m from t a left join t b on a.k is not distinct from b.k order by 1"
    assert rows_of(run(query, {"t": tmp_path}, workers=1).table) == [(0, 0), (1, 1), (2, 2)]
