"""Times beyond the range of nanoseconds, in the operators that the generator does not cover."""

# ruff: noqa: DTZ001, DTZ901 - local times have no zone

from datetime import date, datetime

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.errors import QueryError
from tests.query.generated import dialect
from tests.query.workers import assert_same, duckdb_alone, rows_of, run


@pytest.fixture(scope="module")
def inputs(tmp_path_factory):
    folder = tmp_path_factory.mktemp("versions")
    columns = {
        "opened": pa.array([datetime(year, 1, 1) for year in (2024, 2025, 2026)], "timestamp[ns]"),
        "closed": [datetime(2025, 1, 1), None, datetime.max],
        "last_day": [date(2024, 12, 31), date.min, date.max],
    }
    pq.write_table(pa.table(columns), folder / "0.parquet", row_group_size=1)
    return {"t": folder}


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        "select lead(opened, 1, timestamp '9999-12-31') over (order by opened) from t",
        "select lead(opened, 1, '9999-12-31') over (order by opened) from t",
        "select lead(opened, 1, date '9999-12-31') over (order by opened) from t",
        "select opened from t union all select closed from t union all select last_day from t",
        "select last_day - (last_day - opened::date)::int, 999999 + date '0001-01-01' from t",
        "select opened from t except select closed from t",
        "select opened in (select closed from t) from t",
        "select a.opened from t a join t b on a.opened between b.opened and b.closed",
        "select max(date_trunc('month', last_day)) - min(opened) from t",
        "select date_trunc('year', closed), count(*) from t group by 1",
        "select * from (values (timestamp '9999-12-31'), (timestamp '2020-01-01'))",
        "select * from (values (date '9999-12-31'), (timestamp '2020-01-01'))",
        "select closed > now(), last_day + time '01:02:03', year(closed::text«¦::date») from t",
        "select ifnull(closed, timestamp '9999-12-31') > opened from t",
        "select extract(epoch from to_timestamp(value * 2.5e11)) from range(2) s(value)",
        "select extract(epoch from to_timestamp(value * 250000000000)) from range(2) s(value)",
        "select extract(epoch from avg(opened - timestamp '1800-01-01'))::bigint from t",
        "select «extract(epoch from sum¦sum(epoch»(opened - timestamp '1800-01-01')) from t",
        "select (closed - opened) + (closed - opened) > interval '1 day' from t",
        "select closed - opened + interval '1 day' > interval '367 days' from t",
        "select * from (select year(opened) y from t union all select 1) where y < 9999",
        "select y from (select year(opened) y from t) join range(2026) s(k) on y = k where k > 1",
        "select count(*) from t where year(opened) not in (2024, 9999)",
        "select count(*) from t where closed in ('9999-12-31 23:59:59.999999', '2025-01-01')",
        "select count(*) over (order by closed range interval '1 day' preceding) from t",
        "create view v as select timestamp '9999-12-31' e; select e > opened from v, t",
        """with recursive r as (select min(opened) ts from t union all
        select ts + interval '2000 years' from r where year(ts) < 5000) select * from r""",
    ],
)
def test_results_equal_duckdb(text, inputs):
    ours, theirs = dialect.texts(text)
    in_microseconds = "(select * replace (opened::timestamp as opened) from stored)"
    theirs = f"create view t as {in_microseconds}; {theirs}"
    expected = duckdb_alone(theirs, {"stored": inputs["t"]})
    assert_same(run(ours, inputs, workers=2).table, expected, ordered=False)


def test_times_that_fit_keep_their_nanoseconds(inputs):
    text = """select try_cast(last_day as timestamp), date_trunc('month', last_day),
        coalesce(closed, opened) from t where year(opened) = 2024"""
    outcome = run(text, inputs, workers=1)
    assert set(outcome.table.schema.types) == {pa.timestamp("ns")}
    assert outcome.notes == ()


def test_a_restart_is_noted(inputs):
    outcome = run("select opened, coalesce(closed, opened) from t", inputs, workers=1)
    assert outcome.table.schema.types == [pa.timestamp("ns"), pa.timestamp("us")]
    [note] = outcome.notes
    assert note.startswith("read twice")


def test_a_series_beyond_nanoseconds_is_an_error(inputs):
    with pytest.raises(QueryError, match="exceeds the representable"):
        run("select generate_series(closed, closed, interval '1 day') from t", inputs, workers=1)


@pytest.mark.slow
@pytest.mark.parametrize(
    "condition",
    [
        "year(opened) between 2026 and 9999",
        "opened between '2026-01-01' and '9999-12-31 23:59:59.999999'",
        "last_day > timestamp '2025-06-01 12:00:00'",
        "last_day = timestamp '9999-12-31'",
        "closed >= date '9999-12-31'",
    ],
)
def test_a_filter_with_an_open_end_skips_row_groups(condition, inputs, tmp_path):
    path = inputs["t"] / "0.parquet"
    end = pq.read_metadata(path).row_group(2).column(0).dictionary_page_offset
    damaged = bytearray(path.read_bytes())
    damaged[4:end] = bytes(end - 4)  # only the last row group can be read
    (tmp_path / path.name).write_bytes(damaged)
    outcome = run(f"select year(opened) from t where {condition}", {"t": tmp_path}, workers=1)
    assert rows_of(outcome.table) == [(2026,)]
    assert not any("read twice" in note for note in outcome.notes)
