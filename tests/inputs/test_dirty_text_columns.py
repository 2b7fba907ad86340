"""A column that is dirty only in skipped files is text, with a note, if the job uses it so."""

from itertools import permutations

import pyarrow as pa
import pytest

import laminar
from laminar.compute.function import Query
from laminar.errors import ConfigError
from tests.io.read.generated import read_as_job

pytest.importorskip("datafusion", reason="NOT TESTED: pip install datafusion")

from tests.query.workers import rows_of, run

FILES = {
    2025: ["1,A1,unknown,never,A1"],
    2026: ["3,1.10,9,25/01/2026,007", "4,1.1,10,03/02/2026,7", "5,12,10,03/02/2026,7"],
}


@pytest.fixture
def folder(tmp_path):
    for year, lines in FILES.items():
        (tmp_path / f"year={year}").mkdir()
        text = "\n".join(["id,code,amount,day,padded", *lines])
        (tmp_path / f"year={year}/a.csv").write_text(text)
    return tmp_path


def text_columns(notes):
    """The columns that a note calls text, with the remedy."""
    notes = [note for note in notes if " is text" in note and "`CsvOptions.types`" in note]
    return [note.split("column '")[1].split("'")[0] for note in notes]


QUERIES = [
    ("id, amount", "code = '1.10'", [(3, 9)], ["code"]),
    ("id", "t.code in ('1.1', 'A1')", [(4,)], ["code"]),
    ("code || 'x'", "id = 5", [("12x",)], ["code"]),
    ("concat(code, 'x'), cast(code as text)", "id = 3", [("1.10x", "1.10")], ["code"]),
    ("max(amount)", "code like '1.1%'", [(10,)], ["code"]),
    ("max(cast(nullif(amount, 'unknown') as int))", "true", [(10,)], ["amount"]),
    ("max(amount::int)", "amount <> 'unknown'", [(10,)], ["amount"]),
    ("count(*)", "trim(amount) <> ''", [(3,)], ["amount"]),
    ("sum(amount)", "amount = '10' and code <> '1.10'", [(20,)], ["code"]),
    ("id", "day = '2026-01-25'", [(3,)], []),
    ("padded", "id = 3", [("007",)], []),
    ("id", "day = '20260125'", [(3,)], []),
    ("max(amount)", "(id > 0 or amount > null::text)", [(10,)], []),
    ("count(*), max(amount)", "day <> 'never'", [(3, 10)], ["day"]),
    ("id", "code in (select '1.10')", [(3,)], ["code"]),
    ("id", "code not in (select column1 from (values ('1.10'), ('A')))", [(4,), (5,)], ["code"]),
    ("id", "code = any(['1.10'])", [(3,)], ["code"]),
    ("id", "array_has(['1.10'], code)", [(3,)], ["code"]),
    ("id", "(code, year) in (('1.10', 2026))", [(3,)], ["code"]),
    ("id", "code = trim(' 1.10')", [(3,)], ["code"]),
    ("id", "case code when '1.10' then true end", [(3,)], ["code"]),
    ("id", "coalesce(code, code) = '1.10'", [(3,)], ["code"]),
    ("id", "substring(code from 3) = '10' and position('.' in code) = 2", [(3,)], ["code"]),
    ("id", "code ~ '0$' and code similar to '1%'", [(3,)], ["code"]),
    ("string_agg(code, ' ' order by id)", "true", [("1.10 1.1 12",)], ["code"]),
    ("'max: ' || max(amount)", "amount > '5'", [("max: 10",)], []),
    ("case when id < 4 then code else 'n/a' end", "id = 3", [("1.10",)], ["code"]),
    ("nth_value(code, 1) over (order by id) || ''", "id = 3", [("1.10",)], ["code"]),
    ("array_to_string(array_agg(amount order by amount), ' ')", "id < 5", [("9 10",)], []),
    ("lag(code, 1, '1.0') over (order by id), amount + 1", "id = 3", [("1.0", 10)], ["code"]),
    ("lag(amount) over (order by padded) + 0", "id = 3", [(None,)], []),
    ("lag(amount, 1) over (order by padded)", "id = 3", [(None,)], []),
    ("max(amount), max(find_in_set(code, '1.10,2'))", "true", [(10, 1)], ["code"]),
    ("sum(amount), count(sha512(code))", "true", [(29, 3)], ["code"]),
    ("count(code || 'x')", "code <> 1", [(3,)], []),
    ("count(*)", "amount <> 'unknown' and amount > 9.5", [(2,)], ["amount"]),
    ("count(code || 'x')", "code <> id - 2", [(3,)], []),
    ("max(case when id > 0 then amount else 0 end)", "amount <> '0'", [(10,)], []),
    ("format_string('%03d', amount)", "id = 3", [("009",)], []),
    ("string_agg(code, ' ' order by amount, id)", "true", [("1.10 1.1 12",)], ["code"]),
    ("first_value(code order by amount) || ''", "true", [("1.10",)], ["code"]),
    ("arrow_cast(code, 'Utf8')", "id = 3", [("1.10",)], ["code"]),
    ("case when amount > 9 then 'many' end", "id = 4", [("many",)], []),
]


@pytest.mark.slow
@pytest.mark.parametrize(("columns", "condition", "rows", "texts"), QUERIES)
def test_a_query_gets_text_where_it_uses_text(folder, columns, condition, rows, texts):
    text = f"select {columns} from t where year = 2026 and {condition}"
    outcome = run(text, {"t": folder}, workers=1)
    assert sorted(rows_of(outcome.table)) == rows
    assert text_columns(outcome.notes) == texts


def test_a_column_that_is_compared_with_a_text_parameter_is_text(folder):
    text = "select id from t where year = 2026 and code = $code"
    assert rows_of(run(text, {"t": folder}, workers=1, params={"code": "1.10"}).table) == [(3,)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("query", "values"),
    [
        ("select id from (select id, code as c from new) where c = '1.10'", [3]),
        ("select id from new join names using (code)", [3]),
        ("select id from new join names on new.code >= names.code and new.code < '1.2'", [3]),
        ("select code from new where id = 3 union all select 'A'", ["1.10", "A"]),
        ("select id from new where amount > 9 and lower(null) in (select amount from new)", []),
        ("select code from new intersect select code from names", ["1.10"]),
        ("select 'max: ' || amount from (select max(amount) as amount from new)", ["max: 10"]),
        ("select max(amount) from new, (select 'a' as amount2) where amount2 like 'a'", [10]),
    ],
)
def test_a_use_is_followed_through_other_relations(folder, query, values):
    names = "names (code) as (values ('1.10'), ('A'))"
    text = f"with new as (select * from t where year = 2026), {names} {query}"
    assert sorted(run(text, {"t": folder}, workers=1).table[0].to_pylist()) == values


def write_years(folder, header, lines_by_year):
    for year, lines in lines_by_year.items():
        (folder / f"year={year}").mkdir()
        (folder / f"year={year}/a.csv").write_text(f"{header}\n{lines}\n")
    return {"t": folder}


@pytest.mark.slow
@pytest.mark.parametrize("years", list(permutations([2024, 2025, 2026])))
def test_text_in_a_sample_file_is_not_a_use_as_text(tmp_path, years):
    lines = ["9,10,1\n10,9,100", "x,1,x", "1,pending,1"]
    inputs = write_years(tmp_path, "a,b,v", dict(zip(years, lines, strict=True)))
    outcome = run(f"select sum(v) from t where year = {years[0]} and a < b", inputs, workers=1)
    assert (rows_of(outcome.table), text_columns(outcome.notes)) == ([(1,)], [])


@pytest.mark.slow
def test_a_column_stays_text_beside_several_that_must_be_numbers(tmp_path):
    inputs = write_years(tmp_path, "code,n,m", {2025: "x,x,x", 2026: "1.10,9,1\n1.1,10,2"})
    condition = "year = 2026 and n <> '5' and m <> '5' and code = '1.10'"
    outcome = run(f"select sum(n), sum(m) from t where {condition}", inputs, workers=1)
    assert rows_of(outcome.table) == [(9, 1)]


def test_a_number_that_is_cast_to_a_date_is_text(tmp_path):
    inputs = write_years(tmp_path, "day", {2025: "never", 2026: "20260105"})
    text = "select cast(cast(day as date) as text) from t where year = 2026"
    assert rows_of(run(text, inputs, workers=1).table) == [("2026-01-05",)]


@pytest.mark.sampled
@pytest.mark.slow
@pytest.mark.parametrize(
    "placing",
    [
        {"by": "code"},
        {"by": {"t": "code"}, "broadcast": ["u"]},
        {"by": {"t": "id"}, "broadcast": ["u"]},
    ],
)
def test_a_function_gets_text_where_another_input_has_text(folder, placing):
    def join(t, u):
        return t.read_all().join(u.read_all(), "code", join_type="inner").select(["id"])

    inputs = {"t": folder, "u": pa.table({"code": ["1.10", "A"]})}
    result = laminar.map_partitions(join, inputs, where={"t": "year = 2026"}, workers=1, **placing)
    assert rows_of(result.read_all()) == [(3,)]


@pytest.mark.slow
@pytest.mark.parametrize(("key", "count"), [("code", 1), ("amount", 5)])
def test_keys_follow_a_broadcast_column_only_in_a_join_with_it(folder, key, count):
    other = folder if key == "code" else pa.table({"amount": [9, 10, 10], "year": [2026] * 3})
    inputs = {"t": folder, "v": other, "u": pa.table({key: ["1.10"]})}
    last = "join u using (code)" if key == "code" else ", u"
    query = Query(f"select count(*) from t join v using ({key}) {last}")
    placing = {"by": {"t": key, "v": key}, "broadcast": ["u"], "partitions": 1, "workers": 1}
    where = dict.fromkeys("tv", "year = 2026")
    result = laminar.map_partitions(query, inputs, where=where, **placing)
    assert rows_of(result.read_all()) == [(count,)]


@pytest.fixture(scope="module")
def context():
    with laminar.Context(workers=1) as opened:
        yield opened


@pytest.mark.sampled
@pytest.mark.slow
@pytest.mark.parametrize(
    ("query", "condition", "value"),
    [
        ("select id from t where t.code = '1.10' and amount <> '7' and amount > 5", "true", 3),
        ("select 'n=' || amount from t where id = 3", "amount > 5", "n=9"),
        ("select 'max: ' || amount from (select max(amount) amount from t)", "true", "max: 10"),
        ("select max(t.amount) from t, u where u.amount = 'a'", "true", 10),
        ("select max(x.amount) from t as x, u where x.amount like '1%'", "true", "10"),
        ("select count(*) from t join u using (amount)", "true", 0),
        ("select count(*) from t natural join u", "true", 0),
        ("select max(amount) as amount from t group by year having amount = '10'", "true", 10),
        ("with t as (select max(amount) amount from t) select t.amount || '' from t", "true", "10"),
        ("select count(*) from t join t as b using (amount), u where t.amount > 9", "true", 4),
        ("select count(code) as code from t where code = '1.10'", "true", 1),
        ("select count(*) code from t group by id having bool_or(code = '1.10')", "true", 1),
        ("select max(amount) from t where exists (from u as t where t.amount = 'a')", "true", 10),
        ("select id from (select id, code as c from t) where c = '1.10'", "true", 3),
        ("select id from t, (values ('1.10'), (null)) v (c) where code = c", "true", 3),
        ("select id from t where code in (select '1.10')", "true", 3),
        ("select id from t where code = (select '1.10')", "true", 3),
        ("select id from t where code = any(['1.10'])", "true", 3),
        ("select id from t where list_contains(['1.10'], code)", "true", 3),
        ("select id from t where code = substr('v1.10', 2) or code = '1.1x'[1:4]", "true", 3),
        ("select count(*) from t where amount = (select max(amount) from u)", "true", 0),
        ("select count(*) from t where code.concat('x') = '1.10x'", "true", 1),
        ("select format('v{}', code) || printf('%03d', amount) from t", "id = 3", "v1.10009"),
        ("select c || '' from (select arg_min(code, id) c from t)", "true", "1.10"),
        ("select count(*) from t unpivot (v for m in (id, year)) where code = '1.10'", "true", 2),
        ("select id from (select columns('id|code') from t) where code = '1.10'", "true", 3),
        ("select id from t where main.t.code = '1.10'", "true", 3),
        (
            "select \"1.10\" from (pivot t on code in ('1.10') using max(id) group by year)",
            "true",
            3,
        ),
        ("select count(distinct concat(*columns('code|year'))) + max(amount) from t", "true", 13),
        ("select lag(code, 1, 'none') over () from t", "id = 3", "none"),
        ("select id from t where code = string_split('v1.10', 'v')[2]", "true", 3),
        ("select sum(amount)::int from t", "split_part(code, '.', 2) = '10'", 9),
        ("select max(amount) from t", "substr(code, 1, 2) = '1.' and amount > 5", 10),
        ("select count(*) from t where columns(['code']) = '1.10'", "true", 1),
        ("select format('{}-{:03d}', code, amount) from t", "id = 3", "1.10-009"),
        ("select printf('%d%%%s', amount, code) from t", "id = 3", "9%1.10"),
        ("select id from t, (select unnest(['1.10'])) m (c) where code = c", "true", 3),
        ("select max(amount) from t", "position('.' in code) > 0", 10),
        (
            """with recursive r (c) as (select '1.10' union select id::text from t, r
            where code = r.c) select count(*) from r""",
            "true",
            2,
        ),
        ("select count(code || 'x') from t where code <> 1", "true", 3),
        ("select sum(amount)::int from t", "amount <> '0' and code = '1.10'", 9),
        ("select sum(amount)::int from t", "amount <> '0' and code like '1.1%'", 19),
        ("select count(amount || ' EUR') from t", "amount > 9.5", 2),
        ("select count(amount::text) from t", "amount between 9.5 and 200.0", 2),
        ("select string_agg(code, ',') over () from t", "id = 3", "1.10"),
        ("select count(code || 'x') from t", "code <> 1", 3),
        ("select count(*) from t where code <> 1", "code <> '5'", 3),
        ("select count(code || 'x') from t where code <> 1.0", "true", 3),
        ("select count(code || 'x') from t where code <> id - 2", "true", 3),
        ("select max(amount) from t where code <> 5", "code in ('1.1', 'A1')", 10),
        ("select max(amount) from t", "code between '1.1' and '1.9Z'", 10),
        ("select count(*) from t where day >= '2026-01'", "true", 1),
        ("select count(*) from t where day >= '2026'", "true", 1),
        ("select max(amount) from t", "day between '0' and '3'", 10),
        ("select count(*) from t where code = padded", "true", 0),
        ("select code from t intersect select '1.10'", "true", "1.10"),
        ("select string_agg(code, ' ' order by amount, id) from t", "true", "1.10 1.1 12"),
        ("select first(code order by id) || '' from t", "true", "1.10"),
        ("select max(amount) from t where substring(code, 1, 2) = '1.'", "true", 10),
        ("select sum(amount)::int from t where replace(code, '.', '') = '110'", "true", 9),
        ("select max(amount) from t where amount = coalesce(id + 6, '0') or id = 5", "true", 10),
        ("select count(*) from t, t b where t.code = '1.10' and t.code = b.amount", "true", 0),
    ],
)
def test_the_query_of_a_map_gets_text_where_it_uses_text(context, folder, query, condition, value):
    result = context.map_partitions(
        Query(query),
        {"t": folder, "u": pa.table({"amount": ["a"]})},
        by={"t": "id"},
        broadcast=["u"],
        where={"t": f"year = 2026 and {condition}"},
        partitions=1,
    )
    assert rows_of(result.read_all()) == [(value,)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("columns", "condition", "value"),
    [
        ("max(t.amount)", "true", 10),
        ("count(*)", "t.amount > 9", 4),
        ("count(*)", "v.amount like '9'", 1),
    ],
)
def test_the_keys_of_a_query_change_together(context, folder, columns, condition, value):
    result = context.map_partitions(
        Query(f"select {columns} from t join v on t.amount = v.amount, u where {condition}"),
        {"t": folder, "v": folder, "u": pa.table({"amount": ["a"]})},
        by={"t": "amount", "v": "amount"},
        broadcast=["u"],
        where=dict.fromkeys("tv", "year = 2026"),
        partitions=1,
    )
    assert rows_of(result.read_all()) == [(value,)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("condition", "ids", "texts"),
    [
        ("code = '1.10'", [3], ["code"]),
        ("code || 'x' = '12x'", [5], ["code"]),
        ("amount <> 'unknown'", [3, 4, 5], ["amount"]),
        ("(amount = '9' or amount > 10)", [3], []),
        ("day <> 'never'", [3, 4, 5], ["day"]),
        ("day = '2026-01-25'", [3], []),
        ("coalesce(code, '') <> '1.10'", [4, 5], ["code"]),
        ("coalesce(day, 'unknown') <> 'x'", [3, 4, 5], ["day"]),
        ("nullif(amount, 'unknown') is not null", [3, 4, 5], ["amount"]),
        ("code = trim(' 1.10')", [3], ["code"]),
        ("amount = length('nine more')", [3], []),
        ("code::string = '1.10'", [3], ["code"]),
        ("(code, amount) in (('1.10', 9), ('1.10', 10))", [3], ["code"]),
        ("if(id > 0, code, '') = '1.10'", [3], ["code"]),
        ("case when id > 0 then code end = '1.10'", [3], ["code"]),
        ("code = padded", [], ["code"]),
        ("amount <> '0' and 9.5 < amount", [4, 5], []),
        ("day <> '0000-00-00'", [3, 4, 5], ["day"]),
        ("day <> trim(padded)", [3, 4, 5], ["day"]),
        ("char_length(code) = 4 and ascii(day) > 0 and amount > '5'", [3], ["code", "day"]),
        ("levenshtein(code, '1.10') = 0 and amount > 5", [3], ["code"]),
        ("code = replace('v1.10', 'v', '')", [3], ["code"]),
        ("format('{}', code) = '1.10'", [3], ["code"]),
        ("day = '25/01/2026'", [3], ["day"]),
        ("code in ['1.10'] and amount in [9, 10]", [3], ["code"]),
        ("code = '1.10' and amount > 5 and amount <> '7'", [3], ["code"]),
    ],
)
def test_a_filter_gets_text_where_it_uses_text(folder, condition, ids, texts):
    _, rows, notes = read_as_job(folder, where=f"year = 2026 and {condition}")
    assert [row["id"] for row in rows] == ids
    assert text_columns(notes) == texts


@pytest.mark.slow
@pytest.mark.parametrize("column", ["code", "day"])
@pytest.mark.parametrize("test", ["= 'A'", "< 'A'", "between '1' and 'A'", "is not null"])
def test_a_query_and_a_filter_make_the_same_columns_text(folder, column, test):
    condition = f"year = 2026 and {column} {test}"
    _, rows, notes = read_as_job(folder, where=condition)
    outcome = run(f"select id from t where {condition}", {"t": folder}, workers=1)
    assert sorted(rows_of(outcome.table)) == [(row["id"],) for row in rows]
    assert text_columns(outcome.notes) == text_columns(notes)


@pytest.mark.slow
def test_a_filter_compares_a_column_with_a_text_folder_as_text(tmp_path):
    for folder, lines in {"year=2025/v=beta": "1,x", "year=2026/v=1.10": "2,1.10\n3,1.1"}.items():
        (tmp_path / folder).mkdir(parents=True)
        (tmp_path / folder / "a.csv").write_text(f"id,code\n{lines}\n")
    _, rows, _ = read_as_job(tmp_path, where="year = 2026 and code <> v")
    assert [row["code"] for row in rows] == ["1.1"]


@pytest.mark.slow
def test_a_query_gets_text_if_a_skipped_file_lacks_an_unused_column(context, folder):
    (folder / "year=2025/a.csv").write_text("id,code\n1,A1\n")
    query = Query("select id from t where code = '1.10'")
    result = context.map_partitions(query, {"t": folder}, by="id", where={"t": "year = 2026"})
    assert rows_of(result.read_all()) == [(3,)]


@pytest.mark.sampled
@pytest.mark.slow
@pytest.mark.parametrize("is_map", [False, True])
def test_a_column_stays_text_in_a_query_with_too_many_choices_to_try(context, tmp_path, is_map):
    names = [f"v{number}" for number in range(12)]
    lines = {2025: "1,x" + ",x" * 12, 2026: "1,1.10" + ",9" * 12 + "\n1,1.1" + ",10" * 12}
    inputs = write_years(tmp_path, ",".join(["k", "code", *names]), lines)
    columns = f"v0 + v1 + v2 as total, concat_ws('', {', '.join(names)}) as joined"
    text = f"select {columns} from t where year = 2026 and code = '1.10'"
    if is_map:
        result = context.map_partitions(Query(text), inputs, by="k", where="year = 2026")
    else:
        result = context.sql(text, inputs=inputs)
    assert rows_of(result.read_all()) == [(27, "9" * 12)]


@pytest.mark.slow
def test_an_input_whose_files_are_all_skipped_has_the_types_of_its_clean_files(context, folder):
    query = Query("select max(amount) from (from t union all from u)")
    where = {"t": "year = 2026", "u": "year = 2027"}
    inputs = {"t": folder, "u": folder}
    result = context.map_partitions(query, inputs, by="id", where=where, partitions=1)
    assert rows_of(result.read_all()) == [(10,)]


@pytest.mark.slow
@pytest.mark.parametrize("content", ["k,amount\n1,\n", "k,amount\n", ""])
def test_a_column_without_values_has_the_type_of_the_skipped_files_without_text(tmp_path, content):
    inputs = write_years(tmp_path, "k,amount", {2024: "1,9", 2025: "1,unknown", 2026: ""})
    (tmp_path / "year=2026/a.csv").write_text(content)
    text = "select count(amount), sum(amount) from t where year = 2026"
    assert rows_of(run(text, inputs, workers=1).table) == [(0, None)]


def test_a_note_names_a_column_that_a_union_by_name_makes_text(folder):
    _, _, notes = read_as_job(folder, where="year = 2026", union_by_name=True)
    assert text_columns(notes) == ["amount", "code", "day"]


def test_a_filter_that_needs_a_column_as_text_and_as_a_number_is_refused(folder):
    with pytest.raises(ConfigError, match="as in amount::DOUBLE"):
        read_as_job(folder, where="year = 2026 and amount <> 'unknown' and amount > 9.5")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("condition", "value"), [("code = '1.10'", 9), ("code in ('1.1', '1.10', 'A1')", 10)]
)
def test_the_filter_of_a_query_may_use_a_column_that_is_not_selected(
    context, folder, condition, value
):
    options = {"by": "id", "select": ["id", "amount"], "where": f"year = 2026 and {condition}"}
    query = Query("select max(amount) from t")
    result = context.map_partitions(query, {"t": folder}, partitions=1, **options)
    assert rows_of(result.read_all()) == [(value,)]


@pytest.mark.slow
def test_keys_are_text_if_their_own_types_have_no_common_type(context, tmp_path):
    inputs = {}
    for name, codes in {"t": "250\n401.9", "u": "250"}.items():
        (tmp_path / name).mkdir()
        inputs[name] = write_years(tmp_path / name, "code", {2025: "V10", 2026: codes})["t"]
    query, where = Query("select code from t join u using (code)"), "year = 2026"
    result = context.map_partitions(query, inputs, by="code", where=dict.fromkeys("tu", where))
    assert rows_of(result.read_all()) == [("250",)]
