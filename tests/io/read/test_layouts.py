"""Invariant: a folder has the rows that DuckDB reads; ``tests/interop`` checks Spark too."""

from datetime import datetime
from random import Random

import pyarrow as pa
import pyarrow.csv as pacsv
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable, write_deltalake

from tests.io.read import layouts
from tests.io.read.generated import read_as_job
from tests.io.test_input_options import read
from tests.seeds import seeds


@seeds(10, 400)
@pytest.mark.slow
def test_same_rows_as_duckdb(tmp_path, seed):
    folder = layouts.generate(tmp_path, seed, Random(seed))
    expected = layouts.duckdb_rows(folder)
    assert layouts.laminar_rows(folder) == expected
    day = expected[-1]["day"]
    found = layouts.laminar_rows(folder, where=f"day = {day!r}")
    assert found == [row for row in expected if row["day"] == day]


def write(path, rows):
    path.parent.mkdir(parents=True, exist_ok=True)
    table = pa.Table.from_pylist(rows)
    if path.suffix == ".parquet":
        pq.write_table(table, path)
    elif path.suffix == ".csv":
        pacsv.write_csv(table, path)
    elif path.suffix == ".arrow":
        with pa.ipc.new_file(path, table.schema) as writer:
            writer.write(table)
    else:
        path.write_text("".join(f"{row}\n".replace("'", '"') for row in rows))


@pytest.mark.parametrize("extension", ["parquet", "arrow", "csv", "jsonl"])
def test_folders_replace_a_stored_column_in_every_format(tmp_path, extension):
    write(tmp_path / f"day=x/a.{extension}", [{"day": 5, "id": 1}])
    write(tmp_path / f"day=y/a.{extension}", [{"id": 2}])
    _, rows, notes = read_as_job(tmp_path)
    assert rows == [{"day": "x", "id": 1}, {"day": "y", "id": 2}]
    assert any("'day' is in both the files and their folder names" in note for note in notes)
    assert read(tmp_path, by="day", select=("day",))[0]["day"].to_pylist() == ["x", "y"]


def test_column_that_agrees_with_its_folder_needs_no_note(tmp_path):
    rows = [{"month": "01", "id": 1}]
    write(tmp_path / "month=01/a.parquet", rows)
    assert read_as_job(tmp_path)[1:] == (rows, ())


def test_day_in_a_folder_name_does_not_replace_timestamps(tmp_path):
    rows = [{"id": 1, "at": datetime(2026, 1, 2, 12)}]  # noqa: DTZ001
    write(tmp_path / "at=2026-01-02/a.parquet", rows)
    _, found, (note,) = read_as_job(tmp_path)
    assert found == rows
    assert "the files' values are used; Spark and DuckDB use those of the folders" in note


def test_folder_above_the_data_set_does_not_replace_a_column(tmp_path):
    write(tmp_path / "id=5/t/a.parquet", [{"id": 1}])
    assert read_as_job(tmp_path / "id=5/t")[1:] == ([{"id": 1}], ())


@pytest.mark.parametrize("extension", ["parquet", "arrow", "csv"])
def test_the_job_selects_the_letter_case_of_column_names(tmp_path, extension):
    write(tmp_path / f"day=1/a.{extension}", [{"id": 1, "Name": "a", "Day": 1}])
    write(tmp_path / f"day=2/a.{extension}", [{"ID": 2, "name": "b", "Day": 2}])
    table, _ = read(tmp_path, by="ID", select=("ID", "Name", "Day"))
    assert table.to_pydict() == {"ID": [1, 2], "Name": ["a", "b"], "Day": [1, 2]}
    table, _ = read(tmp_path, by="day", select=("day", "id", "ID"), union_by_name=True)
    assert table.to_pydict() == {"day": [1, 2], "id": [1, None], "ID": [None, 2]}


def test_names_that_differ_in_case_within_one_file_stay_distinct(tmp_path):
    write(tmp_path / "a.parquet", [{"id": 1, "x": 1, "X": 2}])
    write(tmp_path / "b.parquet", [{"id": 2, "X": 3}])
    assert [it["X"] for it in read_as_job(tmp_path, union_by_name=True)[1]] == [2, 3]


def test_file_that_is_named_twice_is_read_once_with_a_note(tmp_path):
    write(tmp_path / "v2/a.parquet", [{"id": 1}])
    (tmp_path / "latest").symlink_to("v2")
    for inputs in ([tmp_path], [tmp_path / "v2", tmp_path / "v2/a.parquet"]):
        _, rows, notes = read_as_job(*inputs)
        assert rows == [{"id": 1}]
        assert any("Spark reads them twice" in note for note in notes)


def test_delta_log_decides_partition_values_and_letter_case(tmp_path):
    write_deltalake(
        tmp_path, pa.table({"id": [1], "s": [{"x": 2}], "day": [3]}), partition_by="day"
    )
    (file,) = DeltaTable(tmp_path).file_uris()
    pq.write_table(pa.table({"ID": [1], "s": [{"X": 2}], "day": [9]}), file)
    assert read_as_job(tmp_path)[1] == [{"id": 1, "s": {"x": 2}, "day": 3}]


def test_delta_commits_after_a_stale_checkpoint_hint_are_read(tmp_path):
    hint, texts = tmp_path / "_delta_log/_last_checkpoint", []
    for number in range(3):
        write_deltalake(tmp_path, pa.table({"id": [number]}), mode="overwrite")
        DeltaTable(tmp_path).create_checkpoint()
        texts.append(hint.read_text())
    hint.write_text(texts[0])
    assert read_as_job(tmp_path)[1] == [{"id": 2}]
