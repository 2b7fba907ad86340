"""Invariant: DuckDB and pyarrow read every column under its name, or a note names that column."""

import random

import duckdb
import pyarrow as pa
import pyarrow.dataset as ds
import pyarrow.parquet as pq
import pytest

from laminar import flow
from tests.io.copying import copy

NAMES = ["a", "A", "b", "_day", ".d", "a b", "a:b", "é", "a%b", "a=b", "d_", "x#"]


def is_read_by_name(out, names):
    query = f"from read_parquet('{out}/**/*.parquet', hive_partitioning = true)"
    try:
        theirs = ds.dataset(out, partitioning="hive").to_table().column_names
    except pa.ArrowInvalid:
        return False
    return sorted(duckdb.sql(query).columns) == sorted(theirs) == sorted(names)


@pytest.mark.slow
def test_a_note_names_each_column_that_other_readers_change(tmp_path):
    rng = random.Random(1)
    for number, folder in enumerate(NAMES * 2):
        names = ["id", *rng.choices([it for it in NAMES[:3] if it != folder], k=2), folder]
        pq.write_table(pa.table([[1]] * 4, names=names), tmp_path / "in.parquet")
        notes = copy(tmp_path / "in.parquet", out := tmp_path / str(number), partition_by=(folder,))
        assert any(repr(name) in notes for name in names) != is_read_by_name(out, names), names


@pytest.mark.parametrize(
    ("columns", "note"),
    [
        ({"_day": [1], "x": [1]}, "DuckDB reads the partition column '_day' as '%5Fday'"),
        ({"day": [1], "s": [[{"a": 1, "A": 2}]]}, "'s.item.a' and 's.item.A' differ only in case"),
    ],
)
def test_a_sink_logs_the_note_once(columns, note, tmp_path, caplog):
    sink = flow.parquet(tmp_path, partition_by=next(iter(columns))).planned(resuming=False)
    for number in (1, 2):
        transaction = sink.begin(1, f"a-{number}")
        transaction.write(pa.record_batch(columns))
        transaction.prepare()
    assert caplog.text.count(note) == 1
