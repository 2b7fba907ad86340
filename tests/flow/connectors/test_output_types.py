"""Invariant: a reader that takes one file's types gets exactly the values that were written."""

from contextlib import suppress
from dataclasses import replace
from datetime import date, datetime
from decimal import Decimal
from itertools import count
from random import Random

import duckdb
import pyarrow as pa
import pytest

from laminar import flow
from laminar.errors import OutputError
from laminar.flow.connectors.kept_types import KeptTypes
from laminar.flow.connectors.output_types import OutputTypes
from laminar.storage.opening import open_store
from tests.seeds import seeds

NUMBERS = [
    pa.array([5]),
    pa.array([7], pa.int8()),
    pa.array([2**53 + 1]),
    pa.array([3.0]),
    pa.array([2.75]),
    pa.array([0.5], pa.float32()),
    pa.array([Decimal("1.125")]),
    pa.array([Decimal("1.5")]),
]
TIMES = [
    pa.array([date(2026, 1, 2)]),
    pa.array([datetime.fromisoformat("2026-01-02T03")], pa.timestamp("s")),
    pa.array([datetime.fromisoformat("2026-01-02T03:04:05.000006")]),
]
_numbers = count(1)


def worker(folder):
    sink = flow.parquet(folder / "out").planned(resuming=True)
    kept = KeptTypes(open_store(folder / "state"), "types-")
    return replace(sink, types=OutputTypes(sink.path, kept, ()))


def write(sink, **columns):
    transaction = sink.begin(1, f"a-{next(_numbers):06}")
    transaction.write(pa.record_batch(columns))
    sink.commit([transaction.prepare()])


@seeds(9, 300)
def test_values_are_exact_or_refused_across_workers_and_runs(tmp_path, seed):
    random, written = Random(seed), []
    arrays = random.choice([NUMBERS, NUMBERS, TIMES])
    if seed % 3 == 1:
        arrays = [pa.StructArray.from_arrays([array], ["inner"]) for array in arrays]
    elif seed % 3 == 2:
        arrays = [pa.ListArray.from_arrays([0, 1], array) for array in arrays]
    for _ in range(3):
        for sink in [worker(tmp_path), worker(tmp_path)]:
            with suppress(OutputError):
                write(sink, value=(array := random.choice(arrays)))
                written.append(tuple(array.to_pylist()))
    assert duckdb.sql(f"from '{tmp_path}/out/*.parquet'").fetchall() == written


def test_only_a_difference_that_readers_see_is_reported(tmp_path, caplog):
    for kind in (pa.string(), pa.large_string(), pa.dictionary(pa.int8(), pa.string()), pa.null()):
        write(worker(tmp_path), text=pa.array([None], kind), amount=[1.5])
    assert not caplog.text
    write(worker(tmp_path), text=["a"], amount=[2], new=[1])
    assert "column 'amount' is int64, but double in other files, so it is converted" in caplog.text
    assert "other files have no values of 'new'" in caplog.text
    with pytest.raises(OutputError, match="column 'amount' is bool, but double"):
        write(worker(tmp_path), amount=[True])


def test_the_workers_of_an_emptied_folder_agree_on_a_new_type(tmp_path):
    write(worker(tmp_path), amount=[1])
    next(tmp_path.glob("out/*.parquet")).unlink()
    worker(tmp_path).types.adopt_files()
    one, other = worker(tmp_path), worker(tmp_path)
    one.begin(2, "a-1").write(pa.record_batch({"amount": [5]}))
    with pytest.raises(OutputError, match="does not fit"):
        write(other, amount=[2.75])


@pytest.mark.parametrize("values", [(1.5, 5), (5, 1.5)])
def test_a_folder_that_already_mixes_types_gets_the_wider_one(tmp_path, values, caplog):
    for value in values:
        write(flow.parquet(tmp_path / "out").planned(resuming=True), amount=[value])
    worker(tmp_path).types.adopt_files()
    assert "read the folder with union_by_name" in caplog.text
    write(worker(tmp_path), amount=[2.75])
    rows = duckdb.read_parquet(f"{tmp_path}/out/*.parquet", union_by_name=True).fetchall()
    assert [amount for (amount,) in rows] == [*values, 2.75]


def test_an_uncommitted_merge_is_not_reported_as_a_lost_file(tmp_path, caplog):
    sink = flow.parquet(tmp_path, file_age_s=60).planned(resuming=False)
    for number in (1, 2):
        transaction = sink.begin(1, f"a-{number}")
        transaction.write(pa.record_batch({"n": [number]}))
        committed = transaction.prepare()
    sink.begin(1, "a-3").finish()
    sink.abandon(2, [committed])
    assert duckdb.sql(f"from '{tmp_path}/*.parquet'").fetchall() == [(1,), (2,)]
    assert not caplog.text


def test_no_unpublished_file_has_the_suffix_of_a_data_file(tmp_path):
    sink = flow.parquet(tmp_path, partition_by="p", file_age_s=60).planned(resuming=False)
    for number in (1, 2):
        transaction = sink.begin(1, f"a-{number}")
        transaction.write(pa.record_batch({"n": [1, 2], "p": [1, 2]}))
        transaction.prepare() if number == 1 else transaction.finish()
    assert {path.suffix for path in tmp_path.rglob("*")} == {""}
