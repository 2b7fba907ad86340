"""A constant list of times finds the rows that Python finds, whatever the column's unit."""

import random
from datetime import datetime, timedelta
from zoneinfo import ZoneInfo

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.errors import QueryError
from tests.query.workers import rows_of, run

pytestmark = pytest.mark.slow

START = datetime.fromisoformat("2024-03-30")
OPEN_END = datetime.fromisoformat("9999-12-31")


def table_of(times, unit, folder):
    rows = pa.table({"k": range(len(times)), "ts": pa.array(times, pa.timestamp(unit))})
    pq.write_table(rows, folder / "t.parquet")
    return {"t": folder / "t.parquet"}


def found(condition, inputs, *params, **options):
    result = run(f"select k from t where {condition} order by k", inputs, params=params, **options)
    return [key for (key,) in rows_of(result.table)]


@pytest.mark.parametrize("ends", [[], [OPEN_END]], ids=["near", "open end"])
@pytest.mark.parametrize("seed", range(3))
def test_a_list_keeps_the_digits_that_a_column_lacks(seed, ends, tmp_path):
    rng = random.Random(seed)
    times = [START + timedelta(milliseconds=step) for step in range(8)] + ends
    inputs = table_of(times, "ms", tmp_path)
    chosen = rng.sample(times[:8], 2 * seed + 1)
    wanted = [time + timedelta(microseconds=500 * (at % 2)) for at, time in enumerate(chosen, 1)]
    literal = "[" + ", ".join(f"timestamp '{time}'" for time in wanted) + "]"
    parameter = pa.scalar(wanted, pa.list_(pa.timestamp("ns")))
    conditions = {
        "ts = any($1)": lambda time: time in wanted,
        "ts <> all($1)": lambda time: time not in wanted,
        "array_has($1, ts)": lambda time: time in wanted,
        f"ts = any({literal})": lambda time: time in wanted,
        f"ts >= any({literal})": lambda time: time >= min(wanted),
        f"ts >= all({literal})": lambda time: time >= max(wanted),
    }
    for condition, holds in conditions.items():
        expected = [key for key, time in enumerate(times) if holds(time)]
        assert found(condition, inputs, parameter) == expected, condition


def test_a_list_keeps_its_nanoseconds_beside_a_far_year(tmp_path):
    wanted = pa.scalar([1500, 2000, None], pa.list_(pa.timestamp("ns")))
    assert found("ts = any($1)", table_of([1, 2, OPEN_END], "us", tmp_path), wanted) == [1]


def test_a_list_of_numbers_is_no_list_of_times(tmp_path):
    with pytest.raises(QueryError):
        found("ts = any($1)", table_of([1], "us", tmp_path), [1])


@pytest.mark.parametrize(("time", "time_zone"), [("ts::timestamptz", None), ("ts", "UTC")])
def test_a_time_in_utc_does_not_take_the_zone_of_a_list(time, time_zone, tmp_path):
    inputs = table_of([START + timedelta(hours=step) for step in range(4)], "us", tmp_path)
    instant = START.replace(hour=2, tzinfo=ZoneInfo("Europe/Berlin"))
    assert found(f"{time} = any($1)", inputs, [instant], time_zone=time_zone) == [1]
