"""No filter loses rows, fails or exceeds its memory because of how a Parquet file was written."""

import struct
from pathlib import Path

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.query.memory import Memory
from tests.query.mechanisms import with_scan_filters
from tests.query.workers import assert_same, duckdb_alone, rows_of, run

QUERIES = [
    "select * from t where k = 7",
    "select * from t order by score desc limit 3",
    "select * from t join (values (7)) w(k) using (k)",
]


def write_with_duckdb(folder, version):
    columns = "i id, (hash(i) % 500)::int k, (hash(-i) >> 9)::bigint score, md5(i::text) s"
    rows = f"select {columns} from range(9000) r(i)"
    duckdb.sql(f"copy ({rows}) to '{folder}/0.parquet' (parquet_version {version})")
    return {"t": folder}


@pytest.mark.slow
@pytest.mark.parametrize("text", QUERIES)
@pytest.mark.parametrize("version", ["v1", "v2"])
def test_rows_are_skipped_unless_duckdb_has_used_delta_blocks(version, text, tmp_path, monkeypatch):
    with_scan_filters(monkeypatch)
    inputs = write_with_duckdb(tmp_path, version)
    outcome = run(text, inputs)
    assert_same(outcome.table, duckdb_alone(text, inputs), ordered=False)
    assert ("row filter" in outcome.mechanisms) == (version == "v1")


@pytest.mark.parametrize(("columns", "is_filtered"), [("id", True), ("id, s", False)])
def test_a_large_row_group_of_text_gets_no_row_filter(columns, is_filtered, tmp_path, monkeypatch):
    with_scan_filters(monkeypatch)
    monkeypatch.setattr(Memory, "row_group_bytes", 100_000)
    rows = pa.table({"id": range(500), "s": [f"{number:1000}" for number in range(500)]})
    pq.write_table(rows, tmp_path / "0.parquet", compression="zstd")
    outcome = run(f"select {columns} from t where id = 7", {"t": tmp_path})
    assert outcome.table[0].to_pylist() == [7]
    assert ("row filter" in outcome.mechanisms) == is_filtered


@pytest.fixture(params=["fastparquet-python 2024.5", "parquet-mr version 1.8.1"])
def misleading_file(request, tmp_path):
    """The file has the keys aaaa, mmmm and zzzz, but its footer claims a minimum of xxxx."""
    path = tmp_path / "0.parquet"
    pq.write_table(pa.table({"k": ["aaaa", "mmmm", "zzzz"] * 2}), path, row_group_size=3)
    writer = pq.read_metadata(path).created_by.encode()
    content = path.read_bytes()
    start = -8 - struct.unpack("<i", content[-8:-4])[0]
    footer = content[start:].replace(writer, request.param.encode().ljust(len(writer)))
    path.write_bytes(content[:start] + footer.replace(b"aaaa", b"xxxx"))
    return path


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("select count(*) from t where k = 'mmmm'", 2),
        ("select count(*) from t join (values ('mmmm')) w(k) using (k)", 2),
        ("select min(k) from t", "aaaa"),
        ("select max(n) from (select file_row_index() n from t)", 5),
    ],
)
def test_wrong_bounds_are_ignored(text, expected, misleading_file, monkeypatch):
    with_scan_filters(monkeypatch)
    assert rows_of(run(text, {"t": misleading_file}).table) == [(expected,)]


def test_the_filter_of_an_input_ignores_wrong_bounds(misleading_file):
    assert len(run("select * from t", {"t": misleading_file}, where="k = 'mmmm'").table) == 2


def test_the_text_categories_of_a_real_fastparquet_file_are_found():
    """The file is ``fastparquet.write(stats=True)`` of the categories low, mid and high."""
    inputs = {"t": Path(__file__).with_name("fastparquet-categories.parquet")}
    assert run("select c from t where c = 'mid'", inputs).table[0].to_pylist() == ["mid"] * 5
