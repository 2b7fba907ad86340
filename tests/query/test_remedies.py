"""Invariant: the SQL that an error recommends runs checked, and gives the intended result."""

# ruff: noqa: DTZ001 - local times have no zone

import re
from datetime import date, datetime

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.errors import QueryError
from laminar.query import remedies
from laminar.query.corrections.binding import fields
from tests.query.workers import assert_same, duckdb_alone, run

ROWS = {
    "key": [2, 3, 1],
    "value": [None, 30, 10],
    "other": [7, 7, 8],
    "n": [1, 2, 3],
    "text": ["2026-01-04", "2024-02-29", "1999-12-31"],
    "part": ["01", "a,B", "-"],
    "pattern": [r"\d+", "-..", "9+"],
    "list": [[1, 2], [], [3]],
    "day": [date(2026, 1, 4), date(2021, 1, 1), date(9999, 12, 1)],
    "earlier": [datetime(1900, 1, 31, 23), datetime(2026, 1, 1), datetime(2026, 5, 1)],
    **dict.fromkeys(("ts", "later"), [datetime(2026, 3, 1, 1, 0, 0, 500_000)] * 3),
}

# By function: each recommended expression, and what it must equal in DuckDB.
FUNCTIONS = {
    "datediff": {
        "later::date - earlier::date": "datediff('day', earlier, later)",
        "extract(epoch from later - earlier)": "datediff('ms', earlier, later) / 1000",
    },
    "months_between": {
        "12 * (year(later) - year(earlier)) + month(later) - month(earlier)": (
            "datediff('month', earlier, later)"
        )
    },
    "dateadd": {"day + 3": "date_add(day, 3)", "ts + interval '3 hours'": "ts + to_hours(3)"},
    "dayofweek": {
        "extract(dow from day)": "dayofweek(day)",
        "extract(isodow from day)": "isodow(day)",
    },
    "week": {"weekofyear(day)": "week(day)"},
    "monthname": {"to_char(day, '%B')": "monthname(day)"},
    "dayname": {"to_char(day, '%A')": "dayname(day)"},
    "len": {"length(text)": "len(text)", "array_length(list)": "len(list)"},
    "split": {"string_to_array(text, ',')": "split(text, ',')"},
    "regexp_extract": {"regexp_match(text, pattern)[1]": "regexp_extract(text, pattern)"},
    "isnull": {"value IS NULL": "value isnull", "coalesce(value, other)": "ifnull(value, other)"},
    "variance": {
        name: f"{name}(value)" for name in ("var_samp", "var_pop", "stddev_samp", "stddev_pop")
    },
    "strftime": {"to_char(value, '%Y-%m-%d')": "strftime(ts, '%Y-%m-%d')"},
    "parse_date": {"to_date(text, '%Y-%m-%d')": "text::date"},
    "strptime": {"to_timestamp(text, '%Y-%m-%d')": "strptime(text, '%Y-%m-%d')"},
    "epoch": {"extract(epoch from value)": "epoch(ts)"},
    "unix_timestamp": {"to_unixtime(value)": "floor(epoch(ts))"},
    "getdate": {"now()": "true"},
    "curdate": {"current_date": "true"},
    "list": {"array_agg(value)": "[10, 30, null]"},
    "collect_list": {"array_agg(value) FILTER (WHERE value IS NOT NULL)": "[10, 30]"},
    "collect_set": {"array_agg(DISTINCT value) FILTER (WHERE value IS NOT NULL)": "[10, 30]"},
    "group_concat": {"string_agg(text, ',' ORDER BY key)": "group_concat(text order by key)"},
    "first": {"first_value(value ORDER BY key)": "first(value order by key)"},
    "last": {"last_value(value ORDER BY key)": "last(value order by key)"},
    "quantile": {"percentile_cont(value, 0.5)": "quantile_cont(value, 0.5)"},
    "percentile": {"percentile_cont(value, 0.5)": "20", "approx_percentile_cont(value, 0.5)": "20"},
    "explode": {"unnest(list)": "unnest(list)"},
    "locate": {"position(part IN text)": "instr(text, part)"},
    "regexp_matches": {"regexp_like(text, pattern)": "regexp_matches(text, pattern)"},
    "typeof": {"arrow_typeof(value)": "'Int64'"},
}
WRAPPERS = {
    "variance": "{}(value)",
    **dict.fromkeys(("getdate", "curdate"), "{} > date '2020-01-01'"),
    **dict.fromkeys(("list", "collect_list", "collect_set"), "array_sort({}, 'ASC', 'NULLS LAST')"),
}
TAKING_TIMES = ("strftime", "epoch", "unix_timestamp")

# Paragraphs of four lines: a refused query, a part of its remedy, the query that follows the
# remedy, and the intended result as a query for DuckDB, where "same" is the refused query.
CONSTRUCTS = r"""
select text like any ('20%', '%9') from t
join the patterns with OR
select text like '20%' or text like '%9' from t
values (true), (true), (false)

select cast(list as int array) from t
write type[]
select cast(list as int[]) from t
same

select n from t tablesample (50 percent) repeatable (1)
filter by md5() of a key
select n from t where md5(n::text) < 'd'
values (1), (2)

select n from t cluster by n limit 1
use ORDER BY, or out with sort_by
select n from t order by n limit 1
values (1)

select n from t start with n = 2 connect by n = 1 + prior n
use WITH RECURSIVE
with recursive r as (select 2 m union all select n from t, r where n = m + 1) select * from r
values (2), (3)

select cast(ts as text format 'YYYY') from t
use to_char, to_date or to_timestamp
select to_char(ts, '%Y') from t
select '2026' from t

select date '2026-01-01' + interval '1-2' year to month
write it like interval '1 year 2 months'
select date '2026-01-01' + interval '1 year 2 months'
select date '2027-03-01'

select n, x from t lateral view explode(list) u as x
use CROSS JOIN unnest(list)
select n, x from t cross join unnest(list) u(x)
values (1, 1), (1, 2), (3, 3)

select n from t order by n limit 1 by other
use QUALIFY row_number() OVER (PARTITION BY …) <= n
select n from t qualify row_number() over (partition by other order by n) <= 1
values (1), (3)

select * ilike 'k%' from t
list the columns
select key from t
same

select percentile_cont(0.5)(n) from t
put all arguments in one list
select percentile_cont(n, 0.5) from t
values (2)

select n from t prewhere n > 2
use WHERE
select n from t where n > 2
values (3)

select n from t order by n fetch first 40 percent rows only
use QUALIFY row_number() OVER (…) <= ceil(count(*) OVER () * n / 100.0)
select n from t qualify row_number() over (order by n) <= ceil(count(*) over () * 40 / 100.0)
values (1), (2)

select n from t order by other fetch first 1 rows with ties
use QUALIFY rank()
select n from t qualify rank() over (order by other) <= 1
values (1), (2)

select top 1 n from t order by n
use LIMIT
select n from t order by n limit 1
values (1)

select n, key from t order by n with fill from 3 to 5
join with generate_series
select i, key from generate_series(3, 4) s(i) left join t on i = n
values (3, 1), (4, null)

select * from unnest([7, 5]) with ordinality
use row_number()
select x, row_number() over () from unnest([7, 5]) u(x)
same

select t.n, u.n from t asof join t u on t.n > u.n
use a LATERAL subquery with ORDER BY and LIMIT 1
select n, m from t, lateral (select u.n m from t u where t.n > u.n order by m desc limit 1)
same

select part collate nocase = 'a,b' from t
compare or sort by lower(text)
select lower(part) = 'a,b' from t
same

select convert(n, text) from t
use CAST(value AS type)
select cast(n as text) from t
values ('1'), ('2'), ('3')

select n in unnest(list) from t
use value = ANY(list)
select n = any(list) from t
select list_contains(list, n) from t

select r:x from (select {'x': 1} r)
read the field of a struct as value.field
select r.x from (select {'x': 1} r)
values (1)

select * from t match_recognize (order by n pattern (up) define up as key > prev(key))
use lag and lead, or map_partitions
select n from t qualify key > lag(key) over (order by n)
values (2)

select * from (select other, n from t) pivot (sum(n) for other in (7, 8))
write sum(value) FILTER (WHERE key = 'a') AS a for each column
select sum(n) filter (where other = 7), sum(n) filter (where other = 8) from t
same

select k, v from t unpivot (v for k in (n, value))
select unnest(['a', 'b']) and unnest([a, b]) side by side, then filter out nulls
select * from (select unnest(['n', 'value']), unnest([n, value]) v from t) where v is not null
same

select text rlike '^2' from t
use regexp_like(text, pattern)
select regexp_like(text, '^2') from t
values (true), (true), (false)

select group_concat(other separator ',') from t where n < 3
use string_agg(text, ',')
select string_agg(other::text, ',') from t where n < 3
values ('7,7')

select sum(n) over (order by n rows between 1 preceding and 1 following exclude current row) from t
a frame has no EXCLUDE: subtract the row, or combine two frames
select sum(n) over (order by n rows between 1 preceding and 1 following) - n from t
same

with c as materialized (select 1) select * from c
remove MATERIALIZED, or use CREATE TABLE … AS in a context
with c as (select 1) select * from c
same

select n from t order by n limit (select min(n) from t)
write a number, or use QUALIFY row_number()
select n from t qualify row_number() over (order by n) <= (select min(n) from t)
same

select ts + 1 from t
add an interval to a timestamp, or cast it to a date
select ts + interval '1 day', ts::date + 1 from t
select ts + to_days(1), date '2026-03-02' from t

select year(ts) y from t |> where y > 1
write each step as a CTE or a subquery
select * from (select year(ts) y from t) where y > 1
select 2026 from t

select key, n from t order by all limit 1
ORDER BY ALL is not supported: list the columns, or their positions
select key, n from t order by 1, 2 limit 1
same

select (day + interval (n) day)::date, ts + interval (n) hour from t
write day + n for days, or (n || ' hours')::interval
select day + n, ts + (n || ' hours')::interval from t
same

select -7 div 2
write /, which truncates integers
select -7 / 2
values (-3)

select text::datetime from t
use BOOLEAN, INT, BIGINT, DOUBLE, DECIMAL(p, s), VARCHAR, BYTEA, DATE, TIME, TIMESTAMP or INTERVAL
select text::timestamp from t
same

select lag(key, n - n + other - 6) over (order by n) from t where other = 7
pass a constant as this argument
select lag(key, 1) over (order by n) from t where other = 7
same

select max_by(n, value) over () from t
first_value(value) OVER (… ORDER BY key DESC NULLS LAST)
select first_value(n) over (order by value desc nulls last) from t
same

select min_by(n, value) over () from t
first_value(value) OVER (… ORDER BY key)
select first_value(n) over (order by value) from t
same

select date(20260105)
to_date(n::text, '%Y%m%d'), or from_unixtime(n)
select to_date(20260105::text, '%Y%m%d'), from_unixtime(86400)
select date '2026-01-05', timestamp '1970-01-02'

select count(distinct *) from (select other from t)
count the rows of SELECT DISTINCT *
select count(*) from (select distinct * from (select other from t))
values (2)

select first_value(value, n > 0 order by n) from t
first_value(value) IGNORE NULLS
select first_value(value order by n) ignore nulls from t
values (30)

select count(u.*) from t left join t u on t.n = u.n + 1
count its key
select count(u.n) from t left join t u on t.n = u.n + 1
values (2)

select other, count(*) from t group by other with totals
use GROUPING SETS
select other, count(*) from t group by grouping sets (other, ())
values (7, 2), (8, 1), (null, 3)

select m from t outer apply (select n m where n > 2)
[LEFT] JOIN LATERAL
select m from t left join lateral (select n m where n > 2) on true
values (null), (null), (3)

select lag(n, 1, 0.5) over (order by n) from t
cast the first argument to DOUBLE
select lag(n::double, 1, 0.5) over (order by n) from t
values (0.5), (1), (2)

select to_char(ts, 'YYYY-MM-DD HH24:MI:SS') from t
%Y-%m-%d %H:%M:%S
select to_char(ts, '%Y-%m-%d %H:%M:%S') from t
select '2026-03-01 01:00:00' from t

select to_char(1.5, '9.99')
use format_string
select format_string('%.2f', 1.5)
values ('1.50')

select to_timestamp('31.12.9999', '%d.%m.%Y')
use to_date, or cast the text to TIMESTAMP
select to_date('31.12.9999', '%d.%m.%Y'), '9999-12-31'::timestamp
select date '9999-12-31', timestamp '9999-12-31'

select regexp_replace('a', '(a)', '$10')
write $$ for a dollar sign, and ${1} for a group
select regexp_replace('a', '(a)', '$$10'), regexp_replace('a', '(a)', '${1}0')
values ('$10', 'a0')

select n * 9223372036854775807 from t
DECIMAL(38, 0)
select n::decimal(38, 0) * 9223372036854775807 from t
select n::hugeint * 9223372036854775807 from t
"""
CASES = [paragraph.splitlines() for paragraph in CONSTRUCTS.strip().split("\n\n")]

NAMING_NO_QUERY = re.compile(r"\b(out|inputs?|udfs|CREATE TABLE name|its result)\b")
"""Matches the remedies that are an option or a statement, which have tests of their own."""
UNPARSED = ("exclude", "json_path", "value_table_mode")
"""The fields that the parser fills only for other dialects."""


@pytest.fixture(scope="module")
def inputs(tmp_path_factory):
    folder = tmp_path_factory.mktemp("remedies")
    pq.write_table(pa.table(ROWS), folder / "0.parquet")
    return {"t": folder}


def assert_checked_result(text, intended, inputs):
    outcome = run(text, inputs, workers=1)
    assert_same(outcome.table, duckdb_alone(intended, inputs), ordered=False)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "expressions"), FUNCTIONS.items(), ids=FUNCTIONS)
def test_the_replacement_of_a_function_has_its_result(name, expressions, inputs):
    with pytest.raises(QueryError) as raised:
        run(f"select {name}(1)", {})
    assert all(expression in str(raised.value) for expression in expressions)
    items = ", ".join(map(WRAPPERS.get(name, "{}").format, expressions))
    source = "(select ts as value from t)" if name in TAKING_TIMES else "t"
    intended = f"select distinct {', '.join(expressions.values())} from t"
    assert_checked_result(f"select distinct {items} from {source}", intended, inputs)


@pytest.mark.slow
@pytest.mark.parametrize("case", CASES, ids=lambda case: case[1])
def test_the_replacement_of_a_construct_has_its_result(case, inputs):
    refused, remedy, text, intended = case
    with pytest.raises(QueryError, match=re.escape(remedy)):
        run(refused, inputs, workers=1)
    assert_checked_result(text, refused if intended == "same" else intended, inputs)


def test_every_listed_remedy_has_a_case():
    assert {names.split()[0] for names in remedies._FUNCTION_REMEDIES} == FUNCTIONS.keys()
    refusals = fields._REFUSED_FIELDS | fields._REFUSED_VARIANTS
    listed = [remedy for field, (_, remedy) in refusals.items() if field not in UNPARSED]
    listed += remedies._ERROR_REMEDIES.values()
    tested = tuple(case[1] for case in CASES)
    untested = [remedy for remedy in listed if not remedy.endswith(tested)]
    assert [remedy for remedy in untested if not NAMING_NO_QUERY.search(remedy)] == []
