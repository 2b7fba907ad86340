"""The files of one partition: sorted, in folders, of a target size, in bounded memory."""

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.io.output_options import OutputOptions
from laminar.io.schema import without
from laminar.io.write.part_files import FolderFiles
from laminar.io.write.partition_output import PartitionOutput
from laminar.io.write.writers import Encoding, WriterBudget

ROWS = 12_000
PARTS = 6
NAME = "part-00003-1a2b.parquet"


@pytest.fixture(scope="module")
def rows():
    rng = np.random.default_rng(5)
    return pa.table(
        {
            "id": rng.permutation(ROWS),
            "nested": [{"a": i, "b": i} for i in range(ROWS)],
            "ts": rng.integers(0, 500, ROWS),
            "day": pa.array(rng.integers(0, 7, ROWS), mask=rng.random(ROWS) < 0.1),
        }
    )


def written(folder, rows, options, *, last=True, row_group_bytes=1 << 20, output_format="parquet"):
    """Write in several parts; returns what :meth:`PartitionOutput.close` does."""
    kept = without(rows.schema, options.partition_by)
    encoding = Encoding(kept, kept, output_format, "none", order=options.order)
    output = PartitionOutput(
        FolderFiles(folder), NAME, encoding, WriterBudget(1 << 20, row_group_bytes), options
    )
    step = ROWS // PARTS
    for start in range(0, ROWS, step):
        output.write(rows.slice(start, step), last=last and start + step == ROWS)
    files = output.close()
    assert sum(file.rows for file in files) == ROWS
    for file in files:
        assert (folder / file.name).stat().st_size == file.size_bytes
    return files


@pytest.mark.slow
@pytest.mark.parametrize("last", [True, False])
@pytest.mark.parametrize("row_group_bytes", [64 << 10, 64 << 20])
def test_rows_are_sorted_and_row_groups_declare_the_order(rows, tmp_path, last, row_group_bytes):
    options = OutputOptions(sort_by=("ts desc nulls first", "id"))
    (file,) = written(tmp_path, rows, options, last=last, row_group_bytes=row_group_bytes)
    assert file.name == NAME
    expected = duckdb.from_arrow(rows).order("ts desc nulls first, id").fetchall()
    found = pq.ParquetFile(tmp_path / NAME)
    assert [tuple(row.values()) for row in found.read().to_pylist()] == expected
    groups = [found.metadata.row_group(i) for i in range(found.num_row_groups)]
    assert (len(groups) > 5) == (row_group_bytes < 1 << 20)
    for group in groups:  # the third column is the fourth of Parquet
        assert group.sorting_columns == (
            pq.SortingColumn(3, descending=True, nulls_first=True),
            pq.SortingColumn(0),
        )
        assert group.column(3).path_in_schema == "ts"


def test_partition_by_writes_one_folder_per_value(rows, tmp_path):
    options = OutputOptions(partition_by=("day",), sort_by=("id",))
    files = written(tmp_path, rows, options, row_group_bytes=64 << 10)
    names = [f"day={day}/{NAME}" for day in (*range(7), "__HIVE_DEFAULT_PARTITION__")]
    assert [file.name for file in files] == names
    found = duckdb.read_parquet(str(tmp_path / "*" / "*"), hive_partitioning=True)
    ordered = "id, nested, ts, day"
    assert (
        found.select(*ordered.split(", ")).order("id").fetchall()
        == duckdb.from_arrow(rows).order("id").fetchall()
    )
    for file in files:
        ids = pq.ParquetFile(tmp_path / file.name).read()["id"].to_pylist()
        assert ids == sorted(ids)


@pytest.mark.parametrize("output_format", ["parquet", "arrow"])
def test_files_roll_over_at_the_target_size(rows, tmp_path, output_format):
    size = 60_000
    files = written(tmp_path, rows, OutputOptions(file_bytes=size), output_format=output_format)
    assert [file.name for file in files] == [
        f"part-00003-1a2b-{number:05}.parquet" for number in range(len(files))
    ]
    assert len(files) > 3
    assert all(size <= file.size_bytes <= 2.2 * size for file in files[:-1])


def test_row_groups_have_the_requested_row_count(rows, tmp_path):
    written(tmp_path, rows, OutputOptions(row_group_rows=2_500))
    found = pq.ParquetFile(tmp_path / NAME).metadata
    counts = [found.row_group(i).num_rows for i in range(found.num_row_groups)]
    assert counts == [2_500] * 4 + [2_000]


def test_an_empty_partition_has_a_file_unless_partitioned_by_value(rows, tmp_path):
    for options, names in (
        (OutputOptions(sort_by=("id",)), [NAME]),
        (OutputOptions(partition_by=("day",)), []),
    ):
        encoding = Encoding(rows.schema, rows.schema, "parquet", "none")
        output = PartitionOutput(
            FolderFiles(tmp_path), NAME, encoding, WriterBudget(1 << 20, 1 << 20), options
        )
        assert [file.name for file in output.close()] == names
