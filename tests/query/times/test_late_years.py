"""Invariant: zones keep their daylight saving rules after 2099, as in Python's ``zoneinfo``."""

from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.errors import QueryError
from tests.query.workers import rows_of, run

ZONES = [
    "America/New_York",
    "America/Santiago",
    "Africa/Cairo",
    "Australia/Lord_Howe",
    "Europe/Dublin",
]


def inputs_of(folder, times, zone):
    table = pa.table({"ts": pa.array(times, pa.timestamp("us", zone))})
    pq.write_table(table, folder / "0.parquet")
    return {"t": folder}


@pytest.mark.slow
@pytest.mark.parametrize(
    "zone", ["Europe/Berlin", *(pytest.param(zone, marks=pytest.mark.nightly) for zone in ZONES)]
)
def test_each_hour_converts_in_both_directions(zone, tmp_path):
    starts = [datetime(year, 1, 1, tzinfo=UTC) for year in (2099, 2100, 2404, 9999)]
    times = [start + timedelta(hours=hours) for start in starts for hours in range(364 * 24)]
    clocks = [time.astimezone(ZoneInfo(zone)) for time in times]
    clocks = [time for time in clocks if time.replace(fold=1 - time.fold).dst() == time.dst()]
    text = f"""select clock, (clock at time zone '{zone}') = ts
        from (select ts, to_local_time(ts) clock from t) order by ts"""
    result = run(text, inputs_of(tmp_path, clocks, zone), workers=1).table
    assert result[0].to_pylist() == [time.replace(tzinfo=None) for time in clocks]
    assert set(result[1].to_pylist()) == {True}


@pytest.mark.slow
@pytest.mark.parametrize(
    "condition",
    [
        "hour(ts) = 0 and ts::date = '2150-07-01' and to_date(ts) = '2150-07-01'",
        "ts::text = '2150-07-01T00:30:00+02:00' and to_char(ts, '%H') = '00'",
        "ts = '2150-07-01 00:30:00' and ts = '2150-06-30 22:30:00Z'",
        "ts = timestamp '2150-07-01 00:30:00' and ts = timestamptz '2150-07-01 00:30:00'",
        "ts in (values (timestamptz '2150-07-01 00:30:00'))",
        "ts = to_timestamp('2150-07-01 00:30', '%Y-%m-%d %H:%M')",
        "hour(date_trunc('day', ts + interval '1 year') + interval '6 months') = 0",
        "date_trunc('month', ts) = '2150-06-30 22:00:00Z'",
        "ts - interval '100 years 6 months 1 hour' = '2049-12-31 22:30:00Z'",
        "ts + ((year(ts) - 2144) || ' months')::interval = '2150-12-31 23:30:00Z'",
    ],
)
def test_an_operator_has_summer_time(condition, tmp_path):
    inputs = inputs_of(tmp_path, [datetime(2150, 6, 30, 22, 30, tzinfo=UTC)], "UTC")
    outcome = run(f"select {condition} from t", inputs, workers=1, time_zone="Europe/Berlin")
    assert rows_of(outcome.table) == [(True,)]


@pytest.mark.parametrize(("year", "is_checked"), [(2024, False), (2999, True), (9999, True)])
def test_usual_times_and_open_ends_need_no_restart(year, is_checked, tmp_path):
    inputs = inputs_of(tmp_path, [datetime(year, 12, 31, tzinfo=UTC)], "Europe/Berlin")
    outcome = run("select extract(hour from ts) from t", inputs, workers=1)
    assert (rows_of(outcome.table), outcome.notes) == ([(1,)], ())
    assert bool(outcome.faults) == is_checked


@pytest.mark.slow
def test_deeply_nested_conversions_need_a_subquery(tmp_path):
    inputs = inputs_of(tmp_path, [datetime(2150, 7, 1, tzinfo=UTC)], "Europe/Berlin")
    day = " + interval '1 day 1 second'"
    with pytest.raises(QueryError, match="in a subquery"):
        run(f"select ts{day * 4} from t", inputs, workers=1)
    text = "t"
    for _ in range(4):
        text = f"(select ts{day} ts from {text})"
    assert rows_of(run(f"select hour(ts) from {text}", inputs, workers=1).table) == [(2,)]


@pytest.mark.parametrize("year", [2024, pytest.param(2150, marks=pytest.mark.slow)])
def test_parsed_text_has_the_zone_of_the_session(year, tmp_path):
    pq.write_table(pa.table({"s": [f"{year}-07-01 00:30:00"]}), tmp_path / "0.parquet")
    text = "select to_timestamp(s), hour(to_timestamp_millis(s, '%Y-%m-%d %H:%M:%S')) from t"
    outcome = run(text, {"t": tmp_path}, workers=1, time_zone="Europe/Berlin")
    assert rows_of(outcome.table) == [(f"{year}-06-30T22:30:00+00:00", 0)]


@pytest.mark.slow
def test_an_open_end_with_a_zone_is_formatted(tmp_path):
    times = [datetime(*day, tzinfo=UTC) for day in [(2024, 7, 1), (2150, 7, 1), (9999, 12, 31)]]
    inputs = inputs_of(tmp_path, times, "Europe/Berlin")
    result = run("select to_char(ts, '%Y %H') from t order by ts", inputs, workers=1).table
    assert result[0].to_pylist() == ["2024 02", "2150 02", "9999 01"]
