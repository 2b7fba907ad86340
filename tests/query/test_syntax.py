"""Invariant: every field of the syntax tree is honoured or refused, in few words with a remedy."""

from unittest.mock import patch

import pytest

from laminar.errors import QueryError
from laminar.query.corrections.binding import fields, syntax
from laminar.query.corrections.faults import UncheckedError
from tests.query.generated import dialect
from tests.query.generated.binder import bound_script, engine_with
from tests.query.generated.queries import query
from tests.query.workers import assert_same, duckdb_alone, rows_of, run

RARE_FORMS = [
    "select * except (k, v) replace (1 as m) from wide tablesample bernoulli (5 rows)",
    "select * exclude (k) from (wide cross join lookup) fetch first 2 rows only",
    "select trim(leading 'a' from s), trim(s, 'b'), overlay(s placing 'x' from 1 for 2) from wide",
    "select position('a' in s), s like 'a' escape '#', l[1:2:1], map {'a': k} from wide",
    "select interval '1' day, ts at time zone 'UTC', r::struct<x int, y text> from wide",
    "select lag(k) ignore nulls over (w order by k) from wide window w as (partition by v)",
    "select percentile_cont(0.5) within group (order by k) from wide, unnest(l)",
    "select substr(str => s, start_pos => 2), substring(s, 1, 2), k > all (select 1) from wide",
    "with recursive r(n) as (select 1 union select n from r) select * from r, (values (1))",
    "select struct(k as x), sum(k) over (rows between 1 preceding and 1 following) from wide",
]
PIPE_FIELDS = {"pipe_operators", "exprs", "full_table_exprs", "group_by_expr", "queries"}


def generated_queries():
    """Return generated queries that need no views or renamed tables, the shortest first."""
    texts = []
    for seed in range(300):
        text, *_, renamed_tables = query(seed)
        if not renamed_tables and ";" not in text:
            texts.append(text)
    return sorted(texts, key=len)


@pytest.mark.slow
def test_removing_an_honoured_field_changes_the_bound_query(typed_tables, tmp_path):
    engine, tables = engine_with(tmp_path, typed_tables)

    def bind_to_sql(tree):
        with patch.object(syntax, "parse_statement", lambda _: ("Query", tree)):
            return bound_script([""], engine, tables)

    unproven = set(fields.HONOURED - PIPE_FIELDS)
    for text in [*RARE_FORMS, 'select "X" from (select 1 as "X")', *generated_queries()]:
        _, tree = syntax.parse_statement(text)
        for node in list(syntax.nodes(tree, fields.WITHOUT_EFFECT)):
            for field in sorted(unproven & node.keys()):
                value = node[field]
                if value is None or value == []:
                    continue
                before = bind_to_sql(tree)
                node[field] = not value if isinstance(value, bool) else None
                try:
                    is_needed = bind_to_sql(tree) != before
                except (QueryError, UncheckedError, TypeError, ValueError, AttributeError):
                    is_needed = True
                node[field] = value
                if is_needed:
                    unproven.remove(field)
    assert unproven == set()


def test_a_field_of_a_later_parser_is_refused_in_every_node():
    for text in RARE_FORMS:
        kind, tree = syntax.parse_statement(f"create view v(a) as {text}")
        for node in [tree, *syntax.nodes(tree["query"], fields.WITHOUT_EFFECT)]:
            with patch.dict(node, new_clause=True), pytest.raises(QueryError, match="NEW CLAUSE"):
                fields.check_statement(kind, tree)


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        "select /*+ broadcast(t) */ max(a) from lookup with (nolock) for update",
        "with t as (select a from lookup distribute by a) select max(a) from t",
        "from lookup select pg_catalog.max(public.lookup.a::varchar(9)::int)",
        "create view v as select 1; create or alter view public.v as select 4; select * from v",
        "create or replace view lookup as select 4; select * from public.lookup",
        (
            "create materialized view v as select random() as r from range(4); "
            "select count(*) from v join v again using (r)"
        ),
    ],
)
def test_an_accepted_modifier_is_applied_or_has_no_effect(text, typed_tables):
    assert rows_of(run(text, typed_tables, workers=1).table) == [(4,)]


NEW_YEAR = "timestamp '2026-01-01'"
VIEW = "as select max(a) as n from lookup; select n from v"
IGNORED = {
    "select max(a) from lookup with (index(i), nolock, index = j, forceseek)": None,
    "select max(a) from (select a from lookup settings max_threads = 2)": "SETTINGS is ignored",
    "select max(a) from lookup settings max_block_size = 9, use_query_cache = 1": "is ignored",
    "select max(a) from lookup format json": "FORMAT is ignored",
    "select max(a) as n from lookup order by n interpolate": None,
    "select a from lookup where a > 0 order by a desc limit 3 fetch first row only": None,
    "select safe.max(a) from lookup": "SAFE is ignored",
    "select distinct first_value(distinct a) over (order by a desc nulls last) from lookup": None,
    "select first_value(x, true order by n) from (values (1, null), (2, 4)) t(n, x)": None,
    "with c as (select 1) from lookup select max(a)": None,
    "with c as (select 1) from lookup select max(a) except all select 5": None,
    "select safe.abs(-4)": "SAFE is ignored",
    (
        "with recursive r as (select 1 as n union all by name select 1 as n from r where false) "
        "select 4 * count(*) from r"
    ): "one task",
    f"create view v (n comment 'key') {VIEW}": None,
    f"create view v (n options(description = 'key')) {VIEW}": None,
    f"create view v options(description = 'keys') {VIEW}": None,
    f"create view v with (check_option = local) cluster by (n) {VIEW}": None,
    f"create view v to other {VIEW}": "TO is ignored",
    f"create view staging.v {VIEW}": "the view is named v",
    f"select 4 where to_timestamp(1767225600, '%s') = {NEW_YEAR}": None,
    f"select 4 where to_timestamp_millis(1767225600000, '%s%3f') = {NEW_YEAR}": None,
    f"select 4 where to_char({NEW_YEAR}, 'n/a') = 'n/a'": "has no field",
    f"select max(a) from lookup where to_char({NEW_YEAR}, if(a = 4, 'none', '%Y')) = 'none'": None,
    f"select 4 where to_char({NEW_YEAR}, '--') = '--'": "has no field",
    "select 4 where to_char(null, 'YYYY') is null": None,
}


@pytest.mark.slow
@pytest.mark.parametrize(("text", "note"), IGNORED.items())
def test_a_clause_that_cannot_change_the_result_is_accepted(text, note, typed_tables):
    outcome = run(text, typed_tables, workers=1)
    assert rows_of(outcome.table) == [(4,)]
    assert [note in given for given in outcome.notes] == ([True] if note else [])


REFUSALS = {
    "select * from wide pivot (sum(v) for k in (1))": r"PIVOT is not supported: write sum\(",
    "pivot wide on k using sum(v)": r"PIVOT is not supported: write sum\(",
    "select * from wide unpivot (x for y in (k, v))": "UNPIVOT .*unnest",
    "select top 2 k from wide": "TOP .*use LIMIT",
    "select k into other from wide": "CREATE TABLE",
    "select k from wide settings max_result_rows = 1": "SETTINGS .*remove it",
    "select k from (select k from wide settings max_threads = 1, limit = 1)": "SETTINGS limit",
    "select k from wide settings transform_null_in = 1": "transform_null_in .*remove it",
    "select k from wide settings max_threads = 1, join_use_nulls = 0": "SETTINGS join_use_nulls",
    "select k from wide with (version = 3)": "choose them in the input",
    "select k from wide order by k with fill interpolate": "generate_series",
    "select k from wide order by all": "ORDER BY ALL .*list the columns",
    "select k from wide limit 2 fetch first 3 rows only": "remove one",
    "select k from wide cross apply (select 1)": "CROSS APPLY .*LATERAL",
    "select s collate de from wide": "COLLATE .*lower",
    "select s rlike 'a' from wide": "regexp_like",
    "select s is normalized from wide": "Python function",
    "select k div 2 from wide": "write /",
    "select s::json from wide": "use BOOLEAN",
    "select interval k day from wide": r"write day \+ n",
    "select round(2)(f) from wide": "one list",
    "select other.sum(k) from wide": r"write sum\(",
    "select count(distinct *) from wide": r"SELECT DISTINCT \*",
    "select array_agg(k order by k limit 1) from wide": "LIMIT within array_agg",
    "select first_value(k, k > 1) over () from wide": "IGNORE NULLS",
    "create or replace view staging.wide as select 1; select * from wide": "such as staging_wide",
    "create view a.v as select 1; create or replace view b.v as select 2; select 1": "such as b_v",
    "create materialized view s.m as select 1; select * from s.m": "in FROM: write m",
    "create view v (s collate de) as select 'a'; select 1": "COLUMN OPTIONS .*remove it",
    "with recursive r as (select 1 a, 2 b union by name select b, a from r) select * from r": (
        "list the columns in one order"
    ),
    "select datediff('day', d, d) from wide": "column 8: .*dialects disagree.*later::date -",
    "select datediff(day, d, d) from wide": "dialects disagree",
    "select year(d), dayofweek(d) from wide": "column 17: .*dialects disagree.*isodow",
    "select year(d), nope from wide": "column 17: no column named nope",
    "select year(d), k from wide group by 1": '"k" must appear in GROUP BY',
    "select date(20260105)": "write to_date",
    "select year(d, 1) from wide": "year takes one argument",
    "select max_by(k, v) over () from wide": "use first_value",
    "select century(d) from wide": "'century': use one of DataFusion's functions",
    "select coalese(k, 1) from wide": "misspelling of coalesce",
    "select rank() from wide": "requires OVER",
    "select to_char(d, 'YYYY-MM') from wide": "'YYYY-MM': write a strftime pattern",
    "select date_format(ts, 'yyyy' || '-MM') from wide": "write a strftime pattern",
    "select to_char(d, s || ' HH24') from wide": "has no field: write a strftime pattern",
    "select to_char(d, s) from wide": "has no field: write a strftime pattern",
    "select to_char(ts, '%H:%i') from wide": "write a strftime pattern",
    "select to_char(ts - ts, '%H') from wide": "use extract",
    "select to_char(m, '999D9') from wide": "use format_string",
    "select to_date(s, 'YYYYMMDD') from wide": "write a strftime pattern",
    "select to_timestamp(20260105, '%Y%m%d')": "cast it to text",
    "select to_timestamp_millis(1767225600, '%s')": "cast it to text",
    "select to_timestamp(20260105, '%Y-%m-%d', '%Y%m%d')": "cast it to text",
    "select to_char(ts, 'FMDDth') from wide": "write a strftime pattern",
    **{
        f"select to_char(ts, '{pattern}') from wide": "write a strftime pattern"
        for pattern in ("YYYY_MM_DD", "YYYYMMDD_HH24MISS", "MM月dd日", "DDMONRR", "RRRR", "YEAR")
    },
    "select to_char(d, if(k > 0, 'YYYY_MM', 'RRRR')) from wide": "has no field",
    "select from_unixtime(k, 'yyyy') from wide": "takes a time zone",
}


@pytest.mark.slow
@pytest.mark.parametrize(("text", "message"), REFUSALS.items())
def test_a_refusal_is_short_and_names_a_remedy(text, message, typed_tables):
    with pytest.raises(QueryError, match=message) as raised:
        run(text, typed_tables, workers=1)
    assert len(str(raised.value)) < 300
    assert not any(part in str(raised.value) for part in ("{", "Did you mean"))


SPELLINGS = [
    "select a, b, count_if(c > 0) from lookup group by grouping sets («a, b¦(a), (b)»)",
    "select c from lookup group by c, GROUPING /* ( */ SETS («mod(a, 2)¦(a % 2)», (a, b), ())",
    "select 'grouping sets (a)' from lookup group by grouping sets («[a, b][1]¦(a)» -- , )\n)",
    "create view v as select a from lookup group by grouping sets («a¦(a)»); select * from v",
    "with c «¦as» (select 1), d (x) «¦as» (select 2) select x, abs((select 3)) from c, d",
    "select «percentile_cont(percentile => 0.25, expr => a)¦quantile_cont(a, 0.25)» from lookup",
    "select lag(«offset => 2, expr => b¦b, 2») over (order by a) from lookup",
    "select a from lookup l where exists (select «¦1» from lookup where a > l.a)",
]


@pytest.mark.slow
@pytest.mark.parametrize("text", SPELLINGS)
def test_another_spelling_is_checked(text, typed_tables):
    ours, theirs = dialect.texts(text)
    outcome = run(ours, typed_tables, workers=1)
    assert outcome.notes == ()
    assert_same(outcome.table, duckdb_alone(theirs, typed_tables), ordered=False)


def test_an_error_after_bare_grouping_sets_has_the_position_in_the_text(typed_tables):
    text = "select 1 from wide group by grouping sets (k, v) having year(1, 2) > 0"
    with pytest.raises(QueryError, match=f"column {text.index('year') + 1}: year takes"):
        run(text, typed_tables)
