"""Invariant: time arithmetic is exact to the microsecond for the years 1 to 9999, or refused."""

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.errors import QueryError
from tests.query.generated.times import case_of
from tests.query.workers import run

FOUND_FAULTS = (49, 250, 268, 335, 656, 729, 941, 1024)
SEEDS = [
    pytest.param(seed, marks=pytest.mark.slow if seed < 15 else pytest.mark.nightly)
    for seed in range(2000)
    if seed not in FOUND_FAULTS
]


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*FOUND_FAULTS, *SEEDS])
def test_generated_arithmetic_equals_python(seed, tmp_path):
    case = case_of(seed)
    if any(getattr(data_type, "unit", "") == "s" for data_type in case.table.schema.types):
        with pa.ipc.new_file(tmp_path / "t.arrow", case.table.schema) as writer:
            writer.write(case.table)  # Parquet has no seconds
    else:
        pq.write_table(case.table, tmp_path / "t.parquet", row_group_size=3)
    try:
        outcome = run(case.text, {"t": tmp_path}, workers=1, time_zone=case.time_zone)
    except QueryError as error:
        if case.may_be_refused and "not known after 2099" in str(error):
            return
        raise
    found, expected = outcome.table[0], case.expected
    if pa.types.is_timestamp(found.type):
        found = found.cast(pa.timestamp("us", found.type.tz)).cast(pa.int64())
    elif pa.types.is_duration(found.type):
        found = found.cast(pa.duration("us")).cast(pa.int64())
    elif pa.types.is_floating(found.type):
        expected = pytest.approx(expected, rel=1e-15, abs=0)
    assert found.to_pylist() == expected, case.text
