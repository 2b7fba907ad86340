"""A numpy value means what the equal Python value means, or it is refused."""

from datetime import datetime, timedelta
from fractions import Fraction

import numpy as np
import pyarrow.parquet as pq
import pytest
from hypothesis import given
from hypothesis import strategies as st

import laminar
from laminar import CsvOptions
from laminar.batch.request.options import CallOptions, pop_options
from laminar.errors import ConfigError
from laminar.flow.stream import micros
from laminar.query.script import Session

UNIT_NS = {"ns": 1, "us": 10**3, "ms": 10**6, "s": 10**9, "m": 60 * 10**9, "h": 3600 * 10**9}
COUNTS = st.integers(1, 20).map(lambda thousands: thousands * 1000)
FACTORS = st.integers(1, 25)


@given(COUNTS, FACTORS, st.sampled_from(list(UNIT_NS)))
def test_a_duration_keeps_its_unit(count, factor, unit):
    duration, nanoseconds = np.timedelta64(count, f"{factor}{unit}"), count * factor * UNIT_NS[unit]
    assert micros(duration, "length") == nanoseconds // 1000
    options = pop_options(CallOptions, {"task_timeout_s": duration})
    assert options.task_timeout_s == float(Fraction(nanoseconds, 10**9))


@pytest.mark.parametrize("duration", [np.timedelta64("NaT", "s"), np.timedelta64(1, "M")], ids=str)
def test_a_duration_without_a_length_is_refused(duration):
    with pytest.raises(ConfigError, match="seconds"):
        micros(duration, "length")
    with pytest.raises(ConfigError, match="seconds"):
        pop_options(CallOptions, {"task_timeout_s": duration})


@given(COUNTS, FACTORS, st.sampled_from(["ns", "us", "ms", "s"]))
def test_a_parameter_keeps_the_factor_of_its_unit(count, factor, unit):
    duration = timedelta(microseconds=count * factor * UNIT_NS[unit] // 1000)
    time = datetime.fromisoformat("1970-01-01") + duration
    for kind, expected in ((np.timedelta64, duration), (np.datetime64, time)):
        value = kind(count, f"{factor}{unit}")
        session = Session.of([value, [value], np.array([value]), {"at": value}], None)
        found = [scalar.as_py() for scalar in session.parameters.values()]
        assert found == [expected, [expected], [expected], {"at": expected}]


@pytest.fixture
def letters(tmp_path):
    path = tmp_path / "letters.csv"
    path.write_text("k,v\n1,NA\n2,N\n3,A\n")
    return path


def shuffled(path, **options):
    out = path.with_name("out")
    laminar.run_shuffle(path, by="k", out=out, workers=1, partitions=1, **options)
    return pq.read_table(out).sort_by("k").to_pydict()


@pytest.mark.slow
@pytest.mark.parametrize(
    "nulls", [(np.bytes_(b"NA"),), [b"NA", "-"], "NA"], ids=["numpy bytes", "bytes", "one text"]
)
def test_each_job_reads_the_null_markers_that_it_was_given(nulls, letters):
    csv, expected = CsvOptions(nulls=nulls), {"k": [1, 2, 3], "v": [None, "N", "A"]}
    assert shuffled(letters, csv=csv) == expected
    result = laminar.sql("select * from t order by k", inputs={"t": letters}, csv=csv, workers=1)
    assert result.read_all().to_pydict() == expected


@pytest.mark.slow
def test_a_shuffle_keeps_the_trailing_nul_of_a_marker(letters):
    csv = CsvOptions(nulls=(np.str_("NA\0"),))
    assert shuffled(letters, csv=csv)["v"] == ["NA", "N", "A"]


@pytest.mark.slow
def test_names_and_filters_may_be_numpy_bytes(letters):
    csv = CsvOptions(names=("k", np.bytes_(b"letter")), skip_lines=1)
    found = shuffled(letters, csv=csv, where=np.bytes_(b"k > 1"), save_every_s=np.longdouble(1))
    assert found == {"k": [2, 3], "letter": ["N", "A"]}


@pytest.mark.slow
@pytest.mark.parametrize("marker", [-999, np.int64(-999)], ids=["int", "numpy"])
def test_a_shuffle_names_an_option_that_its_workers_cannot_decode(marker, letters):
    with pytest.raises(ConfigError, match=r"Expected `str`, got `int`.*csv\.nulls"):
        shuffled(letters, csv=CsvOptions(nulls=(marker,)))
