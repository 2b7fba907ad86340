"""The functions that DataFusion's default catalogue lacks, and those whose types are corrected."""

import re
from pathlib import Path

import datafusion
import pyarrow as pa
import pyarrow.compute as pc
import pytest

from laminar.query.corrections.binding.macros import DEFINITIONS
from laminar.query.engine import SPARK_FUNCTIONS
from tests.query.generated import dialect
from tests.query.generated.binder import engine_with
from tests.query.workers import assert_same, duckdb_alone, rows_of, run

ADDED_FUNCTIONS = {*DEFINITIONS, *SPARK_FUNCTIONS}

# «a¦b» stands for a in Laminar, and for b in DuckDB.
SCALARS = """year(d), quarter(d), month(tz), day(ts), dayofmonth(d), dayofyear(d), weekofyear(d),
    hour(ts), minute(ts), second(ts), date(ts), date_add(d, v), date_add(ts, interval '5 hours'),
    «date_sub(d, 1 + v)¦d - (1 + v)», if(k = 0, -1, 7 % k), «iff¦if»(b, s, 'x'), «iif¦if»(b, 1, 2),
    ceiling(m), mod(v - 1, 1 + 2), sign(m), lcase(s), ucase(s), «startswith¦starts_with»(s, 'a'),
    «endswith¦ends_with»(s, 'b'), «add_months(d, k)¦(d + to_months(k))::date», last_day(ts),
    «next_day(d, 'MO')¦d + (8 - isodow(d))::int», «pmod(v, 3)¦(v % 3 + 3) % 3», sha1(s), hex(s),
    «sha2(s, 256)¦sha256(s)», base64(«s¦encode(s)»), unhex(hex(s)), url_decode(url_encode(s)),
    «unbase64(base64(s))¦encode(s)», «format_string¦printf»('%03d', coalesce(k, 0)),
    «width_bucket(k, 0, 8, 4)¦k // 2 + 1», «crc32('ABC')¦2743272264»,
    «parse_url('http://a.org/' || k, 'PATH')¦'/' || k»"""
AGGREGATES = """count_if(b > 0), countif(a > 1) filter (where d = 1), «every¦bool_and»(a > 0),
    approx_count_distinct(a), max_by(b, a), min_by(a, b + a * 3), arg_max(c, - a),
    arg_min(a, a) filter (where a > 2 or c = 9)"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        f"select {SCALARS} from wide",
        f"select {AGGREGATES} from lookup",
        f"select {AGGREGATES} from lookup group by c > 1",
        "select count_if(c > 1) over (order by a rows 1 preceding) from lookup",
    ],
    ids=["scalars", "total", "groups", "window"],
)
def test_results_equal_duckdb(text, typed_tables):
    laminar_text, duckdb_text = dialect.texts(text)
    outcome = run(laminar_text, typed_tables, workers=2)
    assert_same(outcome.table, duckdb_alone(duckdb_text, typed_tables), ordered=False)
    assert outcome.notes == ()


def test_no_added_function_replaces_one_of_datafusion(tmp_path):
    plain = datafusion.SessionContext()
    built_in = {*plain.udfs(), *plain.udafs(), *plain.udwfs()}
    assert ADDED_FUNCTIONS.isdisjoint(built_in)
    engine, _ = engine_with(tmp_path, {})
    for name in plain.udfs():  # an added function could also take a name with one of its aliases
        assert engine.context.udf(name).name == plain.udf(name).name


def test_every_added_function_is_tested_and_in_the_guide():
    guide = (Path(__file__).parents[2] / "docs" / "guides" / "sql.md").read_text()
    documented = set(re.findall(r"`(\w+)`", guide))
    tested = set(re.findall(r"\w+", SCALARS + AGGREGATES))
    assert ADDED_FUNCTIONS - documented == set()
    assert ADDED_FUNCTIONS - tested == set()


def test_a_column_is_named_after_its_text(typed_tables):
    result = run("select year(d), count(*), max(k) as top from wide group by 1", typed_tables)
    assert result.table.column_names == ["year(d)", "count(*)", "top"]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["year", "hex", "max_by"])
@pytest.mark.parametrize("kind", [pa.int64(), pa.uint64()], ids=str)
def test_a_function_of_the_user_keeps_its_name_and_takes_a_rank(name, kind):
    twice = datafusion.udf(lambda values: pc.add(values, values), [kind], kind, "immutable", name)
    text = f"select {name}(n) from (select row_number() over () as n)"
    assert rows_of(run(text, {}, workers=1, udfs=[twice]).table) == [(2,)]


def test_ranks_counts_and_lengths_are_signed():
    text = """select rank() over (), dense_rank() over (), ntile(2) over (), approx_distinct(1),
        regr_count(1, 1), cardinality([1]), array_ndims([1]), list_position([1], 1)"""
    assert set(run(text, {}, workers=1).table.schema.types) == {pa.int64()}
