import dataclasses
import os
import shutil
from contextlib import closing

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from laminar.arrow.codec import size_of
from laminar.batch.planner.splits import make_splits
from laminar.batch.worker.process_memory import rss_bytes
from laminar.errors import ColumnTypeError, InputError
from laminar.io.memory_budget import MIB, Budget, divide
from laminar.io.read.discovery import find_sources
from laminar.io.read.footers import inspect
from laminar.io.read.readers import Reader
from laminar.io.schema import physical_schema

SMALL = Budget(
    batch_bytes=20_000,
    pages_bytes=1 << 20,
    window_bytes=1 << 20,
    frame_bytes=1 << 18,
    holding_bytes=1 << 20,
    footers_bytes=1 << 20,
)


def read(path, *, dictionary_columns=(), budget=SMALL, logical=None):
    facts = inspect(find_sources([str(path)])[0])
    logical = logical or facts.schema
    physical = physical_schema(logical, dictionary_columns)
    reader = Reader(logical, physical, facts.row_bytes, budget)
    batches = [batch for split in make_splits([facts], 2) for batch in reader.batches(split)]
    reader.close()
    assert all(batch.schema.equals(physical) for batch in batches)
    return pa.Table.from_batches(batches, schema=physical), batches


@pytest.mark.parametrize("suffix", ["parquet", "arrow", "csv"])
def test_every_row_is_read_in_order(orders, write, tmp_path, suffix):
    path = write(orders, tmp_path / f"x.{suffix}")
    table, batches = read(path)
    expected = orders.column("id").to_pylist()
    assert table.column("id").to_pylist() == expected
    assert len(batches) > 1


def test_batches_are_no_larger_than_planned(orders, write, tmp_path):
    # A column of one value is a few bytes in a Parquet file, whose dictionary has it once.
    text = pa.table({"id": range(500), "long": ["x" * 1000] * 499 + [None]})
    _, batches = read(write(text, tmp_path / "x.parquet"))
    assert max(batch.get_total_buffer_size() for batch in batches) <= 2 * SMALL.batch_bytes
    _, batches = read(write(text, tmp_path / "x.arrow"))  # windows on a mapped file
    assert max(map(size_of, batches)) <= 2 * SMALL.batch_bytes


@pytest.mark.slow
@given(st.integers(1, 60_000), st.booleans())
@settings(suppress_health_check=[HealthCheck.function_scoped_fixture], max_examples=20)
def test_columns_whose_pages_exceed_the_budget_together_are_read(
    orders, tmp_path, pages_bytes, in_groups
):
    """Reading the columns sequentially gives the same rows."""
    nested = orders.append_column("nested", pa.array([[{"x": i}] * (i % 3) for i in range(2_000)]))
    path = tmp_path / "x.parquet"
    pq.write_table(nested, path, row_group_size=700 if in_groups else None)
    budget = dataclasses.replace(SMALL, pages_bytes=pages_bytes)
    table, batches = read(path, dictionary_columns=["status"], budget=budget)
    assert table.set_column(1, "status", table["status"].cast(pa.string())).equals(nested)
    assert max(map(size_of, batches)) <= 2 * SMALL.batch_bytes


def test_a_record_batch_larger_than_memory_is_read_in_windows(tmp_path):
    path = tmp_path / "x.arrow"
    rows = 8 << 20
    batch = pa.record_batch({"id": np.arange(rows), "day": np.arange(rows)})
    with pa.OSFile(str(path), "wb") as sink, pa.ipc.new_file(sink, batch.schema) as writer:
        writer.write_batch(batch)
    del batch
    facts = inspect(find_sources([str(path)])[0])
    reader = Reader(facts.schema, facts.schema, facts.row_bytes, divide(64 * MIB, 2))
    before, peak, read_rows = rss_bytes(), 0, 0
    for split in make_splits([facts], 2):
        for window in reader.batches(split):
            read_rows += int(window["id"][0].as_py() == read_rows) * window.num_rows
            window["day"].sum()
            peak = max(peak, rss_bytes())
    assert read_rows == rows
    assert peak - before < 32 * MIB  # of 128


def test_chosen_columns_are_read_as_dictionaries(orders, write, tmp_path):
    path = write(orders, tmp_path / "x.parquet", row_group_size=700)
    table, _ = read(path, dictionary_columns=["status"])
    assert table.column("status").cast(pa.string()).equals(orders.column("status"))


def test_string_views_are_read_as_strings(orders, write, tmp_path):
    viewed = orders.set_column(2, "note", orders["note"].cast(pa.string_view()))
    table, _ = read(write(viewed, tmp_path / "x.parquet"))
    assert table.column("note").equals(orders.column("note"))


def test_a_damaged_page_is_an_input_error(orders, write, tmp_path):
    path = write(orders, tmp_path / "x.parquet", compression="zstd")
    chunk = pq.read_metadata(path).row_group(0).column(2)
    data = bytearray(path.read_bytes())
    start = chunk.data_page_offset + 40
    data[start : start + 200] = b"\xff" * 200
    path.write_bytes(data)
    with pytest.raises(InputError) as refused:
        read(path)
    assert str(path) in str(refused.value)
    assert "\n" not in str(refused.value)


def test_damaged_offsets_of_an_arrow_file_are_detected(write, tmp_path):
    path = write(pa.table({"s": ["abc", "def", "ghi"]}), tmp_path / "x.arrow")
    data = path.read_bytes()
    offsets = b"".join(i.to_bytes(4, "little") for i in (0, 3, 6, 9))
    damaged = b"".join(i.to_bytes(4, "little") for i in (0, 3_000_000, 6, 9))
    assert data.count(offsets) == 1
    path.write_bytes(data.replace(offsets, damaged))
    with pytest.raises(InputError, match="not readable as Arrow IPC"):
        read(path)


def test_a_csv_value_that_contradicts_the_inferred_type_is_an_error(tmp_path):
    path = tmp_path / "x.csv"
    path.write_text("id\n" + "1\n" * 600_000 + "02\n")
    with pytest.raises(ColumnTypeError, match="column 'id' was inferred as int64, but a later"):
        read(path)


def append(path, data):
    path.write_bytes(data + data[-100:])


def truncate(path, data):
    path.write_bytes(data[:-100])


def replace(path, data):
    """With a file of the same size and the same end."""
    time = path.stat().st_mtime_ns + 10**9
    path.rename(path.with_suffix(".old"))
    path.write_bytes(data)
    os.utime(path, ns=(time, time))


def overwrite(path, data):
    """Within one tick of the file system's clock."""
    time = path.stat().st_mtime_ns
    with path.open("r+b") as file:
        file.seek(-100, os.SEEK_END)
        file.write(data[-101:-1])
    os.utime(path, ns=(time, time))


@pytest.mark.parametrize("suffix", ["parquet", "arrow", "csv"])
def test_a_file_is_the_same_under_another_inode(orders, write, tmp_path, suffix):
    """Two mounts of one bucket or volume number their inodes differently."""
    path = write(orders, tmp_path / f"x.{suffix}")
    facts = inspect(find_sources([str(path)])[0])
    shutil.copy2(path.rename(tmp_path / "old"), path)
    with closing(Reader(facts.schema, facts.schema, facts.row_bytes, SMALL)) as reader:
        batches = [batch for split in make_splits([facts], 1) for batch in reader.batches(split)]
    assert sum(map(len, batches)) == len(orders)


@pytest.mark.slow
@pytest.mark.parametrize("change", [append, truncate, replace, overwrite])
@pytest.mark.parametrize("suffix", ["parquet", "arrow", "csv"])
@pytest.mark.parametrize("batches_before", [0, 1])
def test_a_file_that_changes_after_planning_is_an_input_error(
    orders, write, tmp_path, suffix, change, batches_before
):
    """Whether or not the file is already open, the read never completes silently."""
    path = write(orders, tmp_path / f"x.{suffix}")
    for name in (str(path), f"file://{path}"):
        facts = inspect(find_sources([name])[0])
        reader = Reader(facts.schema, facts.schema, facts.row_bytes, SMALL)
        batches = reader.batches(next(iter(make_splits([facts], 1))))
        for _ in range(batches_before):
            next(batches)
        data = path.read_bytes()
        change(path, data)
        with pytest.raises(InputError, match=f"{name}: changed since the run began"):
            list(batches)
        reader.close()
        path.write_bytes(data)


def test_a_deleted_file_is_an_input_error(orders, write, tmp_path):
    path = write(orders, tmp_path / "x.parquet")
    facts = inspect(find_sources([str(path)])[0])
    path.unlink()
    reader = Reader(facts.schema, facts.schema, facts.row_bytes, SMALL)
    with pytest.raises(InputError, match="No such file"):
        list(reader.batches(next(iter(make_splits([facts], 1)))))
