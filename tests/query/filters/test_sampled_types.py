"""Invariant: no optimization hides a row that changes the inferred type of a column."""

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.errors import QueryError
from laminar.io.input_options import CsvOptions, InputOptions
from laminar.io.read import footers
from laminar.query.memory import Memory
from tests.query.workers import rows_of, run

CALENDAR = "with c(day, w) as (values (0, 10), (1, 20))"
FIRST_DAY = ["t join c using (day) where w = 10", "t where day = (select min(day) from c)"]


@pytest.fixture
def write_days(tmp_path, monkeypatch):
    """Only the last row of the second day shows that ``v`` is a double."""
    monkeypatch.setattr(footers, "SAMPLE_BYTES", 1000)

    def write(kind):
        for day, values in enumerate([[5] * 3000, [5] * 2000 + [2.5]]):
            lines = [f'{{"v": {value}}}' for value in values] if kind == "jsonl" else ["v", *values]
            (folder := tmp_path / f"day={day}").mkdir()
            (folder / f"0.{kind}").write_text("".join(f"{line}\n" for line in lines))
        return {"t": tmp_path}

    return write


@pytest.mark.slow
@pytest.mark.parametrize("source", FIRST_DAY)
@pytest.mark.parametrize(("kind", "types"), [("csv", {}), ("jsonl", {}), ("csv", {"v": "double"})])
def test_a_text_file_is_skipped_only_with_declared_types(kind, types, source, write_days):
    reading = InputOptions(csv=CsvOptions(types=types))
    outcome = run(f"{CALENDAR} select max(v / 2) from {source}", write_days(kind), reading=reading)
    assert rows_of(outcome.table) == [(2.5,)]
    assert ("pruning" in outcome.mechanisms) == bool(types)


@pytest.mark.slow
def test_a_join_fails_only_if_it_does_so_with_the_final_types(write_days):
    inputs, text = write_days("csv"), CALENDAR + " select max({}) from t join c using (day)"
    assert rows_of(run(text.format("1 / (v / w)"), inputs, workers=1).table) == [(8.0,)]
    with pytest.raises(QueryError, match="by zero"):
        run(text.format("v + 1 / (w - 10)"), inputs, workers=1)


@pytest.mark.slow
@pytest.mark.parametrize("window", ["() from t", "(order by k) from (select v, 1 k from t)"])
def test_a_limit_above_a_window_does_not_end_the_scan(window, write_days, monkeypatch):
    monkeypatch.setattr(Memory, "task_bytes", 1000)
    outcome = run(f"select v / 2, row_number() over {window} limit 1", write_days("csv"))
    assert outcome.table[0].to_pylist() == [2.5]
    assert "pruning" not in outcome.mechanisms


def test_a_late_nanosecond_decides_the_unit_of_int96(tmp_path):
    for day, ticks in enumerate([[1000], [1000] * 100_000 + [1]]):
        rows = pa.table({"day": [day] * len(ticks), "ts": pa.array(ticks, "timestamp[ns]")})
        options = {"use_deprecated_int96_timestamps": True, "store_schema": False}
        pq.write_table(rows, tmp_path / f"{day}.parquet", **options)
    outcome = run(f"{CALENDAR} select ts::bigint from {FIRST_DAY[0]}", {"t": tmp_path})
    assert rows_of(outcome.table) == [(1000,)]
