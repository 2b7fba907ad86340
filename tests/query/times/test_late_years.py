"""Invariant: a local time after 2099 is that of Python's ``zoneinfo``, or is refused."""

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


@pytest.fixture
def summer(tmp_path):
    time = datetime(2150, 7, 1, 0, 30, tzinfo=ZoneInfo("Europe/Berlin"))
    clock = time.replace(tzinfo=None)
    table = pa.table({"ts": [time], "clock": [clock], "text": [str(clock)]})
    pq.write_table(table, tmp_path / "0.parquet")
    return {"t": tmp_path}


@pytest.mark.slow
@pytest.mark.parametrize("zone", ["Europe/Berlin", *ZONES, "Asia/Tokyo", "UTC"])
def test_each_hour_that_is_accepted_converts_in_both_directions(zone, tmp_path):
    starts = [datetime(year, 1, 1, tzinfo=UTC) for year in (2100, 2404, 9999)]
    days = range(364) if zone in ("Asia/Tokyo", "UTC") else [*range(52), *range(329, 364)]
    hours = [24 * day + hour for day in days for hour in range(24)]
    times = [start + timedelta(hours=hour) for start in starts for hour in hours]
    clocks = [time.astimezone(ZoneInfo(zone)) for time in times]
    text = f"""select clock, (clock at time zone '{zone}') = ts
        from (select ts, to_local_time(ts) clock from t) order by ts"""
    result = run(text, inputs_of(tmp_path, clocks, zone), workers=1).table
    assert result[0].to_pylist() == [time.replace(tzinfo=None) for time in clocks]
    assert set(result[1].to_pylist()) == {True}


@pytest.mark.slow
@pytest.mark.parametrize(
    "condition",
    [
        *("hour(ts)", "ts::date", "to_date(ts)", "ts::text", "to_char(ts, '%H')", "ts::timestamp"),
        *("concat(ts, '')", "ts || ''", "nvl(ts, 'never')", "array_to_string([ts], ',')"),
        *("[ts]::text[]", "[ts]::date[]", "ts = '2150-07-01 00:30:00'"),
        *("ts = timestamp '2150-07-01 00:30:00'", "ts = timestamptz '2150-07-01 00:30:00'"),
        *("ts = clock", "ts = text", "text::timestamptz", "[clock]::timestamptz[]"),
        *("ts = any([clock])", "[ts] = [clock]"),
        "ts in (values (timestamptz '2150-07-01 00:30:00'))",
        "to_timestamp('2150-07-01 00:30', '%Y-%m-%d %H:%M')",
        *("date_trunc('day', ts)", "date_trunc('month', ts)", "ts - interval '6 months'"),
        "count(*) over (order by ts range interval '1 day' preceding)",
        "range(timestamptz '2099-01-01', timestamptz '2101-01-01', interval '1 month')",
        "(select max(value) from range(now(), timestamptz '2101-01-01', interval '1 month'))",
    ],
)
def test_a_conversion_in_summer_is_refused(condition, summer):
    with pytest.raises(QueryError, match="not known after 2099: use a fixed offset"):
        run(f"select {condition} from t", summer, workers=1, time_zone="Europe/Berlin")


@pytest.mark.parametrize(
    ("condition", "zone"),
    [
        ("ts = '2150-06-30 22:30:00Z' and year(ts) = 2150", "Europe/Berlin"),
        ("ts + interval '1 hour' > ts and ts < '9999-12-31'", "Europe/Berlin"),
        ("ts = (text || '+02:00')::timestamptz", "Europe/Berlin"),
        ("ts = clock and ts = text and hour(ts + interval '1 day') = 0", "+02:00"),
    ],
)
def test_what_needs_no_rule_for_summer_runs(condition, zone, summer):
    outcome = run(f"select {condition} from t", summer, workers=1, time_zone=zone)
    assert rows_of(outcome.table) == [(True,)]


@pytest.mark.parametrize(("year", "is_checked"), [(2024, False), (2999, True), (9999, True)])
def test_usual_times_and_open_ends_need_no_restart(year, is_checked, tmp_path):
    inputs = inputs_of(tmp_path, [datetime(year, 12, 31, tzinfo=UTC)], "Europe/Berlin")
    outcome = run("select extract(hour from ts) from t", inputs, workers=1)
    assert (rows_of(outcome.table), outcome.notes) == ([(1,)], ())
    assert bool(outcome.faults) == is_checked


def test_parsed_text_has_the_zone_of_the_session(tmp_path):
    pq.write_table(pa.table({"s": ["2024-07-01 00:30:00"]}), tmp_path / "0.parquet")
    text = "select to_timestamp(s), hour(to_timestamp_millis(s, '%Y-%m-%d %H:%M:%S')) from t"
    outcome = run(text, {"t": tmp_path}, workers=1, time_zone="Europe/Berlin")
    assert rows_of(outcome.table) == [("2024-06-30T22:30:00+00:00", 0)]


@pytest.mark.slow
def test_an_open_end_with_a_zone_is_formatted(tmp_path):
    times = [datetime(*day, tzinfo=UTC) for day in [(2024, 7, 1), (9999, 12, 31)]]
    inputs = inputs_of(tmp_path, times, "Europe/Berlin")
    result = run("select to_char(ts, '%Y %H') from t order by ts", inputs, workers=1).table
    assert result[0].to_pylist() == ["2024 02", "9999 01"]
