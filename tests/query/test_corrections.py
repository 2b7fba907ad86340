"""Each correction gives the right answer, and is still needed.

When a release of DataFusion fails ``test_datafusion_alone_is_wrong`` for all queries of a rule,
delete the rule. In a query, ``«a¦b»`` stands for ``a`` in Laminar and for ``b`` in DuckDB.
"""

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from datafusion import SessionConfig, SessionContext

from laminar.errors import QueryError
from laminar.query.corrections.faults import COST_FAULTS, Fault
from laminar.query.engine import SETTINGS
from laminar.query.engine_errors import engine_errors, reason_of
from laminar.query.plan import properties
from laminar.query.worker.feeds import Fetch
from tests.query.generated import dialect
from tests.query.workers import assert_same, duckdb_alone, rows_of, run

NON_FINITE = (
    "(values (1, 1e0), (2, 'NaN'::double), (3, 'inf'::double), (4, 2e0), (5, 4e0)) odd(i, x)"
)
MIDNIGHT = "(timestamp '2024-03-30' at time zone 'Asia/Tokyo')"
GAP = "(values (1, 5), (2, 6), (3, 7), (4, 8), (5, null), (6, null), (7, 9), (8, 4)) gap(i, x)"

CASES = {
    Fault.USING: [
        "select * from (select k, v from wide) z left join (select k, s from small) a using (k)",
        "select k from small full join sparse using (k)",
        "select k, count(*) from (select k from small) natural right join sparse group by k",
        "select count(*) from (select k from small) a «natural left join (select v from void) b¦»",
    ],
    Fault.SYNTAX: [
        "select count(*) from wide tablesample bernoulli (0 percent)",
        "select count(*) from wide tablesample (5 rows)",
        "select k, count(*) from small group by «k with rollup¦rollup (k)»",
        "select k, min(v order by s) from wide group by k",
        "select k from wide where b is distinct from true and k = 1",
        "select «(k, v) = (1, 2)¦k = 1 and v = 2» from sparse",
        "select «(k, v) < (3, 0)¦k < 3 or k = 3 and v < 0» from sparse",
        "select k, sum(v) over (w order by v) from wide window w as (partition by k)",
        "select distinct on (1) k from wide",
        "select any_value(b order by a desc) from lookup",
        "select cast(0.1 as float(53))",
        "select «x¦x::text» from (values (1)) t(x «text¦»)",
    ],
    Fault.NAMES: [
        "select - a as a from lookup order by - a",
        "select a from lookup order by «(1) desc, 0 * a, a¦1 desc» limit 1",
        "select c, count(*) as a from lookup group by c having a > 1",
    ],
    Fault.INNER_ORDER: [
        "with best as (select * from lookup order by a desc) select c from best limit 2"
    ],
    Fault.FUNCTION: ["select year(d), count_if(b) from wide group by 1"],
    Fault.UNSIGNED: [
        "select (row_number() over (order by a) - 1) «/¦//» 2 from lookup",
        "select rank() over (order by a) - rank() over (order by a desc) from lookup",
        "select array_length(l) «/¦//» 2 from wide",
        (
            "select u «/¦//» 2, (u - «9¦9::hugeint») «/¦//» 2 «/¦//» 2, coalesce(u, -1) «/¦//» c "
            "from (select a::«bigint unsigned¦ubigint» u, c from lookup)"
        ),
    ],
    Fault.STATISTICS: ["select count(*) from wide where cast(ts as time) = '23:00'"],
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
        "select k from wide w where exists (select 1 from small s where s.k = w.k offset 1)",
        "select (select 5 from void) is null",
        "select k, (select s from sparse s where s.k < w.k order by v, s limit 1) from wide w",
        (
            "select k, n from small s, lateral (select rank() over (order by v) n from wide w "
            "where w.k = s.k) r"
        ),
        "select k, x from wide, unnest(l) u(x)",
        "select (select sum(w.k)) from wide w",
    ],
    Fault.DISTINCT_AGGREGATE: [
        "select count(distinct «a, c¦(a, c)») from lookup",
        "select regr_count(distinct k, k), count(*) from wide",
        (
            "select b, string_agg(s, '' order by s), string_agg(s, '' order by k, s) from wide "
            "group by rollup (b)"
        ),
    ],
    Fault.AGGREGATE: [
        "select max(b) filter (where b > 99) from (select max(c) b from dense) t",
        "select array_agg(a order by a, a) from dense",
        "select distinct on (c) c, a from lookup order by c, 1, a",
        "select min(cast(n as int)), max(cast(n as int)) from digits",
        "select k is null, round(corr(k + 1e9, v + 1e9), 3) from wide where k > 0 group by 1",
    ],
    Fault.WINDOW: [
        f"select i, lead(x, 2 «) ignore nulls¦ignore nulls)» over (order by i) from {GAP}",
        f"select i, bit_xor(x) over (order by i rows current row) from {GAP}",
        f"select i, bool_and(x > 5) over (order by i rows 1 preceding) from {GAP}",
    ],
    Fault.FLOATS: [
        "select max(f), min(f) from wide",
        "select «approx_distinct(¦count(distinct »f) from wide",
        "select k, max(f), min(f) from wide group by k",
        "select count(*) from wide where f > 100",
        "select count(*) from wide group by case when k > 2 then -f else f end",
        "select count(*) over (partition by f), rank() over (order by f) from wide",
        "select f in (0, 5, 6, 7, 8), nullif(f, 0) from wide",
        "select count(*) from wide where m < f",
        "select x = 0.1, x in (0.1, 0.7) from singles",
        "select count(*) from (select distinct {'x': f} from wide)",
        "select count(distinct [f]), 1 from wide",
        (
            f"select i, sum(x) over w, avg(x) over w from {NON_FINITE} "
            "window w as (order by i rows 1 preceding)"
        ),
        f"select i, sum(x) over (order by i range 1 preceding) from {NON_FINITE}",
        (
            "select sum(x) over (order by x desc rows 1 preceding) "
            "from (values (1e20), (2e0), (1e0), (5e-1)) t(x)"
        ),
    ],
    Fault.INTERVALS: [
        "select count(*) from wide where ts - timestamp '2024-03-30' > interval '3 days'",
        "select interval '1 day' = interval '24 hours', interval '1 month' < interval '40 days'",
        "select max(x) from (values (interval '1 month'), (interval '40 days')) t(x)",
        "select count(*) from (values (interval '1 day'), (interval '24 hours')) t(x) group by x",
    ],
    Fault.NULL_SAFE_JOIN: [
        (
            "select count(*) from sparse a join sparse b on (a.k is not distinct from b.k) "
            "where a.v = b.v"
        ),
    ],
    Fault.TIME: [
        "select d + interval '5 hours' from small",
        (
            "select a - b > interval '4 hours' from "
            "(select d + interval '6 hours' a, d + interval '1 hour' b from small)"
        ),
        f"select «{MIDNIGHT} = date '2024-03-30'¦true»",
        f"select «extract(epoch from {MIDNIGHT} - timestamp '2024-03-30')¦0»",
        f"select «extract(hour from coalesce({MIDNIGHT}, date '2024-01-01'))¦0»",
        "select ts < case when k > 1 then date '9999-12-31' else d end from small",
        "select extract(hour from ts - timestamp '2024-03-01') from wide",
        "select extract(epoch from ts - timestamp '1900-01-01 00:00:00.5') from small",
        "select count(*) from small where extract(year from ts::timestamp) < 9999",
        "select try_cast(d + 200000 as timestamp) from small",
        (
            "select «cast(tz at time zone 'Asia/Tokyo' as timestamp)¦tz at time zone 'Asia/Tokyo'» "
            "from small"
        ),
        "select «extract(hour from timestamptz '2024-01-01 12:00:00Z' at time zone '+09:00')¦21»",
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
    Fault.SIMPLIFICATION: [
        "select count(*) from wide where k not in (1, 2) or k not in (3, 4)",
        "select count(*) from wide where k in (1, 2, 3, 4) and k not in (1, 7, 8, null)",
        "select n & -n from (select coalesce(k, 0) % 9 as n from small)",
        "select «k ^ k¦xor(k, k)» from sparse",
        "select coalesce(m, 0) % 1 from wide",
        f"select count(*) from wide where {dialect.to_integer('m')} = 1",
        "select count(*) from wide where try_cast(k * 100 as tinyint) > 0",
        "select array_has([k, 1], 3) from sparse",
        "select count(*) from wide where d - date '2024-03-30' > 3",
    ],
    Fault.PATTERN: [
        "select s from wide where s «similar to¦like» 'a%'",
        "select s from wide where s like 'a#_b' escape '#'",
        "select s ~ '.*' from sparse",
        "select «to_timestamp¦strptime»('2026-01-01 00:00:01.5', '%Y-%m-%d %H:%M:%S.%f')",
    ],
    Fault.TEXT_TYPES: ["select levenshtein('a', «arrow_cast(k, 'LargeUtf8')¦k::text») from small"],
    Fault.NULL_STRUCT: ["select nullif(r, r)['x'] from small"],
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
        f"select * from (select * from {GAP} order by i limit 3 offset 2) order by i, x",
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
        f"select row_number() over (order by i desc), array_agg(i) over (order by i) from {GAP}",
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
        "select count(*) from wide having (select max(k) from small) > 99",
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
    "select 9223372036854775807 + 1",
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
}


@pytest.fixture(scope="module")
def tables(typed_tables, tmp_path_factory):
    folder = tmp_path_factory.mktemp("corrections")
    extra_tables = {
        "pairs": pa.table({"k": [1, 2], "r": [{"x": 5}, {"x": 6}]}),
        "singles": pa.table({"x": pa.array([0.1, 0.7], pa.float32())}),
        "digits": pa.table({"n": ["9", "250", "3"]}),
        "fours": pa.table({"x": [4.0, float("nan"), 4.0]}),
    }
    for name, table in extra_tables.items():
        (folder / name).mkdir()
        pq.write_table(table, folder / name / "0.parquet")
    return typed_tables | {name: folder / name for name in extra_tables}


def run_uncorrected(text, tables, **settings):
    """Run a query in plain DataFusion, with Laminar's settings and these overrides."""
    chosen = SETTINGS | {"execution.target_partitions": "3"} | settings
    context = SessionContext(SessionConfig({f"datafusion.{k}": v for k, v in chosen.items()}))
    for name, path in tables.items():
        context.register_parquet(name, str(path))
    return context.sql(text).to_arrow_table()


def is_ordered(text):
    """Whether the outermost query has an ORDER BY."""
    return " order by" in text.rpartition(")")[2]


def datafusion_is_wrong(text, expected, tables, **settings):
    try:
        with engine_errors("DataFusion alone"):
            actual = run_uncorrected(text, tables, **settings)
        assert_same(actual, expected, ordered=is_ordered(text))
    except (QueryError, AssertionError):
        return True
    return False


def test_every_fault_has_a_query():
    assert {*CASES, Fault.FILE_NAME, Fault.OVERFLOW, *COST_FAULTS} == set(Fault)


@pytest.mark.parametrize(("fault", "text", "duckdb_text"), QUERIES)
@pytest.mark.slow
def test_the_correction_equals_duckdb(fault, text, duckdb_text, tables):
    outcome = run(text, tables, workers=2)
    assert_same(outcome.table, duckdb_alone(duckdb_text, tables), ordered=is_ordered(text))
    assert fault in outcome.faults


@pytest.mark.parametrize(("text", "duckdb_text"), [texts for _, *texts in QUERIES])
@pytest.mark.slow
def test_datafusion_alone_is_wrong(text, duckdb_text, tables):
    assert datafusion_is_wrong(text, duckdb_alone(duckdb_text, tables), tables)


@pytest.mark.parametrize("text", OVERFLOWS)
def test_an_overflow_is_an_error(text, tables):
    with pytest.raises(QueryError, match=r"(?i)overflow|shift must be"):
        run(text, tables, workers=2)
    assert len(run_uncorrected(text, tables)) > 0


@pytest.mark.parametrize(("text", "message"), REFUSED.items())
def test_a_refusal_names_the_remedy(text, message, tables):
    with pytest.raises(QueryError, match=message):
        run(text, tables, workers=2)


def test_a_plan_that_datafusion_rejects_is_summarized_with_a_remedy(tables):
    [text] = [query for query in CASES[Fault.KEYS] if "select 1 one" in query]
    with pytest.raises(Exception, match="SortPreservingMergeExec") as raised:
        run_uncorrected(text, tables)
    assert reason_of(raised.value) == (
        "Internal error: a plan that does not satisfy order requirements; "
        "store the result of a subquery, and make it an input"
    )


@pytest.mark.parametrize(
    ("setting", "text"),
    [
        (
            "optimizer.enable_leaf_expression_pushdown",
            "select k, r['x'] from (select -k as k, r from pairs where k > 1) q",
        ),
        (
            "optimizer.enable_topk_aggregation",
            (
                "select max(i) m from (values (1, 'NaN'::double), (2, 1e0), (3, 2e0)) t(i, x) "
                "group by x order by m desc limit 1"
            ),
        ),
        (
            "optimizer.enable_window_limits",
            (
                f"select i, lag(i, -2) over (order by i rows unbounded preceding) from {GAP} "
                "order by i limit 2"
            ),
        ),
    ],
)
def test_a_rule_that_is_switched_off_is_still_wrong(setting, text, tables):
    expected = duckdb_alone(text, tables)
    assert not datafusion_is_wrong(text, expected, tables)
    assert datafusion_is_wrong(text, expected, tables, **{setting: "true"})


@pytest.mark.parametrize(
    "text",
    [
        "select x from fours",
        "with recursive r(n) as (select 1 union select n from r) select x from fours, r",
    ],
)
def test_nan_beside_one_other_value_is_read(text, tables):
    expected = duckdb_alone(text, tables)
    assert_same(run(text, tables).table, expected, ordered=False)
    assert datafusion_is_wrong(text, expected, tables)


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


def test_a_counted_series_still_loses_its_projection(monkeypatch):
    text = "select count(*) from range(9) where random() < 2"
    assert rows_of(run(text, {}).table) == [(9,)]
    monkeypatch.setattr("laminar.query.distribution.cutting.corrected_leaf", lambda leaf: leaf)
    with pytest.raises(QueryError, match="number of columns"):
        run(text, {})


def test_input_file_name_is_still_a_path_in_the_object_store(tables):
    text = "select distinct input_file_name() from small"
    path = str(tables["small"] / "0.parquet")
    assert rows_of(run(text, tables).table) == [(path,)] != rows_of(run_uncorrected(text, tables))


def test_the_check_of_an_aggregate_schema_still_fails_valid_queries(tables):
    text = "select count(*) from (select (v <> k) is not true x from wide limit 99) group by x"
    setting = {"execution.skip_physical_aggregate_schema_check": "false"}
    assert datafusion_is_wrong(text, run_uncorrected(text, tables), tables, **setting)


def test_a_construct_that_the_corrections_lack_runs_with_a_note(tables):
    outcome = run("select k from small |> order by k desc |> limit 1", tables)
    assert rows_of(outcome.table) == rows_of(duckdb_alone("select max(k) from small", tables))
    assert outcome.notes == (
        "the query runs without the corrections of DataFusion's known faults: pipe operators",
    )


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
