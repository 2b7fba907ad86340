"""An option or a parameter keeps its meaning whatever its type, or Laminar reports the change."""

import json
from datetime import date, datetime, timedelta
from fractions import Fraction

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from hypothesis import given
from hypothesis import strategies as st

import laminar
from laminar import CsvOptions, flow
from laminar.batch.request.options import CallOptions, option_group
from laminar.errors import ConfigError
from laminar.flow.step_arguments import micros
from laminar.query.script import Session, to_scalar

UNIT_NS = {"ns": 1, "us": 10**3, "ms": 10**6, "s": 10**9, "m": 60 * 10**9, "h": 3600 * 10**9}
COUNTS = st.integers(1, 20).map(lambda thousands: thousands * 1000)
FACTORS = st.integers(1, 25)


@given(COUNTS, FACTORS, st.sampled_from(list(UNIT_NS)))
def test_a_duration_keeps_its_unit(count, factor, unit):
    duration, nanoseconds = np.timedelta64(count, f"{factor}{unit}"), count * factor * UNIT_NS[unit]
    assert micros(duration, "length") == nanoseconds // 1000
    options = option_group(CallOptions, {"task_timeout_s": duration})
    assert options.task_timeout_s == float(Fraction(nanoseconds, 10**9))


@pytest.mark.parametrize("duration", [np.timedelta64("NaT", "s"), np.timedelta64(1, "M")], ids=str)
def test_a_duration_without_a_length_is_refused(duration):
    with pytest.raises(ConfigError, match="seconds"):
        micros(duration, "length")
    with pytest.raises(ConfigError, match="seconds"):
        option_group(CallOptions, {"task_timeout_s": duration})


@given(COUNTS, FACTORS, st.sampled_from(["ns", "us", "ms", "s"]))
def test_a_parameter_keeps_the_factor_of_its_unit(count, factor, unit):
    duration = timedelta(microseconds=count * factor * UNIT_NS[unit] // 1000)
    time = datetime.fromisoformat("1970-01-01") + duration
    for kind, expected in ((np.timedelta64, duration), (np.datetime64, time)):
        value = kind(count, f"{factor}{unit}")
        session = Session.of([value, [value], np.array([value]), {"at": value}], None)
        found = [scalar.as_py() for scalar in session.parameters.values()]
        assert found == [expected, [expected], [expected], {"at": expected}]


TICKS = st.builds(lambda us, ns: us * 1000 + ns, st.integers(-(2**50), 2**50), st.integers(0, 1))


@given(st.lists(TICKS, min_size=1), st.sampled_from([None, "UTC", "+05:30"]))
def test_a_parameter_is_exact_or_refused(counts, zone):
    times = [pd.Timestamp(count, tz=zone) for count in counts]
    durations = list(map(pd.Timedelta, counts))
    mixed = [date(2026, 3, 1), datetime.fromisoformat("2026-03-01 05:00")]
    for value in (times[0], durations[0]):
        assert to_scalar("value", value).as_py() == value
    zones = [datetime.fromisoformat(f"2026-03-01 05:00{offset}") for offset in ("", "+01:00")]
    fits = not any(count % 1000 for count in counts)
    nested = [times, {"times": times, "durations": durations}]
    for value in nested if fits else ():
        assert to_scalar("value", value).as_py() == value
    for value in (mixed, zones, zones[1].timetz(), *(() if fits else nested)):
        with pytest.raises(ConfigError, match="would lose digits or a time zone"):
            to_scalar("value", value)


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (np.ma.array([1, 2], mask=[False, True]), [1, None]),
        ({"a": np.timedelta64(3, "10s")}.values(), [timedelta(seconds=30)]),
        (pa.MonthDayNano([1, 2, 3]), pa.MonthDayNano([1, 2, 3])),
        (pd.to_timedelta([1, 2], unit="D"), [timedelta(1), timedelta(2)]),
        ([date(2026, 3, 1), pd.NaT], [date(2026, 3, 1), None]),
    ],
    ids=["mask", "values of a dict", "interval", "index", "NaT"],
)
def test_a_parameter_keeps_its_value(value, expected):
    assert to_scalar("value", value).as_py() == expected


@pytest.fixture
def letters(tmp_path):
    path = tmp_path / "letters.csv"
    path.write_text("k,v\n1,NA\n2,N\n3,A\n")
    return path


def queried(data, clause="", **options):
    query = f"select * from t {clause} order by k"
    return laminar.sql(query, inputs={"t": data}, workers=1, **options).read_all().to_pydict()


def shuffled(path, **options):
    out = path.with_name("out")
    laminar.run_shuffle(path, by="k", out=out, workers=1, partitions=1, **options)
    return pq.read_table(out).sort_by("k").to_pydict()


@pytest.mark.slow
def test_a_filter_finds_nanoseconds_as_the_warning_advises():
    times = pd.to_datetime([1000, 1001, 1002], unit="ns")
    rows = pa.table({"k": [0, 1, 2], "at": times})
    assert queried(rows, 'where "at" = $1', params=[pa.scalar(times[1], pa.timestamp("ns"))])[
        "k"
    ] == [1]


@pytest.mark.slow
def test_a_time_of_pandas_combines_with_years_beyond_nanoseconds():
    times = np.array(["1000-01-01", "1970-01-01", "9999-12-31"], "M8[us]")
    rows = pa.table({"k": [0, 1, 2], "at": times})
    clause = 'where year(coalesce("at", $1)) < 2000'
    assert queried(rows, clause, params=[pd.Timestamp(1000)])["k"] == [0, 1]
    with pytest.raises(laminar.QueryError, match="an operand has further digits"):
        queried(rows, clause, params=[pd.Timestamp(1)])


@pytest.mark.slow
def test_a_shuffle_keeps_the_trailing_nul_of_a_marker(letters):
    csv = CsvOptions(nulls=(np.str_("NA\0"),))
    assert shuffled(letters, csv=csv)["v"] == ["NA", "N", "A"]


@pytest.mark.parametrize("nulls", [{"v": "NA"}, (b"NA",), (-999,)])
def test_null_markers_must_be_a_list_of_texts(nulls):
    with pytest.raises(ConfigError, match=r"nulls must be a list \(each text\)"):
        CsvOptions(nulls=nulls)


@pytest.mark.slow
@pytest.mark.parametrize("source", [flow.files, flow.folder])
def test_a_stream_that_recorded_its_markers_as_text_resumes(source, letters, tmp_path_factory):
    folder = tmp_path_factory.mktemp("job")
    as_released = CsvOptions()
    object.__setattr__(as_released, "nulls", "NA")
    for csv in (as_released, CsvOptions(nulls=("N", "A"))):
        job = flow.read(source(letters.parent, csv=csv)).write(flow.parquet(folder / "out"))
        flow.run(job, store=folder / "state", workers=1, available_now=True)
        plan = json.loads((folder / "state/job/plan").read_text())
        del plan["definition"]  # which that release did not record
        (folder / "state/job/plan").write_text(json.dumps(plan))
    assert pq.read_table(folder / "out").sort_by("k")["v"].to_pylist() == ["NA", None, None]


@pytest.mark.slow
def test_a_stream_that_recorded_numbers_for_the_flags_of_top_resumes(tmp_path):
    def run(values):
        pq.write_table(
            pa.table({"k": [0] * len(values), "v": values}), folder / f"{values[0]}.parquet"
        )
        least = flow.read(flow.folder(folder)).key_by("k").top(1, by="v", descending=0, ties=1)
        job = least.write(flow.parquet(tmp_path / "out"))
        flow.run(job, store=tmp_path / "state", workers=1, available_now=True)

    (folder := tmp_path / "in").mkdir()
    run([5, 7])
    plan = tmp_path / "state/job/plan"
    released = (
        plan.read_text().replace('["v", false]', '["v", 0]').replace('"ties": true', '"ties": 1')
    )
    assert '["v", 0]], "ties": 1' in released
    plan.write_text(released)
    run([6, 8])  # without its state, the step would emit 6
    assert pq.read_table(tmp_path / "out")["v"].to_pylist() == [5, 5]
