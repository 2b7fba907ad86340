"""Values meet in SQL as they do in DuckDB, although DataFusion lacks the conversion."""

from datetime import date, datetime, time, timedelta
from uuid import UUID

import datafusion
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.errors import QueryError
from tests.query.workers import assert_same, duckdb_alone, run

MOMENT = datetime.fromisoformat("2026-03-05T11:30")
FIRST, SECOND = UUID(int=7), UUID("a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11")


@pytest.fixture(scope="module")
def inputs(tmp_path_factory):
    folder = tmp_path_factory.mktemp("conversions")
    moments = [MOMENT, MOMENT + timedelta(hours=1), None]
    columns = {
        "n": [1, 2, 3],
        "opens": [time(8), time(10, 0, 0, 5), None],
        "closes": pa.array([time(8), time(10), None], pa.time32("ms")),
        "id": pa.array([FIRST.bytes, SECOND.bytes, None], pa.binary(16)).cast(pa.uuid()),
        "id_text": [SECOND.hex.upper(), str(SECOND), None],
        "ts": moments,
        "ms": pa.array(moments, pa.timestamp("ms")),
        "day": [MOMENT.date(), None, None],
        "text": ["2026-03-05 11:30", "2026-03-05T12:30", "2026-03-05 11:30:07"],
        "odd": ["2026-03-05 11:30+01:00", "2026-03-05 11:30Z", "2026-03-05 25:61"],
        "Email": ["a@example.org"] * 3,
    }
    pq.write_table(pa.table(columns), folder / "0.parquet")
    return {"t": folder}


EXPRESSIONS = {
    "times": [
        "opens >= time '09:00:00'",
        "opens = closes",
        "closes >= '10:00:00.0001'",
        "opens in (time '08:00:00', time '10:00:00')",
        "opens not between time '07:00' and time '09:00'",
        "opens is distinct from closes",
        "(n, opens) = (1, time '08:00')",
        "cast(ts as time) >= opens",
        "coalesce(opens, time '00:00:00')",
        "coalesce(opens, '01:00:00')",
        "case opens when time '08:00' then closes else time '01:00' end",
        "greatest(opens, closes)",
        "opens = any([time '08:00'])",
        "opens in (select closes from t)",
    ],
    "UUIDs": [
        f"id = '{SECOND}'",
        f"id <> '{SECOND.hex.upper()}'",
        f"id < '{{{SECOND}}}'",
        f"id in ('{FIRST}', '{FIRST}')",
        "id = id_text",
        "id::varchar",
        "try_cast(max(id) over () as text)",
        f"coalesce(id, '{FIRST}')::varchar",
    ],
    "timestamps": [
        "text::timestamp",
        "try_cast(text as timestamp)",
        "try_cast(text as date)",
        "try_cast(odd as timestamptz) = timestamptz '2026-03-05 10:30+00:00'",
        "timestamp '2026-03-05 11:30'",
        "('2026-03-05' || ' 11:30')::timestamp",
        "(select min(text) from t)::timestamp",
        "try_cast('2026-03-05T11:30' as timestamp)",
        "ts > '2026-03-05 11:30'",
        "ts between '2026-03-05 11:30' and '2026-03-05 11:31'",
        "ts in ('2026-03-05 11:30')",
        "coalesce(ts, '2026-03-05 11:30')",
        "text = '2026-03-05 11:30'",
        "ms = timestamp '2026-03-05 11:30:00' + interval '5 microseconds'",
        "ms >= timestamp '2026-03-05 11:30:00' + interval '5 microseconds'",
    ],
}
QUERIES = {
    subject: "select n, {} from t".format(
        ", ".join(f"{text} as c{number}" for number, text in enumerate(expressions))
    )
    for subject, expressions in EXPRESSIONS.items()
} | {
    "union": "select opens from t union select closes from t union select time '01:00'",
    "except": "select opens from t except all select closes from t",
    "spellings": "select id from t, range(2) where n = 2 except all select id_text from t",
    "join": "select a.n, b.n from t a join t b on a.id = b.id_text",
    "using": "select n, opens from t join (select closes opens from t) b using (opens)",
    "values": "select * from (values (timestamp '2026-03-05 11:30'), (null))",
    "replace": "select * exclude (id) replace (7 as N, 'hidden' as Email) from t",
    "recursions": (
        "with recursive a(x) as (select 1 union all select x + 1 from a where x < 3), "
        "b(x) as (select x from a union all select b.x + 2 from b join a using (x)) select * from b"
    ),
    "recursion in a step": (
        "with recursive a(x) as (select 1 union all select x + 1 from a where x < 3), "
        "b(x) as (select 1 union all select b.x + 2 from b join a using (x)) select * from b, a"
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", QUERIES)
def test_the_result_is_that_of_duckdb(name, inputs):
    outcome = run(QUERIES[name], inputs, workers=1)
    assert_same(outcome.table, duckdb_alone(QUERIES[name], inputs), ordered=False)


@pytest.mark.slow
def test_parameters_keep_their_types(inputs):
    hour = timedelta(hours=1)
    cases = [
        ("ts + $0", hour, MOMENT + hour),
        ("$1 + ms", timedelta(microseconds=1), MOMENT + timedelta(microseconds=1)),
        ("day + $2", 1, date(2026, 3, 6)),
        ("now() - $3 > ts", -timedelta(days=36_500), True),
        ("n >= any($4)", [1, 2], True),
        ("ms = any($5)", [MOMENT], True),
        ("day = $6", np.datetime64("2026-03-05"), True),
        ("closes < $7", time(8, 0, 0, 1), True),
        ("id = $8", str(FIRST), True),
        ("id = any($9)", [str(SECOND), str(FIRST)], True),
        ("id = any($10)", [FIRST], True),
        ("ts = $11", "2026-03-05 11:30", True),
        ("to_timestamp(text) = to_timestamp($12)", "2026-03-05T11:30", True),
        (f"id = any([$13, '{SECOND}'])", str(FIRST), True),
        ("id <> all($14)", [str(SECOND)], True),
        ("id = any($15)", [], False),
        ("-0.0 * n = any($16)", [0.0, 5.0, 6.0, 7.0], True),
        ("nullif(n, 1) = any($17) and nullif(n, 1) = any([3])", [2], None),
    ]
    items = ", ".join(text.replace("$", "$p") for text, _, _ in cases)
    params = {f"p{number}": value for number, (_, value, _) in enumerate(cases)}
    table = run(f"select {items} from t where n = 1", inputs, workers=1, params=params).table
    assert [column[0].as_py() for column in table.columns] == [result for _, _, result in cases]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (
            "select * replace (1 as emial) from t",
            'column 24: REPLACE names no column: emial .*"Email"',
        ),
        ("select t.* replace (1 as email) from t", "REPLACE names no column: email"),
        ('select * replace (1 as "e-mail") from (select n + 1 from t)', "REPLACE names no column"),
        ("select n from t where id = 'seven'", "the text 'seven' is compared with a UUID"),
        ("select n from t where id = text", "(?i)a text is compared with a UUID, but is none"),
        ("select odd::timestamp from t", "2026-03-05 25:61"),
    ],
)
def test_errors_name_the_mistake(text, message, inputs):
    with pytest.raises(QueryError, match=message):
        run(text, inputs, workers=1)


@pytest.mark.parametrize(
    "text",
    [
        "select nvl(text, ts) from t where n = 1",
        "select text from t intersect select ts from t where n = 1",
        "select ts from (select text ts from t) a join (select ts from t where n = 1) b using (ts)",
    ],
)
def test_a_text_that_stays_text_gets_no_seconds(text, inputs):
    assert run(text, inputs, workers=1).table[0].to_pylist() == ["2026-03-05 11:30"]


@pytest.mark.slow
@pytest.mark.parametrize("volatility", ["immutable", "volatile"])
@pytest.mark.parametrize("parsed", ["f(text)::timestamp", "to_timestamp(f(text))"])
def test_a_function_whose_text_is_parsed_gets_each_guarded_row_once(
    parsed, volatility, inputs, tmp_path
):
    def logged(texts):
        with (tmp_path / "calls").open("a") as log:
            log.writelines(f"{text}\n" for text in texts.to_pylist())
        return texts

    udfs = [datafusion.udf(logged, [pa.string()], pa.string(), volatility, "f")]
    text = f"select case when n = 1 then {parsed} end from t order by n"
    assert run(text, inputs, workers=1, udfs=udfs).table[0].to_pylist() == [MOMENT, None, None]
    assert (tmp_path / "calls").read_text() == "2026-03-05 11:30\n"


@pytest.mark.slow
@pytest.mark.parametrize("cast", ["", "::timestamp"])
def test_a_subquery_of_text_skips_row_groups(cast, tmp_path):
    tables = {
        "t": pa.table({"ts": [MOMENT + timedelta(hours=hours) for hours in range(-8, 2)]}),
        "mark": pa.table({"text": ["2026-03-05 11:30"]}),
    }
    for name, rows in tables.items():
        pq.write_table(rows, tmp_path / f"{name}.parquet", row_group_size=2)
    text = f"select ts from t where ts > (select max(text) from mark){cast}"
    outcome = run(text, {name: tmp_path / f"{name}.parquet" for name in tables}, workers=1)
    assert outcome.table[0].to_pylist() == [MOMENT + timedelta(hours=1)]
    assert "pruning" in outcome.mechanisms


@pytest.mark.slow
@pytest.mark.parametrize("kind", [pa.list_, pa.large_list])
@pytest.mark.parametrize(
    "rows",
    ["(select * from t limit 50 offset 3)", "(select k, first_value(l) l from t group by k)"],
)
@pytest.mark.parametrize("cast", ["l::bigint[2]", "cast({'a': l} as struct<a bigint[2]>)['a']"])
def test_a_cast_to_a_fixed_size_keeps_each_list_with_its_row(cast, rows, kind, tmp_path):
    lists = [None if k % 7 == 0 else [k, None if k % 3 else -k] for k in range(30_000)]
    table = pa.table({"k": range(len(lists)), "l": pa.array(lists, kind(pa.int64()))})
    pq.write_table(table, tmp_path / "0.parquet")
    result = run(f"select k, {cast} from {rows}", {"t": tmp_path}, workers=1).table
    assert result.num_rows >= 50
    assert result[1].to_pylist() == [lists[k] for k in result[0].to_pylist()]
